//! Converts JSON to values.

use data_encoding::BASE64;
use serde_json::Value as Json;

use super::{MAX_EXACT_INTEGER, MAX_F32};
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
        self.read(json, false)
    }

    /// `is_optional` is set if the value is directly inside an option, where `null` is already taken.
    fn read(&self, json: &Json, is_optional: bool) -> Result<Value, ValueError> {
        let wrong = || ValueError::expected(description(self), summary(json));
        let value = match (self, json) {
            (Self::Bool, Json::Bool(value)) => Some(Value::Bool(*value)),
            (Self::S8, _) => integer(json, false).map(Value::S8),
            (Self::U8, _) => integer(json, false).map(Value::U8),
            (Self::S16, _) => integer(json, false).map(Value::S16),
            (Self::U16, _) => integer(json, false).map(Value::U16),
            (Self::S32, _) => integer(json, false).map(Value::S32),
            (Self::U32, _) => integer(json, false).map(Value::U32),
            (Self::S64, _) => integer(json, true).map(Value::S64),
            (Self::U64, _) => integer(json, true).map(Value::U64),
            (Self::F32, _) => float(json)
                .filter(|value| !value.is_finite() || value.abs() <= MAX_F32)
                .map(|value| Value::F32(value as f32)),
            (Self::F64, _) => float(json).map(Value::F64),
            (Self::Char, Json::String(text)) => {
                let mut chars = text.chars();
                chars.next().filter(|_| chars.next().is_none()).map(Value::Char)
            }
            (Self::String, Json::String(text)) => Some(Value::String(text.clone())),
            (Self::List(element), Json::String(text)) if **element == Self::U8 => {
                BASE64.decode(text.as_bytes()).ok().map(Value::Bytes)
            }
            (Self::List(element), Json::Array(values)) if **element != Self::U8 => {
                Some(Value::List(each(values, |_| Some(&**element))?))
            }
            (Self::Option(inner), _) => {
                let value = match (is_optional, json) {
                    (false, Json::Null) => None,
                    (false, value) => Some(value),
                    (true, Json::Array(values)) if values.len() < 2 => values.first(),
                    (true, _) => return Err(wrong()),
                };
                Some(Value::Option(value.map(|value| inner.read(value, true)).transpose()?.map(Box::new)))
            }
            (Self::Result { ok, err }, Json::Object(values)) if values.len() == 1 => match values.iter().next() {
                Some((name, value)) if name == "ok" => Some(Value::Result(Ok(inner(ok.as_deref(), name, value)?))),
                Some((name, value)) if name == "err" => Some(Value::Result(Err(inner(err.as_deref(), name, value)?))),
                _ => None,
            },
            (Self::Tuple(items), Json::Array(values)) if items.len() == values.len() => {
                Some(Value::Tuple(each(values, |at| items.get(at))?))
            }
            (Self::Record { fields, .. }, Json::Object(values)) => Some(Value::Tuple(record(fields, values)?)),
            (Self::Variant { cases, .. }, Json::String(name)) => {
                let position = cases.iter().position(|(case, ty)| case == name && ty.is_none());
                position.map(|position| Value::Case(position as u32, None))
            }
            (Self::Variant { cases, .. }, Json::Object(values)) if values.len() == 1 => {
                let (name, value) = values.iter().next().ok_or_else(wrong)?;
                let position = cases.iter().position(|(case, ty)| case == name && ty.is_some()).ok_or_else(wrong)?;
                Some(Value::Case(position as u32, inner(cases[position].1.as_ref(), name, value)?))
            }
            (Self::Enum { cases, .. }, Json::String(name)) => {
                cases.iter().position(|case| case == name).map(|position| Value::Case(position as u32, None))
            }
            (Self::Flags { flags, .. }, Json::Array(names)) => Some(Value::Flags(set_flags(flags, names)?)),
            _ => None,
        };
        value.ok_or_else(wrong)
    }
}

/// Returns the value of an omitted argument or field.
pub(super) fn missing(ty: &Type, what: &str) -> Result<Value, ValueError> {
    match ty {
        Type::Option(_) => Ok(Value::Option(None)),
        _ => Err(ValueError::new(format!("the {what} is missing; expected {}", description(ty)))),
    }
}

fn each<'a>(values: &[Json], ty: impl Fn(usize) -> Option<&'a Type>) -> Result<Vec<Value>, ValueError> {
    let typed = values.iter().enumerate().filter_map(|(at, value)| Some((at, ty(at)?, value)));
    typed.map(|(at, ty, value)| ty.from_json(value).map_err(|error| error.in_element(at))).collect()
}

/// The value of a case.
fn inner(ty: Option<&Type>, name: &str, json: &Json) -> Result<Option<Box<Value>>, ValueError> {
    let value = match (ty, json) {
        (Some(ty), json) => ty.from_json(json).map(|value| Some(Box::new(value))),
        (None, Json::Null) => Ok(None),
        (None, json) => Err(ValueError::expected("null", summary(json))),
    };
    value.map_err(|error| error.in_field(name))
}

fn record(fields: &[(String, Type)], values: &serde_json::Map<String, Json>) -> Result<Vec<Value>, ValueError> {
    if let Some(name) = values.keys().find(|name| !fields.iter().any(|(field, _)| field == *name)) {
        let known = listed(fields.iter().map(|(name, _)| name.as_str()));
        return Err(ValueError::new(format!("there is no field {}; there are {known}", quoted(name))));
    }
    let field = |(name, ty): &(String, Type)| {
        let value = values.get(name).map_or_else(|| missing(ty, "field"), |value| ty.from_json(value));
        value.map_err(|error| error.in_field(name))
    };
    fields.iter().map(field).collect()
}

fn set_flags(flags: &[String], names: &[Json]) -> Result<Vec<bool>, ValueError> {
    let mut is_set = vec![false; flags.len()];
    for (at, name) in names.iter().enumerate() {
        let position = flags.iter().position(|flag| name.as_str() == Some(flag));
        let Some(position) = position else {
            let known = listed(flags.iter().map(String::as_str));
            return Err(ValueError::expected(format!("one of the flags {known}"), summary(name)).in_element(at));
        };
        if std::mem::replace(&mut is_set[position], true) {
            return Err(ValueError::new(format!("the flag {} is there twice", summary(name))).in_element(at));
        }
    }
    Ok(is_set)
}

/// Parses an integer. Also accepts a number with a zero fraction or an exponent, provided that it cannot have been
/// rounded.
fn integer<T: TryFrom<i128>>(json: &Json, is_wide: bool) -> Option<T> {
    let value = match json {
        Json::Number(number) => {
            let exact = number.as_i64().map(i128::from).or_else(|| number.as_u64().map(i128::from));
            let is_whole = |value: &f64| value.fract() == 0.0 && value.abs() <= MAX_EXACT_INTEGER as f64;
            exact.or_else(|| number.as_f64().filter(is_whole).map(|value| value as i128))?
        }
        Json::String(text) if is_wide => text.parse().ok().filter(|value: &i128| value.to_string() == *text)?,
        _ => return None,
    };
    T::try_from(value).ok()
}

fn float(json: &Json) -> Option<f64> {
    match json {
        Json::Number(number) => number.as_f64(),
        Json::String(text) => match text.as_str() {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => None,
    }
}

/// Describes the JSON that a type expects, for error messages.
pub(super) fn description(ty: &Type) -> String {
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
            format!("an object with {}", listed(fields.iter().map(|(name, _)| name.as_str())))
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
