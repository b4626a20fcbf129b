//! Converts values to JSON.

use data_encoding::BASE64;
use serde_json::{Map, Value as Json, json};

use super::MAX_EXACT_INTEGER;
use crate::interface::{Type, Value, ValueError};

impl Type {
    /// Converts a value of this type to JSON.
    ///
    /// # Errors
    /// [`ValueError`] if the value has another type.
    pub fn to_json(&self, value: &Value) -> Result<Json, ValueError> {
        self.write(value, false)
    }

    /// `is_optional` is set if the value is directly inside an option, where `null` is already taken.
    fn write(&self, value: &Value, is_optional: bool) -> Result<Json, ValueError> {
        Ok(match (self, value) {
            (Self::Bool, Value::Bool(value)) => json!(value),
            (Self::S8, Value::S8(value)) => json!(value),
            (Self::U8, Value::U8(value)) => json!(value),
            (Self::S16, Value::S16(value)) => json!(value),
            (Self::U16, Value::U16(value)) => json!(value),
            (Self::S32, Value::S32(value)) => json!(value),
            (Self::U32, Value::U32(value)) => json!(value),
            (Self::S64, Value::S64(value)) if value.unsigned_abs() > MAX_EXACT_INTEGER => json!(value.to_string()),
            (Self::S64, Value::S64(value)) => json!(value),
            (Self::U64, Value::U64(value)) if *value > MAX_EXACT_INTEGER => json!(value.to_string()),
            (Self::U64, Value::U64(value)) => json!(value),
            (Self::F32, Value::F32(value)) => float(shortest(*value)),
            (Self::F64, Value::F64(value)) => float(*value),
            (Self::Char, Value::Char(value)) => json!(value),
            (Self::String, Value::String(text)) => json!(text),
            (Self::List(element), Value::Bytes(bytes)) if **element == Self::U8 => json!(BASE64.encode(bytes)),
            (Self::List(element), Value::List(values)) => {
                let element = |(at, value)| element.to_json(value).map_err(|error| error.in_element(at));
                values.iter().enumerate().map(element).collect::<Result<_, _>>()?
            }
            (Self::Option(inner), Value::Option(value)) => {
                let value = value.as_ref().map(|value| inner.write(value, true)).transpose()?;
                if is_optional { Json::Array(value.into_iter().collect()) } else { value.unwrap_or(Json::Null) }
            }
            (Self::Result { ok, .. }, Value::Result(Ok(value))) => case("ok", ok.as_deref(), value.as_deref())?,
            (Self::Result { err, .. }, Value::Result(Err(value))) => case("err", err.as_deref(), value.as_deref())?,
            (Self::Tuple(items), Value::Tuple(values)) if items.len() == values.len() => {
                let item =
                    |(at, (ty, value)): (usize, (&Self, _))| ty.to_json(value).map_err(|error| error.in_element(at));
                items.iter().zip(values).enumerate().map(item).collect::<Result<_, _>>()?
            }
            (Self::Record { fields, .. }, Value::Tuple(values)) if fields.len() == values.len() => {
                let field = |((name, ty), value): (&(String, Self), _)| {
                    ty.to_json(value).map(|json| (name.clone(), json)).map_err(|error| error.in_field(name))
                };
                Json::Object(fields.iter().zip(values).map(field).collect::<Result<_, _>>()?)
            }
            (Self::Variant { cases, .. }, Value::Case(position, value)) => {
                match (cases.get(*position as usize), value) {
                    (Some((name, None)), None) => json!(name),
                    (Some((name, ty @ Some(_))), value) => case(name, ty.as_ref(), value.as_deref())?,
                    _ => return Err(wrong()),
                }
            }
            (Self::Enum { cases, .. }, Value::Case(position, None)) => {
                json!(cases.get(*position as usize).ok_or_else(wrong)?)
            }
            (Self::Flags { flags, .. }, Value::Flags(values)) if flags.len() == values.len() => {
                let set = flags.iter().zip(values).filter(|(_, is_set)| **is_set);
                set.map(|(name, _)| name.as_str()).collect()
            }
            _ => return Err(wrong()),
        })
    }
}

fn wrong() -> ValueError {
    ValueError::new("the value has another type")
}

/// Returns `{"name": value}`.
fn case(name: &str, ty: Option<&Type>, value: Option<&Value>) -> Result<Json, ValueError> {
    let json = match (ty, value) {
        (Some(ty), Some(value)) => ty.to_json(value).map_err(|error| error.in_field(name))?,
        (None, None) => Json::Null,
        _ => return Err(wrong().in_field(name)),
    };
    Ok(Json::Object(Map::from_iter([(name.to_owned(), json)])))
}

fn float(value: f64) -> Json {
    match value {
        value if value.is_nan() => json!("NaN"),
        f64::INFINITY => json!("Infinity"),
        f64::NEG_INFINITY => json!("-Infinity"),
        value => json!(value),
    }
}

/// Returns the shortest decimal that rounds to `value`: 0.1 rather than 0.10000000149011612.
fn shortest(value: f32) -> f64 {
    let shortest = value.to_string().parse::<f64>();
    shortest.ok().filter(|shortest| *shortest as f32 == value).unwrap_or(f64::from(value))
}
