//! Reads claims from the payload of a token.

use serde_json::Value;

use crate::access::Claims;

impl Claims {
    /// Extracts the named claims from the payload of a token. A name that begins with `/` is a JSON Pointer.
    #[must_use]
    pub fn of_token<'a>(payload: &Value, names: impl IntoIterator<Item = &'a String>) -> Self {
        let mut claims = Self::default();
        names.into_iter().for_each(|name| claims.add(name, find_claim(payload, name)));
        claims
    }
}

/// The value of a claim in the payload of a token; null if it is missing.
pub(super) fn find_claim<'a>(payload: &'a Value, name: &str) -> &'a Value {
    if name.starts_with('/') { payload.pointer(name).unwrap_or(&Value::Null) } else { &payload[name] }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::access::SharedClaims;

    #[test]
    fn only_the_named_claims_are_kept_each_as_strings() {
        let payload = json!({
            "role": "head clerk", "scope": "read  write", "scp": ["a b"], "groups": ["x", 2, null, ["y"]], "age": 7,
            "verified": true, "realm": { "roles": ["staff"] }, "none": null, "empty": [], "email": "ann@example.com",
        });
        let names = "role scope scp groups age verified realm /realm/roles none empty missing /role/deeper";
        let names: Vec<_> = names.split(' ').map(str::to_owned).collect();
        let expected = json!({
            "role": ["head clerk"], "scope": ["read", "write"], "scp": ["a b"], "groups": ["x", "2", r#"["y"]"#],
            "age": ["7"], "verified": ["true"], "realm": [r#"{"roles":["staff"]}"#], "/realm/roles": ["staff"],
        });
        assert_eq!(json!(Claims::of_token(&payload, &names)), expected);
        assert_eq!(SharedClaims::from(Claims::of_token(&json!("no object"), &names)).get(), None);
    }
}
