//! Converts JSON to the binary encoding, led by the type.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use serde_json::Value as Json;

use super::compact::{Elements, Members};
use super::{CompactJson, JsonRef, MAX_EXACT_INTEGER, MAX_F32};
use crate::codec;
use crate::interface::encoding::{Decoder, put_bytes, put_varint};
use crate::interface::{Type, Value, ValueError};

/// Maximum number of input characters that an error quotes.
const MAX_QUOTED_CHARS: usize = 40;
/// Maximum number of names that an error lists.
const MAX_LISTED_NAMES: usize = 20;

impl Type {
    /// Reads a value of this type.
    ///
    /// # Errors
    /// [`ValueError`] if the JSON is not a value of this type.
    pub fn from_json(&self, json: &Json) -> Result<Value, ValueError> {
        let json = CompactJson::of(json)?;
        codec::with_buffer(|out| {
            Encoder { out, max_bytes: usize::MAX }.value(self, &json.root())?;
            Decoder::unlimited(out).value(self, 1)
        })
    }
}

/// Appends the encoding of JSON values to `out`.
pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// Once `out` exceeds this, further elements are left out, and it must be discarded.
    pub(super) max_bytes: usize,
}

impl Encoder<'_> {
    pub(super) fn arguments(&mut self, params: &[(String, Type)], json: &JsonRef<'_>) -> Result<(), ValueError> {
        match json {
            JsonRef::Array(values) => {
                let count = values.clone().count();
                if count > params.len() {
                    let expected = match params.len() {
                        0 => "no arguments".to_owned(),
                        most => format!("at most {most} arguments ({})", names_of(params)),
                    };
                    return Err(ValueError::expected(expected, count));
                }
                self.fields(params, values.clone().map(Some), "argument")
            }
            JsonRef::Object(members) if params.is_empty() && members.clone().next().is_some() => {
                Err(ValueError::new("the function takes no arguments"))
            }
            JsonRef::Object(members) => self.members(params, members.clone(), "argument"),
            other => Err(ValueError::expected("an array or an object with the arguments", other.summary())),
        }
    }

    fn value(&mut self, ty: &Type, json: &JsonRef<'_>) -> Result<(), ValueError> {
        let wrong = || mismatch(ty, json);
        match (ty, json.clone()) {
            (Type::String, JsonRef::String(text)) => put_bytes(text.as_bytes(), self.out),
            (Type::List(element), JsonRef::Array(values)) if **element != Type::U8 => {
                put_varint(values.clone().count() as u64, self.out);
                self.elements(std::iter::repeat(&**element), values)?;
            }
            (Type::Option(_), JsonRef::Null) => self.out.push(0),
            (Type::Option(inner), _) => self.some(inner, json)?,
            (Type::Result { ok, err }, JsonRef::Object(members)) => match members.only() {
                Some((name @ "ok", value)) => self.case(0, name, ok.as_deref(), &value)?,
                Some((name @ "err", value)) => self.case(1, name, err.as_deref(), &value)?,
                _ => return Err(wrong()),
            },
            (Type::Tuple(items), JsonRef::Array(values)) if items.len() == values.clone().count() => {
                self.out.extend(items.is_empty().then_some(0));
                self.elements(items.iter(), values)?;
            }
            (Type::Record { fields, .. }, JsonRef::Object(members)) => {
                self.out.extend(fields.is_empty().then_some(0));
                self.members(fields, members, "field")?;
            }
            (Type::Variant { cases, .. }, JsonRef::Object(members)) => {
                let (name, value) = members.only().ok_or_else(wrong)?;
                let position = cases.iter().position(|(case, ty)| case == name && ty.is_some()).ok_or_else(wrong)?;
                self.case(position, name, cases[position].1.as_ref(), &value)?;
            }
            (Type::Flags { flags, .. }, JsonRef::Array(names)) => {
                Value::Flags(set_flags(flags, names)?).encode(self.out)
            }
            _ => scalar(ty, json).ok_or_else(wrong)?.encode(self.out),
        }
        Ok(())
    }

    /// Encodes an option that has a value. If that is an option too, it is an array, because `null` is already taken.
    fn some(&mut self, ty: &Type, json: &JsonRef<'_>) -> Result<(), ValueError> {
        self.out.push(1);
        let Type::Option(inner) = ty else { return self.value(ty, json) };
        match json {
            JsonRef::Array(values) if let Some(value) = values.clone().only() => self.some(inner, &value)?,
            JsonRef::Array(values) if values.clone().next().is_none() => self.out.push(0),
            _ => return Err(mismatch(ty, json)),
        }
        Ok(())
    }

    fn elements<'t>(&mut self, types: impl Iterator<Item = &'t Type>, values: Elements<'_>) -> Result<(), ValueError> {
        for (at, (ty, value)) in types.zip(values).enumerate() {
            if self.out.len() > self.max_bytes {
                break;
            }
            self.value(ty, &value).map_err(|error| error.in_element(at))?;
        }
        Ok(())
    }

    fn case(&mut self, position: usize, name: &str, ty: Option<&Type>, json: &JsonRef<'_>) -> Result<(), ValueError> {
        put_varint(position as u64, self.out);
        let written = match (ty, json) {
            (Some(ty), json) => self.value(ty, json),
            (None, JsonRef::Null) => Ok(()),
            (None, json) => Err(ValueError::expected("null", json.summary())),
        };
        written.map_err(|error| error.in_field(name))
    }

    /// Encodes fields or arguments that are given by name. `what` says which, for errors.
    fn members(&mut self, fields: &[(String, Type)], members: Members<'_>, what: &str) -> Result<(), ValueError> {
        let mut values = vec![None; fields.len()];
        let mut unknown: Option<&str> = None;
        for (name, value) in members {
            match fields.iter().position(|(field, _)| field == name) {
                Some(position) => values[position] = Some(value),
                // The error does not depend on the order of the members.
                None => unknown = Some(unknown.map_or(name, |other| other.min(name))),
            }
        }

        if let Some(name) = unknown {
            return Err(ValueError::new(format!(
                "there is no {what} {}; there are {}",
                quoted(name),
                names_of(fields)
            )));
        }
        self.fields(fields, values.into_iter(), what)
    }

    /// Encodes fields or arguments that are given in order. Optional ones can be omitted.
    fn fields<'j>(
        &mut self,
        fields: &[(String, Type)],
        mut values: impl Iterator<Item = Option<JsonRef<'j>>>,
        what: &str,
    ) -> Result<(), ValueError> {
        for (name, ty) in fields {
            match (values.next().flatten(), ty) {
                (Some(value), _) => self.value(ty, &value).map_err(|error| error.in_field(name))?,
                (None, Type::Option(_)) => self.out.push(0),
                (None, _) => {
                    let problem = format!("the {what} is missing; expected {}", description(ty));
                    return Err(ValueError::new(problem).in_field(name));
                }
            }
        }
        Ok(())
    }
}

