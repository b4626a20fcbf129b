//! The secrets from which a component's random numbers are derived.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::Digest;

/// 256 secret bits: the seed of a cluster, or the nonce of a query.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed([u8; 32]);

impl Seed {
    /// For checks and comparisons, whose results must be reproducible.
    pub const FIXED: Self = Self([0; 32]);

    /// Wraps random bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Derives a seed that reveals neither this one, nor those with other labels.
    #[must_use]
    pub fn derive(&self, label: &[u8]) -> Self {
        // Hashing the label first gives all inputs the same size, which rules out length extension.
        Self(Digest::of([self.0, Digest::of(label).0].as_flattened()).0)
    }

    /// The bits, as the key of a generator.
    #[must_use]
    pub fn expose(self) -> [u8; 32] {
        self.0
    }
}

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seed(..)")
    }
}
