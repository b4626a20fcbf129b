//! `zraft call`, and `zraft query` for services: typed functions with JSON as arguments and results.

use std::ffi::OsString;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::{ActingAs, Cluster};
use crate::cli::common::input::text_of;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::common::signals::Signals;
use crate::client::{LiveAnswer, Service};
use crate::interface::{Interface, Type};

#[derive(Debug, Args)]
pub(in crate::cli) struct Call {
    #[command(flatten)]
    cluster: Cluster,
    /// The function's name.
    function: String,
    /// The function's arguments, each as JSON; `-` reads one from standard input. A string needs no quotes.
    #[arg(value_name = "ARGUMENT", allow_hyphen_values = true)]
    arguments: Vec<OsString>,
    /// Run the call exactly once: a retry with the same ID prints the original result. By default, the cluster
    /// remembers IDs for ten minutes.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    caller: ActingAs,
}

impl Call {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let arguments = read(self.arguments)?;
        block_on(async {
            let service = Service::new(self.cluster.session_as(&self.caller)?).await?;
            let arguments = parse(&service.interface(), &self.function, arguments)?;
            let called = service.call(&self.function, &arguments, self.request_id.as_deref()).await?;
            output.result(&called.result, &json!({ "index": called.index.0, "result": called.result }));
            Ok(())
        })
    }
}

/// Calls a function as a query and prints its result.
pub(in crate::cli) async fn query(
    service: &Service,
    function: &str,
    arguments: &Value,
    is_raw: bool,
    output: Output,
) -> Result<(), Failure> {
    let result = service.query(function, arguments).await?;
    let json = json!({ "result": result });
    if is_raw {
        return output.bytes(result.to_string().as_bytes(), &json);
    }
    output.result(&result, &json);
    Ok(())
}

/// Prints the result of a function now and after each change, until a signal arrives or the reader closes the pipe.
pub(in crate::cli) async fn live(
    service: &Service,
    function: &str,
    arguments: &Value,
    output: Output,
) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let mut live = service.live(function, arguments).await?;
    loop {
        let LiveAnswer { index, result } = tokio::select! {
            answer = live.next() => answer?,
            () = signals.received() => return Ok(()),
        };
        if !output.next_result(&result, &json!({ "index": index.0, "result": result })) {
            return Ok(());
        }
    }
}

/// Reads the text of each argument.
pub(in crate::cli) fn read(arguments: Vec<OsString>) -> Result<Vec<String>, Failure> {
    let not_text = || Failure::usage("an argument is not UTF-8: pass bytes as a base64 string");
    arguments.into_iter().map(|argument| text_of(argument)?.ok_or_else(not_text)).collect()
}

/// Converts the arguments of a function to a JSON array. The call checks them against the function's types.
pub(in crate::cli) fn parse(interface: &Interface, function: &str, arguments: Vec<String>) -> Result<Value, Failure> {
    let mut types = interface.find(function).into_iter().flat_map(|function| &function.params).map(|(_, ty)| ty);
    let parsed = arguments.into_iter().map(|text| parse_as(text, types.next()).map_err(Failure::usage));
    parsed.collect::<Result<_, _>>().map(Value::Array)
}

/// Parses an argument. That of a string parameter is taken literally, unless it is a string in JSON, or an option's
/// `null`.
fn parse_as(text: String, ty: Option<&Type>) -> Result<Value, String> {
    let Some(ty) = ty.filter(|ty| matches!(ty.without_option(), Type::String | Type::Char)) else {
        return parse_one(text);
    };
    Ok(match serde_json::from_str(&text) {
        Ok(quoted @ Value::String(_)) => quoted,
        Ok(Value::Null) if matches!(ty, Type::Option(_)) => Value::Null,
        _ => Value::String(text),
    })
}

pub(in crate::cli) fn parse_one(text: String) -> Result<Value, String> {
    match serde_json::from_str(&text) {
        Ok(value) => Ok(value),
        // An argument that starts like a list, an object or a quoted string was meant to be JSON.
        Err(error) if text.trim_start().starts_with(['"', '[', '{']) => {
            Err(format!("the argument {text} is invalid JSON: {error}"))
        }
        Err(_) => Ok(Value::String(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_for_a_string_is_text_whatever_it_looks_like() {
        let optional = Type::Option(Box::new(Type::String));
        let parsed = |text: &str, ty: &Type| parse_as(text.to_owned(), Some(ty)).unwrap();
        for text in ["12345", "1e3", "true", "null", "[draft] a title", "{}", "\"Yes\", she said"] {
            assert_eq!(parsed(text, &Type::String), json!(text));
        }
        assert_eq!(parsed("\"123\"", &Type::String), json!("123"));
        assert_eq!([parsed("7", &optional), parsed("null", &optional)], [json!("7"), Value::Null]);
        assert_eq!(parsed("7", &Type::U8), json!(7));
        assert_eq!(parsed("[1, 2]", &Type::List(Box::new(Type::U8))), json!([1, 2]));
    }

    #[test]
    fn arguments_are_strings_unless_they_are_json() {
        let parsed = |text: &str| parse_one(text.to_owned());
        assert_eq!(parsed("rustconf"), Ok(json!("rustconf")));
        assert_eq!(parsed("two words"), Ok(json!("two words")));
        assert_eq!(parsed("2024-12-01"), Ok(json!("2024-12-01")));
        assert_eq!(parsed(""), Ok(json!("")));
        assert_eq!(parsed("\"2\""), Ok(json!("2")));
        assert_eq!(parsed("-2"), Ok(json!(-2)));
        assert_eq!(parsed("null"), Ok(Value::Null));
        assert_eq!(parsed(" {\"seats\": [1]}"), Ok(json!({ "seats": [1] })));
        for broken in ["\"rustconf", "[1, 2", " {seats: 1}"] {
            assert!(parsed(broken).is_err(), "{broken}");
        }
    }
}