/// Reads a value that contains no others.
fn scalar(ty: &Type, json: &JsonRef<'_>) -> Option<Value> {
    match (ty, json) {
        (Type::Bool, JsonRef::Bool(value)) => Some(Value::Bool(*value)),
        (Type::S8, _) => integer(json, false).map(Value::S8),
        (Type::U8, _) => integer(json, false).map(Value::U8),
        (Type::S16, _) => integer(json, false).map(Value::S16),
        (Type::U16, _) => integer(json, false).map(Value::U16),
        (Type::S32, _) => integer(json, false).map(Value::S32),
        (Type::U32, _) => integer(json, false).map(Value::U32),
        (Type::S64, _) => integer(json, true).map(Value::S64),
        (Type::U64, _) => integer(json, true).map(Value::U64),
        (Type::F32, _) => float(json)
            .filter(|value| !value.is_finite() || value.abs() <= MAX_F32)
            .map(|value| Value::F32(value as f32)),
        (Type::F64, _) => float(json).map(Value::F64),
        (Type::Char, JsonRef::String(text)) => text.parse().ok().map(Value::Char),
        (Type::List(element), JsonRef::String(text)) if **element == Type::U8 => {
            BASE64.decode(text.as_bytes()).ok().map(Value::Bytes)
        }
        (Type::Variant { cases, .. }, JsonRef::String(name)) => {
            let position = cases.iter().position(|(case, ty)| case == name && ty.is_none());
            position.map(|position| Value::Case(position as u32, None))
        }
        (Type::Enum { cases, .. }, JsonRef::String(name)) => {
            cases.iter().position(|case| case == name).map(|position| Value::Case(position as u32, None))
        }
        _ => None,
    }
}

fn set_flags(flags: &[String], names: Elements<'_>) -> Result<Vec<bool>, ValueError> {
    let mut is_set = vec![false; flags.len()];
    for (at, name) in names.enumerate() {
        let position = flags.iter().position(|flag| matches!(name, JsonRef::String(name) if name == flag));
        let Some(position) = position else {
            let known = listed(flags.iter().map(String::as_str));
            return Err(ValueError::expected(format!("one of the flags {known}"), name.summary()).in_element(at));
        };
        if std::mem::replace(&mut is_set[position], true) {
            return Err(ValueError::new(format!("the flag {} is there twice", name.summary())).in_element(at));
        }
    }
    Ok(is_set)
}

