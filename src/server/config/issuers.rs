//! The `http_issuers` setting: a table of bearer token issuers, keyed by name.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::written::{self, in_file};
use crate::access::{AccessList, is_name};
use crate::server::config::ConfigError;
use crate::server::token::{
    DEFAULT_CLIENT_CLAIM, DEFAULT_ISSUER, Issuer, KeySource, KeyUrl, RemoteKeys, TokenKeys, TokenRules,
};

/// Maximum number of issuers in the table.
const MAX_ISSUERS: usize = 32;

/// Default interval between key fetches, in milliseconds.
const DEFAULT_REFRESH_MS: u64 = 300_000;

/// One second to one day.
const ALLOWED_REFRESH_MS: RangeInclusive<u64> = 1_000..=86_400_000;

/// Issuers of bearer tokens, as described in `docs/reference/tokens.md`. Parsed from an inline TOML table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Issuers(BTreeMap<String, IssuerSettings>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a table with the settings of an issuer, in [http_issuers.NAME]")]
struct IssuerSettings {
    #[serde(deserialize_with = "in_file::strings")]
    issuer: Vec<String>,
    #[serde(deserialize_with = "in_file::path")]
    keys: Option<PathBuf>,
    #[serde(deserialize_with = "in_file::parsed")]
    keys_url: Option<KeyUrl>,
    #[serde(deserialize_with = "in_file::path")]
    ca: Option<PathBuf>,
    #[serde(deserialize_with = "in_file::millis")]
    refresh_ms: Option<u64>,
    audiences: Vec<String>,
    #[serde(deserialize_with = "in_file::parsed")]
    client_claim: Option<String>,
    required_claims: BTreeMap<String, Value>,
}

impl FromStr for Issuers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let parsed = toml::de::ValueDeserializer::parse(text).and_then(Self::deserialize);
        let example = r#"{ login = { issuer = "https://login.example", audiences = ["zraft"] } }"#;
        let mut issuers = parsed.map_err(|error| format!("{}; write it like {example}", error.message()))?;
        issuers.resolve_paths(Path::new(""))?;
        Ok(issuers)
    }
}

impl Issuers {
    /// Resolves the paths against the directory of the configuration file.
    pub(super) fn resolve_paths(&mut self, dir: &Path) -> Result<(), String> {
        for path in self.0.values_mut().flat_map(|issuer| [&mut issuer.keys, &mut issuer.ca]).flatten() {
            *path = written::path_in(dir, path)?;
        }
        Ok(())
    }

    /// Validates these issuers together with the one from `http_token_keys`, and reads the key files that are usable.
    /// Returns `None` if there is no issuer.
    pub(super) fn into_keys(self, rules: Option<TokenRules>) -> Result<Option<TokenKeys>, ConfigError> {
        let invalid = |value, reason| ConfigError::Invalid { setting: "http_issuers", value, reason };
        if self.0.len() > MAX_ISSUERS {
            return Err(invalid(format!("a table of {} issuers", self.0.len()), format!("the limit is {MAX_ISSUERS}")));
        }
        // A token must belong to exactly one issuer, or its client would have two names.
        let mut names_by_iss: BTreeMap<_, _> =
            rules.iter().filter_map(|rules| Some((rules.issuer.clone()?, DEFAULT_ISSUER.to_owned()))).collect();
        let mut issuers = Vec::new();
        for (name, settings) in self.0 {
            let invalid = |reason| invalid(format!("as written for '{}'", name.escape_debug()), reason);
            if name == DEFAULT_ISSUER && rules.is_some() {
                return Err(invalid(
                    "`http_token_keys` describes the issuer with this name; remove one of them".into(),
                ));
            }
            let issuer = settings.into_issuer(&name).map_err(invalid)?;
            if let Some(other) = issuer.iss.iter().find_map(|iss| names_by_iss.get(iss)) {
                return Err(invalid(format!("'{other}' has the same `issuer`; join them, and list all `audiences`")));
            }
            names_by_iss.extend(issuer.iss.iter().map(|iss| (iss.clone(), name.clone())));
            issuers.push(issuer);
        }
        Ok(TokenKeys::of_issuers(rules, issuers))
    }
}

