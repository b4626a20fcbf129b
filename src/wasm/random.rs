//! The generators from which calls draw random numbers.
//!
//! All replicas must draw the same numbers for an entry, so those derive from the cluster's seed. A query runs on one
//! node, and never touches that seed.
//!
//! The entry that reaches feature level 7 carries a secret seed, and a new cluster's writes wait for it
//! (`replica/feature_levels.rs`). The hash chain is not cryptographic. So it covers only a digest of the seed, and
//! clients without an admin certificate see only a digest of the chain. IDs come from a counter in a service's state
//! (`service/call/ids.rs`).

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::SeedableRng as _;

use crate::codec;
use crate::machine::{Moment, Seed};
use crate::types::{ClusterId, Digest};

/// Logged for a call that draws from [`predictable`].
pub(super) const PREDICTABLE_WARNING: &str = "zraft: this call drew predictable random numbers, so do not use them as \
     secrets: the secret seed is missing in `init`, and in clusters below feature level 7";

/// Returns a new seed from the operating system.
///
/// # Panics
/// If the system has no random numbers, in which case no node starts either.
pub(crate) fn generate_seed() -> Seed {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    Seed::new(bytes)
}

/// The generator of a call at an entry. The time tells apart entries that have the same index after a recovery.
pub(super) fn for_entry(seed: Seed, call: &str, at: Moment, salt: &[u8]) -> ChaCha12Rng {
    ChaCha12Rng::from_seed(seed.derive(&codec::encode(&(call, at.index, at.time_ms, salt))).expose())
}

/// The generator of a query.
pub(super) fn for_query(nonce: Option<Seed>) -> ChaCha12Rng {
    ChaCha12Rng::from_seed(nonce.unwrap_or_else(generate_seed).expose())
}

/// A generator without a secret.
pub(super) fn predictable(purpose: &[u8], cluster: ClusterId, index: u64, salt: &[u8]) -> ChaCha12Rng {
    ChaCha12Rng::from_seed(Digest::of(&[purpose, &cluster.0.to_le_bytes(), &index.to_le_bytes(), salt].concat()).0)
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::Rng as _;

    use super::*;

    #[test]
    fn entries_draw_the_same_numbers_in_every_version() {
        let seeded = for_entry(Seed::new([1; 32]), "apply", Moment { index: 2, time_ms: 3 }, b"salt").next_u64();
        let unseeded = predictable(b"zraft random", ClusterId(1), 2, b"salt").next_u64();
        assert_eq!([seeded, unseeded], [0x16b3_d1d5_89ff_b8df, 0x5d44_ec31_2253_8f52]);
    }
}
