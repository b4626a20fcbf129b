//! Function calls for checking a service: parsed from a samples file, or generated at random.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;
use serde_json::Value as Json;

use super::samples::{RANDOM_SESSIONS, Step, random_bytes, split};
use crate::access::{Callers, FunctionKind};
use crate::interface::{Call, Function, Interface, Type, Value, encode_arguments};

/// Maximum length of a random list, and of a random string in characters.
const MAX_RANDOM_ITEMS: usize = 4;

/// The functions of the service that is checked.
#[derive(Clone, Debug)]
pub(super) struct Calls(pub(super) Arc<Interface>);

/// The kinds of step that call a function.
#[derive(Clone, Copy)]
enum CallKind {
    Write,
    Ephemeral,
    Query,
}

impl Calls {
    /// Encodes the call that a step spells out as text, such as `hold ["rustconf", 2]`.
    pub(super) fn encode(&self, step: Step) -> Result<Step, String> {
        Ok(match step {
            Step::Write(text) => Step::Write(self.call(&text, CallKind::Write)?),
            Step::Ephemeral(session, text) => Step::Ephemeral(session, self.call(&text, CallKind::Ephemeral)?),
            Step::Query(text) => Step::Query(self.call(&text, CallKind::Query)?),
            Step::As(client, step) => Step::As(client, Box::new(self.encode(*step)?)),
            other => other,
        })
    }

    fn call(&self, text: &[u8], kind: CallKind) -> Result<Bytes, String> {
        let text = str::from_utf8(text).map_err(|_| "a call must be UTF-8 text".to_owned())?;
        let (name, arguments) = split(text);
        let function = self.0.find(name).ok_or_else(|| {
            let known: Vec<_> = self.0.callable().map(|(name, _)| name.as_str()).collect();
            format!("there is no function '{name}'; there are {}", known.join(", "))
        })?;
        if let Some(obstacle) = self.obstacle(name, kind) {
            return Err(format!("'{name}' {obstacle}"));
        }
        let arguments = if arguments.is_empty() { "[]" } else { arguments };
        let json: Json = serde_json::from_str(arguments)
            .map_err(|error| format!("the arguments of '{name}' are not valid JSON, such as [\"a\", 2]: {error}"))?;
        let values = function.arguments_from_json(&json).map_err(|error| format!("'{name}': {error}"))?;
        Ok(encode(name, function, &values))
    }

    /// Why the service's description rules out a step with this function.
    fn obstacle(&self, name: &str, kind: CallKind) -> Option<&'static str> {
        let rule = self.0.rule(name)?;
        match kind {
            _ if rule.callers == Callers::Host => Some("is only for the service itself"),
            CallKind::Query if rule.kind == FunctionKind::Command => Some("is a command: use the step write"),
            CallKind::Ephemeral if !rule.ephemeral => Some("takes no ephemeral calls: use the step write"),
            _ => None,
        }
    }

    /// Creates `count` steps that call functions with random arguments.
    pub(super) fn random_steps(&self, count: usize, rng: &mut ChaCha12Rng) -> Vec<Step> {
        let random_step = |_| {
            let session = format!("session {}", rng.random_range(0..RANDOM_SESSIONS));
            let step = match rng.random_range(0..20) {
                0 => Some(Step::End(session)),
                1..4 => self.random_call(CallKind::Ephemeral, rng).map(|call| Step::Ephemeral(session, call)),
                4..9 => self.random_call(CallKind::Query, rng).map(Step::Query),
                9 => Some(Step::Wait(rng.random_range(0..100_000))),
                _ => None,
            };
            step.or_else(|| self.random_call(CallKind::Write, rng).map(Step::Write)).unwrap_or(Step::Wait(0))
        };
        (0..count).map(random_step).collect()
    }

    /// Returns `None` if no function suits this kind of step.
    fn random_call(&self, kind: CallKind, rng: &mut ChaCha12Rng) -> Option<Bytes> {
        // A query can run as a write, but that would test little.
        let is_query = |name: &str| self.0.rule(name).is_some_and(|rule| rule.kind == FunctionKind::Query);
        let suits =
            |name: &str| self.obstacle(name, kind).is_none() && (matches!(kind, CallKind::Query) || !is_query(name));
        let functions: Vec<_> = self.0.functions.iter().filter(|(name, _)| suits(name)).collect();
        let (name, function) = functions.choose(rng)?;
        let values: Vec<_> = function.params.iter().map(|(_, ty)| random_value(ty, rng)).collect();
        Some(encode(name, function, &values))
    }
}

fn encode(name: &str, function: &Function, arguments: &[Value]) -> Bytes {
    let (digest, arguments) = (function.digest(), encode_arguments(arguments));
    Call { window: 1, function: name.to_owned(), digest, arguments }.encode()
}

