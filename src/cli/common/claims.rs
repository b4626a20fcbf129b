//! The flag `--claim`, which gives a service the same claims through a token as through `--user`.

use serde_json::{Map, Value, json};

use crate::access::{Claims, SCOPE_CLAIMS};

/// Maximum number of parts in a JSON Pointer.
const MAX_DEPTH: usize = 16;

/// Parses NAME=VALUE.
pub(in crate::cli) fn parse(text: &str) -> Result<(String, Value), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, written) = parts.ok_or("expected NAME=VALUE, for example role=editor")?;
    if path(name).len() > MAX_DEPTH {
        return Err(format!("a claim can be nested {MAX_DEPTH} deep"));
    }
    let value = serde_json::from_str::<Value>(written).and_then(|_| serde_json::from_str(&quote_inexact(written)));
    Ok((name.to_owned(), value.unwrap_or_else(|_| json!(written))))
}

/// The claims as a token has them: pointers become nested objects, and the values of a repeated name an array.
pub(in crate::cli) fn payload(flags: &[(String, Value)]) -> Result<Map<String, Value>, String> {
    let mut payload = Map::new();
    for (name, value) in flags {
        let path = path(name);
        let (last, parents) = path.split_last().expect("a path has a part");
        let mut object = &mut payload;
        for parent in parents {
            let inner = object.entry(parent).or_insert_with(|| json!({})).as_object_mut();
            object = inner.ok_or_else(|| format!("--claim {name:?} is inside a claim that is not an object"))?;
        }

        let joined = match (object.remove(last), value) {
            (None, _) => value.clone(),
            (Some(Value::String(words)), Value::String(more)) if SCOPE_CLAIMS.contains(&name.as_str()) => {
                json!(format!("{words} {more}"))
            }
            (Some(earlier), _) => [elements(&earlier), elements(value)].concat().into(),
        };
        object.insert(last.clone(), joined);
    }
    Ok(payload)
}

/// The claims of a caller without a token. A service can name a nested claim or its parent, so both are included, as
/// far as they fit. Also returns the names that do not.
pub(in crate::cli) fn of_user(flags: &[(String, Value)]) -> (Claims, Vec<String>) {
    let mut claims = Claims::default();
    flags.iter().for_each(|(name, value)| claims.add(name, value));

    // Flags that no token could hold have only the names that were typed.
    let payload = payload(flags).unwrap_or_default();
    let mut pending: Vec<_> = payload.iter().map(|(name, value)| (name.clone(), pointer("", name), value)).collect();
    let mut omitted = Vec::new();
    while let Some((name, position, value)) = pending.pop() {
        let members = value.as_object().into_iter().flatten();
        pending.extend(members.map(|(key, value)| (pointer(&position, key), pointer(&position, key), value)));
        if !claims.0.contains_key(&name) {
            claims.add(&name, value);
            if claims.size_bytes() > Claims::MAX_BYTES {
                claims.0.remove(&name);
                omitted.push(name);
            }
        }
    }
    (claims, omitted)
}

/// Puts quotes around the numbers in valid JSON that parsing would change, such as a long ID or the version 1.10.
fn quote_inexact(mut json: &str) -> String {
    let mut quoted = String::new();
    while let Some(start) = json.find(|c: char| c == '"' || c == '-' || c.is_ascii_digit()) {
        let mut values = serde_json::Deserializer::from_str(&json[start..]).into_iter::<Value>();
        let Some(Ok(value)) = values.next() else { break };
        let (written, rest) = json[start..].split_at(values.byte_offset());
        let reprinted = value.to_string();
        let quote = if value.is_number() && reprinted != written { "\"" } else { "" };
        quoted.extend([&json[..start], quote, written, quote]);
        json = rest;
    }
    quoted + json
}

/// The parts of a JSON Pointer (RFC 6901), or else the name itself.
fn path(name: &str) -> Vec<String> {
    match name.strip_prefix('/') {
        Some(pointer) => pointer.split('/').map(|part| part.replace("~1", "/").replace("~0", "~")).collect(),
        None => vec![name.to_owned()],
    }
}

fn pointer(parent: &str, key: &str) -> String {
    format!("{parent}/{}", key.replace('~', "~0").replace('/', "~1"))
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_and_a_user_have_the_claims_as_typed() {
        for (flags, name, expected) in [
            (&[r#"realm={"roles":["staff"]}"#][..], "/realm/roles", &["staff"][..]),
            (&["/realm/roles=a", "/realm/roles=b"], "/realm/roles", &["a", "b"]),
            (&["/realm/a~1b=1"], "realm", &[r#"{"a/b":1}"#]),
            (&["scope=a b", "scope=c"], "scope", &["a", "b", "c"]),
            (&["org=108204268033311374519"], "org", &["108204268033311374519"]),
            (&[r#"v=[1.10, "\"2.0", 7,1e3]"#], "v", &["1.10", "\"2.0", "7", "1e3"]),
        ] {
            let flags: Vec<_> = flags.iter().map(|flag| parse(flag).unwrap()).collect();
            let in_token = Claims::of_token(&payload(&flags).unwrap().into(), [&name.to_owned()]);
            assert_eq!([in_token.values(name), of_user(&flags).0.values(name)], [expected; 2], "{flags:?}");
        }
    }

    #[test]
    fn other_names_of_a_claim_are_reported_if_they_do_not_fit() {
        let (claims, omitted) = of_user(&[("/a/b".to_owned(), json!("x".repeat(600)))]);
        assert_eq!((claims.values("/a/b").len(), omitted), (1, vec!["a".to_owned()]));
    }
}
