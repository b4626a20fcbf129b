//! Converts between serde's JSON for Rust types and the JSON of services, where the two differ:
//!
//! | type | service | serde |
//! |---|---|---|
//! | `list<u8>` | base64 | an array of numbers |
//! | `s64`, `u64` above 2^53 | a string | a number |
//! | `result` | `ok`, `err` | `Ok`, `Err` |

use data_encoding::BASE64;
use serde_json::{Map, Value as Json};

use crate::interface::{Function, Type};

/// Converts arguments to the service's representation.
pub(super) fn arguments(function: &Function, arguments: Json) -> Json {
    match arguments {
        // `()`
        Json::Null => Json::Array(Vec::new()),
        Json::Array(values) => {
            let mut types = function.params.iter().map(|(_, ty)| ty);
            // Surplus arguments are rejected later.
            values.into_iter().map(|value| map(types.next(), value, from_rust)).collect()
        }
        Json::Object(values) => map_fields(&function.params, values, from_rust),
        other => other,
    }
}

/// Converts the result of a function to serde's representation.
pub(super) fn result(function: &Function, result: Json) -> Json {
    let ty = match &function.result {
        // An error has already been reported separately.
        Some(Type::Result { ok, .. }) => ok.as_deref(),
        ty => ty.as_ref(),
    };
    map(ty, result, to_rust)
}

/// Converts one value to the other representation.
type Convert = fn(&Type, Json) -> Json;

fn from_rust(ty: &Type, json: Json) -> Json {
    match (ty, json) {
        (Type::List(element), Json::Array(values)) if **element == Type::U8 => {
            let byte = |value: &Json| value.as_u64().and_then(|value| u8::try_from(value).ok());
            match values.iter().map(byte).collect::<Option<Vec<u8>>>() {
                Some(bytes) => Json::String(BASE64.encode(&bytes)),
                None => Json::Array(values),
            }
        }
        (Type::Result { .. }, Json::Object(values)) => rename(values, [("Ok", "ok"), ("Err", "err")]),
        (_, json) => json,
    }
}

fn to_rust(ty: &Type, json: Json) -> Json {
    match (ty, json) {
        (Type::List(element), Json::String(text)) if **element == Type::U8 => match BASE64.decode(text.as_bytes()) {
            Ok(bytes) => bytes.into_iter().map(Json::from).collect(),
            Err(_) => Json::String(text),
        },
        (Type::U64, Json::String(text)) => text.parse::<u64>().map_or(Json::String(text), Json::from),
        (Type::S64, Json::String(text)) => text.parse::<i64>().map_or(Json::String(text), Json::from),
        (Type::Result { .. }, Json::Object(values)) => rename(values, [("ok", "Ok"), ("err", "Err")]),
        (_, json) => json,
    }
}

fn rename(values: Map<String, Json>, names: [(&str, &str); 2]) -> Json {
    let renamed = |name: String| names.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| (*new).to_owned());
    Json::Object(values.into_iter().map(|(name, value)| (renamed(name), value)).collect())
}

/// Converts a value recursively. A value that does not match its type is left unchanged, so that errors can name it.
fn map(ty: Option<&Type>, json: Json, convert: Convert) -> Json {
    let Some(ty) = ty else { return json };
    let inner = match (ty, json) {
        (Type::List(element), Json::Array(values)) if **element != Type::U8 => {
            values.into_iter().map(|value| map(Some(element), value, convert)).collect()
        }
        (Type::Option(inner), json) if !json.is_null() => map(Some(inner), json, convert),
        (Type::Tuple(items), Json::Array(values)) => {
            let mut items = items.iter();
            values.into_iter().map(|value| map(items.next(), value, convert)).collect()
        }
        (Type::Record { fields, .. }, Json::Object(values)) => map_fields(fields, values, convert),
        (Type::Variant { cases, .. }, Json::Object(values)) => {
            let of_case = |name: &str| cases.iter().find(|(case, _)| case == name).and_then(|(_, ty)| ty.as_ref());
            map_by_name(of_case, values, convert)
        }
        (Type::Result { ok, err }, Json::Object(values)) => {
            let of_case = |name: &str| if name.eq_ignore_ascii_case("ok") { ok.as_deref() } else { err.as_deref() };
            map_by_name(of_case, values, convert)
        }
        (_, json) => json,
    };
    convert(ty, inner)
}

fn map_fields(fields: &[(String, Type)], values: Map<String, Json>, convert: Convert) -> Json {
    map_by_name(|name| fields.iter().find(|(field, _)| field == name).map(|(_, ty)| ty), values, convert)
}

fn map_by_name<'a>(ty: impl Fn(&str) -> Option<&'a Type>, values: Map<String, Json>, convert: Convert) -> Json {
    Json::Object(values.into_iter().map(|(name, value)| (name.clone(), map(ty(&name), value, convert))).collect())
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Shape {
        Nothing,
        Seats(Vec<u64>),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Order {
        the_data: Vec<u8>,
        id: Option<u64>,
        shape: Shape,
        outcome: Result<i64, String>,
    }

    fn order() -> Type {
        let seats = Type::List(Box::new(Type::U64));
        let shape =
            Type::Variant { name: None, cases: vec![("nothing".to_owned(), None), ("seats".to_owned(), Some(seats))] };
        let outcome = Type::Result { ok: Some(Box::new(Type::S64)), err: Some(Box::new(Type::String)) };
        let fields = [
            ("the-data", Type::List(Box::new(Type::U8))),
            ("id", Type::Option(Box::new(Type::U64))),
            ("shape", shape),
            ("outcome", outcome),
        ];
        Type::Record { name: None, fields: fields.map(|(name, ty)| (name.to_owned(), ty)).to_vec() }
    }

    #[test]
    fn rust_values_survive_a_round_trip_to_a_service() {
        let function =
            Function { params: vec![("order".to_owned(), order())], result: Some(order()), ..Function::default() };
        let orders = [
            Order {
                the_data: vec![0, 255],
                id: Some(u64::MAX),
                shape: Shape::Seats(vec![1, 1 << 60]),
                outcome: Ok(i64::MIN),
            },
            Order { the_data: vec![], id: None, shape: Shape::Nothing, outcome: Err("sold out".to_owned()) },
        ];
        for order in orders {
            let arguments = arguments(&function, serde_json::to_value((&order,)).unwrap());
            let values = function.arguments_from_json(&arguments).unwrap();
            let back = function.result.as_ref().unwrap().to_json(&values[0]).unwrap();
            assert_eq!(serde_json::from_value::<Order>(result(&function, back)).unwrap(), order);
        }
        assert_eq!(arguments(&Function::default(), Json::Null), serde_json::json!([]));
    }
}
