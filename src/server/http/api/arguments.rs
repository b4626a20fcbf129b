//! Parses the arguments of a function from a request body or a query string.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::interface::json::CompactJson;
use crate::interface::{Function, QueryStyle, Type};
use crate::server::http::api::error::ApiError;
use axum::http::StatusCode;

/// The query parameter that carries a token.
pub(super) const ACCESS_TOKEN: &str = "access_token";

/// Parses the body of a call: an array of all arguments, or an object with their names. An empty body means no
/// arguments.
pub(super) fn from_body(body: &[u8]) -> Result<CompactJson, ApiError> {
    if body.is_empty() {
        return Ok(CompactJson::empty_array());
    }
    let invalid = |error| ApiError::new(StatusCode::BAD_REQUEST, format!("the body must be JSON: {error}"));
    serde_json::from_slice(body).map_err(invalid)
}

/// Reads the arguments of a function from a query string. Each is JSON, or has the [`QueryStyle`] of its type.
pub(super) fn from_query(query: &str, function: &Function) -> Result<CompactJson, ApiError> {
    Ok(CompactJson::of(&query_to_json(query, function)?).expect("a URL is short"))
}

/// The limit on a request's headers keeps this tree small.
fn query_to_json(query: &str, function: &Function) -> Result<Value, ApiError> {
    let twice = |name: &str| ApiError::new(StatusCode::BAD_REQUEST, format!("the URL has '{name}' twice"));
    let mut given: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, text) in pairs(query).filter(|(name, _)| name != ACCESS_TOKEN) {
        given.entry(name).or_default().push(text);
    }
    let mut arguments = Map::new();
    let mut records: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for (name, texts) in &given {
        let only = || if let [text] = &texts[..] { Ok(text) } else { Err(twice(name)) };
        if let Some((_, param_type)) = function.params.iter().find(|(known, _)| known == name) {
            let value = match param_type.query_style() {
                QueryStyle::Repeated(element) => list(texts, param_type, element),
                _ => argument(only()?, param_type),
            };
            arguments.insert(name.clone(), value);
        } else if let Some((param, (field, field_type))) = field_named(name, function) {
            let previous = records.entry(param).or_default().insert(field.clone(), scalar(only()?, field_type));
            if previous.is_some() || given.contains_key(param) {
                return Err(twice(&format!("{param}[{field}]")));
            }
        } else {
            // Validation reports the unknown name later, and lists the valid ones.
            arguments.insert(name.clone(), parse(only()?));
        }
    }
    arguments.extend(records.into_iter().map(|(param, fields)| (param.to_owned(), Value::Object(fields))));
    for (name, param_type) in &function.params {
        if let Some(empty) = param_type.query_default().filter(|value| !value.is_null()) {
            arguments.entry(name).or_insert(empty);
        }
    }
    Ok(Value::Object(arguments))
}

/// The value of a parameter in a query string.
pub(super) fn query_value(query: &str, name: &str) -> Option<String> {
    pairs(query).find(|(found, _)| found == name).map(|(_, value)| value)
}

/// The parameter and the field that `item[count]` stands for, or `count` if only one record has such a field.
fn field_named<'a>(name: &str, function: &'a Function) -> Option<(&'a str, &'a (String, Type))> {
    let qualified = name.strip_suffix(']').and_then(|name| name.split_once('['));
    let mut found = function.params.iter().filter_map(|(param, param_type)| {
        let QueryStyle::Fields(fields) = param_type.query_style() else { return None };
        let field = fields.iter().find(|(field, _)| field == name || qualified == Some((param, field)))?;
        Some((param.as_str(), field))
    });
    found.next().filter(|_| found.next().is_none())
}

/// Parses a whole argument as JSON. A string can also be given without quotes.
fn argument(text: &str, param_type: &Type) -> Value {
    match parse(text) {
        Value::Null if text == "null" && matches!(param_type, Type::Option(_)) => Value::Null,
        quoted @ Value::String(_) => quoted,
        _ => scalar(text, param_type),
    }
}

/// Parses a list from one JSON value, or from one value per element.
fn list(texts: &[String], param_type: &Type, element: &Type) -> Value {
    if let [text] = texts {
        let whole = parse(text);
        if whole.is_array() || whole.is_null() && matches!(param_type, Type::Option(_)) {
            return whole;
        }
    }
    texts.iter().map(|text| scalar(text, element)).collect()
}

/// Parses an element or a field. A string is taken literally, including any quotes.
fn scalar(text: &str, scalar_type: &Type) -> Value {
    if scalar_type.without_option().is_string() { Value::String(text.to_owned()) } else { parse(text) }
}

/// Parses JSON, and falls back to a plain string.
fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()))
}

