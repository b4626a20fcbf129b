//! The claims of a token that reach a service.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The claims whose value is a list of words (RFC 8693, section 4.2; `scp` is Microsoft's name for it).
pub(crate) const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// The claim that lists those with missing values. No description can name it.
const ABRIDGED: &str = "";

/// Claims by name. Each is a list of strings, whatever its form in the token.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Claims(pub BTreeMap<String, Vec<String>>);

impl Claims {
    /// Maximum [size](Self::size_bytes) of the claims of a call, which are part of its log entry.
    pub const MAX_BYTES: usize = 1 << 10;

    /// Adds values to a claim: the elements of an array, the words of `scope` or `scp`, or else the one value. Strings
    /// are taken as they are, null is left out, and any other value becomes its JSON.
    pub fn add(&mut self, name: &str, value: &Value) {
        let text = |value: &Value| match value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };
        let values: Vec<String> = match value {
            Value::String(words) if SCOPE_CLAIMS.contains(&name) => {
                words.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect()
            }
            Value::Array(elements) => elements.iter().filter_map(text).collect(),
            value => text(value).into_iter().collect(),
        };
        if !values.is_empty() {
            self.0.entry(name.to_owned()).or_default().extend(values);
        }
    }

    /// The values of a claim. Empty if it is missing.
    #[must_use]
    pub fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether a value satisfies a rule that names no values. Issuers say no in many ways, such as 0 from an SQL column.
    pub(crate) fn is_set(value: &str) -> bool {
        let is_empty = ["", "{}", "[]", "null"].contains(&value);
        !(is_empty || value.eq_ignore_ascii_case("false") || value.parse() == Ok(0.0_f64))
    }

    /// Drops values that no rule depends on, from the largest claims first, until the rest fits into a call. Every rule
    /// then decides as it would with all values.
    #[cfg(feature = "server")]
    pub(crate) fn abridge(&mut self, rules: &super::Rules) {
        let mut names: Vec<_> = self.0.keys().cloned().collect();
        names.sort_by_cached_key(|name| self.values(name).iter().map(|value| value.len() + 1).sum::<usize>());
        while self.size_bytes() > Self::MAX_BYTES
            && let Some(name) = names.pop()
        {
            let accepted = rules.functions.values().filter_map(|rule| match &rule.callers {
                super::Callers::Claim { name: needed, values } if *needed == name => Some(values),
                _ => None,
            });
            // One value is enough for each rule.
            let witness = |accepted: &Vec<String>| {
                let passes = |value: &&String| accepted.contains(value) || accepted.is_empty() && Self::is_set(value);
                self.values(&name).iter().find(passes).cloned()
            };
            let witnesses: std::collections::BTreeSet<_> = accepted.map(witness).collect();
            // A claim that is in no rule is there to be read.
            if !witnesses.is_empty() {
                self.0.insert(name.clone(), witnesses.into_iter().flatten().collect());
                self.0.entry(ABRIDGED.to_owned()).or_default().push(name);
            }
        }
    }

    /// Whether this claim had more values in the token.
    pub(crate) fn is_abridged(&self, name: &str) -> bool {
        self.values(ABRIDGED).iter().any(|abridged| abridged == name)
    }

    /// The size of all names and values, with one more byte for each.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.0.iter().flat_map(|(name, values)| values.iter().chain([name])).map(|text| text.len() + 1).sum()
    }
}

/// The claims of a caller on their way through a node. Cheap to clone, and free for callers that have none.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SharedClaims(Option<Arc<Claims>>);

impl SharedClaims {
    /// The claims, unless there are none.
    #[must_use]
    pub fn get(&self) -> Option<&Claims> {
        self.0.as_deref()
    }

    /// A copy of the claims.
    #[must_use]
    pub fn to_claims(&self) -> Claims {
        self.get().cloned().unwrap_or_default()
    }
}

impl From<Claims> for SharedClaims {
    fn from(claims: Claims) -> Self {
        Self((!claims.0.is_empty()).then(|| Arc::new(claims)))
    }
}
