//! The claims of a token that reach a service.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Claims by name. Each is a list of strings, whatever its form in the token.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Claims(pub BTreeMap<String, Vec<String>>);

impl Claims {
    /// Maximum [size](Self::size_bytes) of the claims of a call, which are part of its log entry.
    pub const MAX_BYTES: usize = 1 << 10;

    /// The values of a claim. Empty if it is missing.
    #[must_use]
    pub fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// The size of all names and values, with one more byte for each.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.0.iter().flat_map(|(name, values)| values.iter().chain([name])).map(|text| text.len() + 1).sum()
    }
}

/// The claims of a caller on their way through a node. Cheap to clone, and free for callers that have none.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
