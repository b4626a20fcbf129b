//! The rules for one issuer's tokens, and how a token maps to a client name.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use jsonwebtoken::{Algorithm, Validation};
use serde_json::{Value, json};

use super::{LEEWAY_S, RemoteKeys, TokenError, TokenOwner, TokenRules};
use crate::access::{ISSUER_SEPARATOR, SCOPE_CLAIMS, is_name, is_subject};
use crate::server::token::claims::find_claim;

/// The name of the issuer that [`TokenRules`] describe. Only its tokens can name the same clients as certificates do.
pub(crate) const DEFAULT_ISSUER: &str = "default";

/// The claim that names the client, unless another one is chosen.
pub(crate) const DEFAULT_CLIENT_CLAIM: &str = "sub";

/// An issuer of tokens. A claim is given by its name or, if that begins with `/`, by a JSON Pointer (RFC 6901).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Issuer {
    /// A plain name, which prefixes the names of the issuer's clients.
    pub(crate) name: String,
    /// The values of `iss` in its tokens. If there are none, this issuer handles all tokens that match no other issuer.
    pub(crate) iss: Vec<String>,
    pub(crate) source: KeySource,
    /// A token must name one of these audiences. If the list is empty, the token must have no audience.
    pub(crate) audiences: Vec<String>,
    /// The claim that holds the client's subject.
    pub(crate) client_claim: String,
    /// Claims that a token must have, each with one of these values.
    pub(crate) required_claims: BTreeMap<String, Vec<Value>>,
}

/// Where an issuer's public keys are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeySource {
    /// A file that contains a JSON Web Key Set or PEM.
    File(PathBuf),
    Remote(RemoteKeys),
}

impl Issuer {
    pub(super) fn of_rules(rules: &TokenRules) -> Self {
        Self {
            name: DEFAULT_ISSUER.to_owned(),
            iss: rules.issuer.iter().cloned().collect(),
            source: KeySource::File(rules.keys.clone()),
            audiences: rules.audience.iter().cloned().collect(),
            client_claim: DEFAULT_CLIENT_CLAIM.to_owned(),
            required_claims: BTreeMap::new(),
        }
    }

    pub(super) fn key_file(&self) -> Option<&Path> {
        match &self.source {
            KeySource::File(path) => Some(path),
            KeySource::Remote(_) => None,
        }
    }

    /// Whether this value of the claim `iss` names this issuer.
    pub(super) fn is_named_by(&self, iss: &Value) -> bool {
        self.iss.iter().any(|own| values(iss).iter().any(|value| value == own))
    }

    /// The checks that `jsonwebtoken` performs: validity period, issuer and audience.
    pub(super) fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        validation.leeway = LEEWAY_S;
        validation.validate_nbf = true;
        let mut required = vec!["exp"];
        if !self.iss.is_empty() {
            validation.set_issuer(&self.iss);
            required.push("iss");
        }
        if !self.audiences.is_empty() {
            validation.set_audience(&self.audiences);
            required.push("aud");
        }
        validation.set_required_spec_claims(&required);
        validation
    }

    /// Checks the other claims of a token that has passed the [validation](Self::validation), and returns its owner.
    pub(super) fn owner(&self, claims: &Value) -> Result<TokenOwner, TokenError> {
        let missing = |claim: &str| TokenError::Claim(claim.to_owned());
        let subject = find_claim(claims, &self.client_claim).as_str().ok_or_else(|| missing(&self.client_claim))?;
        // The standard allows fractions.
        let expires_s = claims["exp"].as_f64().ok_or_else(|| missing("exp"))? as u64;
        if !is_subject(subject) {
            return Err(TokenError::subject(subject));
        }
        for (name, accepted) in &self.required_claims {
            if !accepted.iter().any(|value| has_value(claims, name, value)) {
                return Err(TokenError::RequiredClaim(name.clone()));
            }
        }
        Ok(TokenOwner { client: self.client_name(subject), expires_s })
    }

    fn client_name(&self, subject: &str) -> String {
        if self.name == DEFAULT_ISSUER && is_name(subject) {
            return subject.to_owned();
        }
        format!("{}{ISSUER_SEPARATOR}{subject}", self.name)
    }
}

/// Formats the issuer as a line of a configuration file.
impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, iss, source, audiences, client_claim, required_claims } = self;
        let path = |path: &PathBuf| json!(path.display().to_string());
        let mut table = BTreeMap::from([
            ("audiences", json!(audiences)),
            ("client_claim", json!(client_claim)),
            ("required_claims", json!(required_claims)),
        ]);
        table.extend(match iss.as_slice() {
            [] => None,
            [only] => Some(("issuer", json!(only))),
            several => Some(("issuer", json!(several))),
        });
        match source {
            KeySource::File(keys) => table.extend([("keys", path(keys))]),
            KeySource::Remote(RemoteKeys { url, discovered_issuer, ca, refresh }) => {
                table.insert("refresh_ms", json!(refresh.as_millis()));
                table.extend(discovered_issuer.is_none().then(|| ("keys_url", json!(url.to_string()))));
                table.extend(ca.as_ref().map(|ca| ("ca", path(ca))));
            }
        }
        let table = toml::Value::try_from(table).map_err(|_| fmt::Error)?;
        write!(f, "http_issuers.\"{name}\" = {table}")
    }
}

/// Whether a claim has a value, or lists it.
fn has_value(claims: &Value, name: &str, wanted: &Value) -> bool {
    match find_claim(claims, name) {
        Value::String(scopes) if SCOPE_CLAIMS.contains(&name) => scopes.split(' ').any(|scope| wanted == scope),
        claim => values(claim).contains(wanted),
    }
}

/// The elements of an array, or else the value itself.
fn values(claim: &Value) -> &[Value] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}