/// Decodes the parameters of a query string as `application/x-www-form-urlencoded`.
fn pairs(query: &str) -> impl Iterator<Item = (String, String)> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).map(|(name, value)| (decode(name), decode(value)))
}

fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        let hex = others.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let escaped = hex.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
        match (first, escaped) {
            (b'%', Some(byte)) => {
                bytes.push(byte);
                rest = &others[2..];
                continue;
            }
            (b'+', _) => bytes.push(b' '),
            _ => bytes.push(*first),
        }
        rest = others;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_query_string_has_json_and_plain_strings() {
        let option = |inner| Type::Option(Box::new(inner));
        let params = [
            ("event", Type::String),
            ("seats", Type::U32),
            ("note", option(Type::String)),
            ("rows", option(Type::List(Box::new(Type::U32)))),
            ("data", Type::List(Box::new(Type::U8))),
        ];
        let params = params.into_iter().map(|(name, param_type)| (name.to_owned(), param_type)).collect();
        let function = Function { params, ..Function::default() };
        let read = |query: &str| query_to_json(query, &function).map_err(|error| error.status());
        assert_eq!(read("event=rust+conf%202&seats=2"), Ok(json!({ "event": "rust conf 2", "seats": 2 })));
        assert_eq!(read("event=%22a%22&note=null&access_token=x"), Ok(json!({ "event": "a", "note": null })));
        assert_eq!(read("event=17&note=true&data=1234"), Ok(json!({ "event": "17", "note": "true", "data": "1234" })));
        assert_eq!(read("rows=[1,2]&seats=many"), Ok(json!({ "rows": [1, 2], "seats": "many" })));
        assert_eq!(read("other=1&&event=%zz%c3%a9%f"), Ok(json!({ "other": 1, "event": "%zzé%f" })));
        assert_eq!(read("seats=1&seats=2"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(read(""), Ok(json!({})));
    }

    fn named<const N: usize>(items: [(&str, Type); N]) -> Vec<(String, Type)> {
        items.into_iter().map(|(name, item_type)| (name.to_owned(), item_type)).collect()
    }

    #[test]
    fn a_list_is_a_repeated_parameter_or_json() {
        let params = named([
            ("ids", Type::List(Box::new(Type::U32))),
            ("tags", Type::Option(Box::new(Type::List(Box::new(Type::String))))),
        ]);
        let function = Function { params, ..Function::default() };
        let read = |query: &str| query_to_json(query, &function).unwrap();
        assert_eq!(read("ids=2&tags=7&ids=1&tags=%22a%22"), json!({ "ids": [2, 1], "tags": ["7", "\"a\""] }));
        assert_eq!(read("ids=1&tags=[a]"), json!({ "ids": [1], "tags": ["[a]"] }));
        assert_eq!(read("ids=[1,2]&tags=[%22a%22]"), json!({ "ids": [1, 2], "tags": ["a"] }));
        assert_eq!(read("tags=null"), json!({ "ids": [], "tags": null }));
        assert_eq!(read(""), json!({ "ids": [] }));
    }

    #[test]
    fn a_record_is_a_parameter_for_each_field_or_json() {
        let note = ("note", Type::Option(Box::new(Type::String)));
        let params = named([
            ("item", Type::Record { name: None, fields: named([("count", Type::U32), note.clone()]) }),
            ("filter", Type::Record { name: None, fields: named([note]) }),
        ]);
        let function = Function { params, ..Function::default() };
        let read = |query: &str| query_to_json(query, &function).map_err(|error| error.status());
        for query in ["item[count]=1", "item%5Bcount%5D=1", "count=1", "item={%22count%22:1}"] {
            assert_eq!(read(query), Ok(json!({ "item": { "count": 1 }, "filter": {} })), "{query}");
        }
        let notes = json!({ "item": { "note": "null" }, "filter": { "note": "2" } });
        assert_eq!(read("item[note]=null&filter[note]=2"), Ok(notes));
        // These stay unknown arguments: the first is ambiguous.
        assert_eq!(read("note=1&item[other]=2"), Ok(json!({ "note": 1, "item[other]": 2, "filter": {} })));
        for query in ["count=1&count=2", "count=1&item[count]=1", "item={}&item[count]=1"] {
            assert_eq!(read(query), Err(StatusCode::BAD_REQUEST), "{query}");
        }
    }

    #[test]
    fn a_body_is_json_or_empty() {
        assert_eq!(from_body(b""), Ok(CompactJson::of(&json!([])).unwrap()));
        assert_eq!(from_body(br#"["a", 2]"#), Ok(CompactJson::of(&json!(["a", 2])).unwrap()));
        assert_eq!(from_body(b"a=2").unwrap_err().status(), StatusCode::BAD_REQUEST);
    }
}