/// Parses an integer. Also accepts a number with a zero fraction or an exponent, provided that it cannot have been
/// rounded.
fn integer<T: TryFrom<i128>>(json: &JsonRef<'_>, is_wide: bool) -> Option<T> {
    let value = match json {
        JsonRef::Number(number) => {
            let exact = number.as_i64().map(i128::from).or_else(|| number.as_u64().map(i128::from));
            let is_whole = |value: &f64| value.fract() == 0.0 && value.abs() <= MAX_EXACT_INTEGER as f64;
            exact.or_else(|| number.as_f64().filter(is_whole).map(|value| value as i128))?
        }
        JsonRef::String(text) if is_wide => text.parse().ok().filter(|value: &i128| value.to_string() == *text)?,
        _ => return None,
    };
    T::try_from(value).ok()
}

fn float(json: &JsonRef<'_>) -> Option<f64> {
    match json {
        JsonRef::Number(number) => number.as_f64(),
        JsonRef::String(text) => match *text {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => None,
    }
}

fn mismatch(ty: &Type, json: &JsonRef<'_>) -> ValueError {
    ValueError::expected(description(ty), json.summary())
}

fn names_of(fields: &[(String, Type)]) -> String {
    listed(fields.iter().map(|(name, _)| name))
}

/// Describes the JSON that a type expects, for error messages.
fn description(ty: &Type) -> String {
    let whole = |min: i128, max: i128| format!("a whole number from {min} to {max}");
    let names = |names: &[String]| listed(names.iter().map(String::as_str));
    match ty {
        Type::Bool => "true or false".to_owned(),
        Type::S8 => whole(i8::MIN.into(), i8::MAX.into()),
        Type::U8 => whole(0, u8::MAX.into()),
        Type::S16 => whole(i16::MIN.into(), i16::MAX.into()),
        Type::U16 => whole(0, u16::MAX.into()),
        Type::S32 => whole(i32::MIN.into(), i32::MAX.into()),
        Type::U32 => whole(0, u32::MAX.into()),
        Type::S64 => format!("{}, or a string with one", whole(i64::MIN.into(), i64::MAX.into())),
        Type::U64 => format!("{}, or a string with one", whole(0, u64::MAX.into())),
        Type::F32 => "a number within the range of 32 bits, or NaN, Infinity or -Infinity as a string".to_owned(),
        Type::F64 => "a number, or NaN, Infinity or -Infinity as a string".to_owned(),
        Type::Char => "a string of one character".to_owned(),
        Type::String => "a string".to_owned(),
        Type::List(element) if **element == Type::U8 => "a string in base64".to_owned(),
        Type::List(_) => "an array".to_owned(),
        Type::Option(inner) => match &**inner {
            Type::Option(_) => "null, or an array of at most one value".to_owned(),
            inner => format!("null, or {}", description(inner)),
        },
        Type::Result { .. } => r#"{"ok": …} or {"err": …}"#.to_owned(),
        Type::Tuple(items) => format!("an array of {}", items.len()),
        Type::Record { fields, .. } => {
            format!("an object with {}", names_of(fields))
        }
        Type::Variant { cases, .. } => {
            let case = |(name, ty): &(String, Option<Type>)| match ty {
                Some(_) => format!(r#"{{"{name}": …}}"#),
                None => format!(r#""{name}""#),
            };
            format!("one of {}", listed(cases.iter().map(case)))
        }
        Type::Enum { cases, .. } => format!("one of {}", names(cases)),
        Type::Flags { flags, .. } => format!("an array with some of {}", names(flags)),
    }
}

/// Summarizes the JSON that was found, for error messages.
pub(crate) fn summary(json: &Json) -> String {
    match json {
        Json::String(text) => quoted(text),
        Json::Array(values) => format!("an array of {}", values.len()),
        Json::Object(values) if values.is_empty() => "an empty object".to_owned(),
        Json::Object(values) => format!("an object with {}", listed(values.keys().map(|name| quoted(name)))),
        scalar => scalar.to_string(),
    }
}

impl JsonRef<'_> {
    /// Like [`summary`].
    fn summary(&self) -> String {
        match self.clone() {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Number(number) => number.to_string(),
            Self::String(text) => quoted(text),
            Self::Array(values) => format!("an array of {}", values.count()),
            Self::Object(members) => {
                // One more name than is listed shows that there are others.
                let mut first = BTreeSet::new();
                for (name, _) in members {
                    first.insert(name);
                    if first.len() > MAX_LISTED_NAMES + 1 {
                        first.pop_last();
                    }
                }
                summary(&first.into_iter().map(|name| (name, Json::Null)).collect())
            }
        }
    }
}

/// Quotes a string, truncating it and escaping control characters.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

pub(crate) fn listed<T: AsRef<str>>(names: impl Iterator<Item = T>) -> String {
    let mut names = names.map(|name| name.as_ref().to_owned());
    let mut listed = names.by_ref().take(MAX_LISTED_NAMES).collect::<Vec<_>>().join(", ");
    if names.next().is_some() {
        listed.push_str(", …");
    }
    listed
}