impl IssuerSettings {
    fn into_issuer(self, name: &str) -> Result<Issuer, String> {
        if !is_name(name) {
            return Err(format!("a name has 1 to {} letters, digits, '-', '_' or '.'", AccessList::MAX_NAME_LEN));
        }
        if self.issuer.is_empty() && name != DEFAULT_ISSUER {
            return Err("`issuer` is missing: set it to the claim `iss` of the tokens".to_owned());
        }
        let source = self.key_source()?;
        let required_claims = self.required_claims.into_iter().map(|(claim, value)| match accepted_values(value) {
            Some(values) => Ok((claim, values)),
            None => Err(format!(
                "the required claim '{claim}' needs a string, a number, true or false, or a list of these; write a nested \
                 claim like \"/realm_access/roles\""
            )),
        });
        Ok(Issuer {
            name: name.to_owned(),
            iss: self.issuer,
            source,
            audiences: self.audiences,
            client_claim: self.client_claim.unwrap_or_else(|| DEFAULT_CLIENT_CLAIM.to_owned()),
            required_claims: required_claims.collect::<Result<_, _>>()?,
        })
    }

    fn key_source(&self) -> Result<KeySource, String> {
        if let Some(path) = &self.keys {
            if self.keys_url.is_some() || self.ca.is_some() || self.refresh_ms.is_some() {
                return Err("`keys` names a file, so `keys_url`, `ca` and `refresh_ms` do not apply".to_owned());
            }
            return Ok(KeySource::File(path.clone()));
        }
        let (url, discovered_issuer) = match (&self.keys_url, self.issuer.first()) {
            (Some(url), _) => (url.clone(), None),
            (None, Some(issuer)) => {
                let advice = |reason| format!("{reason}; fix `issuer`, or set `keys` or `keys_url`");
                (KeyUrl::of_metadata(issuer).map_err(advice)?, Some(issuer.clone()))
            }
            (None, None) => return Err("set `issuer`, `keys` or `keys_url`".to_owned()),
        };
        let refresh_ms = self.refresh_ms.unwrap_or(DEFAULT_REFRESH_MS);
        if !ALLOWED_REFRESH_MS.contains(&refresh_ms) {
            return Err("`refresh_ms` must be between \"1s\" and \"24h\"".to_owned());
        }
        let refresh = Duration::from_millis(refresh_ms);
        Ok(KeySource::Remote(RemoteKeys { url, discovered_issuer, ca: self.ca.clone(), refresh }))
    }
}

