//! The claims of a token that reach a service.

use std::collections::BTreeMap;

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