/// Generates a random value. Numbers are often small, so that different calls touch the same data.
fn random_value(ty: &Type, rng: &mut ChaCha12Rng) -> Value {
    let number: u64 = if rng.random_ratio(3, 4) { rng.random_range(0..8) } else { rng.random() };
    let mut boxed = |ty: &Type| Some(Box::new(random_value(ty, rng)));
    match ty {
        Type::Bool => Value::Bool(number.is_multiple_of(2)),
        Type::S8 => Value::S8(number as i8),
        Type::U8 => Value::U8(number as u8),
        Type::S16 => Value::S16(number as i16),
        Type::U16 => Value::U16(number as u16),
        Type::S32 => Value::S32(number as i32),
        Type::U32 => Value::U32(number as u32),
        Type::S64 => Value::S64(number as i64),
        Type::U64 => Value::U64(number),
        Type::F32 => Value::F32(number as f32 / 4.0),
        Type::F64 => Value::F64(number as f64 / 4.0),
        Type::Char => Value::Char(random_char(rng)),
        Type::String => {
            Value::String((0..number as usize % (MAX_RANDOM_ITEMS + 1)).map(|_| random_char(rng)).collect())
        }
        Type::List(element) if **element == Type::U8 => Value::Bytes(random_bytes(rng).into()),
        Type::List(element) => {
            Value::List((0..number as usize % (MAX_RANDOM_ITEMS + 1)).map(|_| random_value(element, rng)).collect())
        }
        Type::Option(inner) => Value::Option(if number.is_multiple_of(2) { boxed(inner) } else { None }),
        Type::Result { ok, err } => Value::Result(if number.is_multiple_of(2) {
            Ok(ok.as_ref().and_then(|ty| boxed(ty)))
        } else {
            Err(err.as_ref().and_then(|ty| boxed(ty)))
        }),
        Type::Tuple(items) => Value::Tuple(items.iter().map(|ty| random_value(ty, rng)).collect()),
        Type::Record { fields, .. } => Value::Tuple(fields.iter().map(|(_, ty)| random_value(ty, rng)).collect()),
        Type::Variant { cases, .. } => {
            let case = number as usize % cases.len();
            Value::Case(case as u32, cases[case].1.as_ref().and_then(boxed))
        }
        Type::Enum { cases, .. } => Value::Case((number as usize % cases.len()) as u32, None),
        Type::Flags { flags, .. } => Value::Flags(flags.iter().map(|_| rng.random()).collect()),
    }
}

/// Usually picks one of a few letters, and occasionally any character.
fn random_char(rng: &mut ChaCha12Rng) -> char {
    if rng.random_ratio(7, 8) { char::from(b'a' + rng.random_range(0..3)) } else { rng.random() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{FunctionRule, Rules};
    use crate::comparison::JsonCall;
    use rand::SeedableRng;

    fn describe(message: &Bytes) -> Option<String> {
        JsonCall::decode(&calls().0, message).map(|call| call.to_string())
    }

    fn calls() -> Calls {
        let params = vec![
            ("event".to_owned(), Type::String),
            ("seats".to_owned(), Type::Option(Box::new(Type::List(Box::new(Type::U32))))),
            (
                "how".to_owned(),
                Type::Variant {
                    name: None,
                    cases: vec![
                        ("now".to_owned(), None),
                        ("at".to_owned(), Some(Type::Tuple(vec![Type::F64, Type::Char]))),
                    ],
                },
            ),
        ];
        let functions = [("hold".to_owned(), Function { params, ..Function::default() })].into();
        Calls(Arc::new(Interface { package: "demo:seats".to_owned(), functions, rules: None }))
    }

    #[test]
    fn samples_are_functions_with_their_arguments_as_json() {
        let text = r#"hold ["rustconf",[1,2],{"at":[0.5,"x"]}]"#;
        let Ok(Step::Query(message)) = calls().encode(Step::Query(Bytes::from(text))) else { panic!("not encoded") };
        assert_eq!(describe(&message).as_deref(), Some(text));
        assert_eq!(calls().encode(Step::Wait(7)), Ok(Step::Wait(7)));
        for (text, expected) in [
            ("free", "there is no function 'free'; there are hold"),
            ("hold rustconf", "the arguments of 'hold' are not valid JSON"),
            ("hold [1]", "'hold': event: "),
        ] {
            let error = calls().encode(Step::Write(Bytes::from(text))).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn steps_follow_the_rules_of_a_description() {
        let rule = |kind, callers, ephemeral| FunctionRule { kind, callers, ephemeral };
        let rules = [
            ("buy".to_owned(), rule(FunctionKind::Command, Callers::Admins, false)),
            ("here".to_owned(), rule(FunctionKind::Command, Callers::Users, true)),
            ("list".to_owned(), rule(FunctionKind::Query, Callers::Anybody, false)),
            ("sweep".to_owned(), rule(FunctionKind::Command, Callers::Host, false)),
        ];
        let functions = rules.iter().map(|(name, _)| (name.clone(), Function::default())).collect();
        let rules = Some(Rules { functions: rules.into(), ..Rules::default() });
        let calls = Calls(Arc::new(Interface { functions, rules, ..Interface::default() }));
        let steps = calls.random_steps(200, &mut ChaCha12Rng::seed_from_u64(1));
        let called = steps.iter().filter_map(|step| match step {
            Step::Write(call) => Some(("write", call)),
            Step::Ephemeral(_, call) => Some(("ephemeral", call)),
            Step::Query(call) => Some(("query", call)),
            _ => None,
        });
        let called: std::collections::BTreeSet<_> =
            called.map(|(step, call)| format!("{step} {}", Call::decode(call).unwrap().function)).collect();
        assert_eq!(Vec::from_iter(called), ["ephemeral here", "query list", "write buy", "write here"]);
        for step in
            [Step::Query("buy".into()), Step::Ephemeral("s".to_owned(), "buy".into()), Step::Write("sweep".into())]
        {
            assert!(calls.encode(step.clone()).is_err(), "{step:?}");
        }
    }

    #[test]
    fn random_arguments_have_the_types_of_the_parameters() {
        let steps = calls().random_steps(200, &mut ChaCha12Rng::seed_from_u64(1));
        let messages = steps.iter().filter_map(|step| match step {
            Step::Write(message) | Step::Ephemeral(_, message) | Step::Query(message) => Some(message),
            _ => None,
        });
        assert!(messages.clone().count() > 100);
        messages.for_each(|message| assert!(describe(message).is_some(), "{message:?}"));
        assert_eq!(steps, calls().random_steps(200, &mut ChaCha12Rng::seed_from_u64(1)));
    }
}