/// Returns the accepted values of a required claim, or `None` if the list is empty or has a value that is not a scalar.
fn accepted_values(written: Value) -> Option<Vec<Value>> {
    let values = match written {
        Value::Array(values) => values,
        value => vec![value],
    };
    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    (!values.is_empty() && values.iter().all(is_scalar)).then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::settings::Settings;

    fn issuers(text: &str, rules: Option<TokenRules>) -> Result<Vec<Issuer>, String> {
        let keys = text.parse::<Issuers>()?.into_keys(rules).map_err(|error| error.to_string())?;
        Ok(keys.iter().flat_map(TokenKeys::issuers).map(|issuer| (**issuer).clone()).collect())
    }

    fn in_file(text: &str) -> Vec<Issuer> {
        let mut table: toml::Table = toml::from_str(text).unwrap();
        table.retain(|key, _| key == "http_issuers");
        let settings: Settings = table.try_into().unwrap_or_else(|error| panic!("{text}: {error}"));
        let keys = settings.http_issuers.unwrap_or_default().into_keys(None).unwrap();
        keys.iter().flat_map(TokenKeys::issuers).map(|issuer| (**issuer).clone()).collect()
    }

    #[test]
    fn an_issuer_is_printed_the_way_it_is_read() {
        let text = r#"{
            "a.b" = { issuer = ["https://a.example/", "a.example"], audiences = ["x", "y"], refresh_ms = "1min", ca = "ca.pem" },
            b = { issuer = "b", keys_url = "http://[::1]:8080/keys?v=1", client_claim = "email" },
            default = { keys = "keys.json", required_claims = { "/a/b" = [1, "two"], verified = true } },
        }"#;
        let read = issuers(text, None).unwrap();
        let KeySource::Remote(remote) = &read[0].source else { panic!("{read:?}") };
        assert_eq!(remote.url.to_string(), "https://a.example/.well-known/openid-configuration");
        assert_eq!(in_file(&read.iter().map(Issuer::to_string).collect::<Vec<_>>().join("\n")), read);
        assert_eq!(issuers("", None), Ok(Vec::new()));
    }

    #[test]
    fn errors_say_what_is_wrong_with_an_issuer() {
        let rules = TokenRules { keys: "token.pem".into(), issuer: Some("own".to_owned()), audience: None };
        for (text, reason) in [
            ("login", "write it like"),
            (r#"{ issuer = "https://a.example" }"#, "[http_issuers.NAME]"),
            (r#"{ a = { audience = "x" } }"#, "audiences"),
            (r#"{ a = { keys = "k" } }"#, "`issuer` is missing"),
            (r#"{ "a#b" = { issuer = "i", keys = "k" } }"#, "letters, digits"),
            (r#"{ a = { issuer = "i" } }"#, "set `keys` or `keys_url`"),
            (r#"{ a = { issuer = "http://a.example" } }"#, "must use HTTPS"),
            (r#"{ a = { issuer = "i", keys_url = "http://a.example" } }"#, "must use HTTPS"),
            (r#"{ a = { issuer = "i", keys = "k", ca = "c" } }"#, "do not apply"),
            (r#"{ a = { issuer = "https://a.example", refresh_ms = 5 } }"#, "`refresh_ms` must be"),
            (r#"{ a = { issuer = "i", keys = "k", required_claims = { a.b = 1 } } }"#, "nested claim"),
            (r#"{ a = { issuer = "i", keys = "k", required_claims = { a = [] } } }"#, "required claim 'a'"),
            (r#"{ a = { issuer = "i", keys = "k" }, b = { issuer = "i", keys = "l" } }"#, "'a' has the same `issuer`"),
            (r#"{ a = { issuer = ["i", "own"], keys = "k" } }"#, "'default' has the same `issuer`"),
            (r#"{ default = { keys = "k" } }"#, "`http_token_keys` describes"),
        ] {
            let error = issuers(text, Some(rules.clone())).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn open_and_multiple_issuers_cause_warnings() {
        let warnings =
            |text: &str| text.parse::<Issuers>().unwrap().into_keys(None).unwrap().unwrap().warnings().concat();
        assert!(warnings(r#"{ a = { issuer = "https://a.example" } }"#).contains("sign up at the issuer 'a'"));
        assert_eq!(warnings(r#"{ a = { issuer = "https://a.example", required_claims = { staff = true } } }"#), "");
        assert!(
            warnings(r#"{ a = { issuer = "a", keys = "k" }, b = { issuer = "b", keys = "l" } }"#).contains("any role")
        );
    }

    #[test]
    fn the_documented_issuers_are_valid() {
        let blocks = include_str!("../../../docs/reference/tokens.md").split("```toml\n").skip(1);
        let blocks = blocks.filter_map(|block| block.split("```").next());
        let count: usize =
            blocks.chain([include_str!("../../../docs/zraft.toml")]).map(|text| in_file(text).len()).sum();
        assert!(count >= 10, "only {count} issuers were found");
    }
}
