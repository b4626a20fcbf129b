//! The keys that a service reports as changed by an entry.
//!
//! The component's own keys and the entries of its indexes come first, as `layout` has them. If the entry wrote anything
//! but indexes, [`ReadSet::ANY_CHANGE`] follows, and then [`DIGEST`] with a digest of those writes. This puts the digest
//! into the hash chain, which reveals replicas that wrote different data. An entry of an index needs none, since its key
//! says it all, and a canary can then compare two components whose indexes differ.

use smallvec::SmallVec;
use twox_hash::XxHash3_128;

use crate::component::{Key, ReadSet};
use crate::service::call::overlay::Writes;
use crate::service::state::layout;
use crate::service::{State, StoreError};

/// The first byte of the key that carries the digest.
pub const DIGEST: u8 = 3;

/// Splits the changed keys of an entry into the component's own, and the start of the digest. `None` if it has written
/// nothing.
pub fn split_changes(changed: &[Key]) -> Option<(impl Iterator<Item = &[u8]>, u32)> {
    let digest = changed.last()?.strip_prefix(&[DIGEST])?.first_chunk()?;
    Some((changed.iter().filter_map(|key| key.strip_prefix(&[layout::DATA])), u32::from_be_bytes(*digest)))
}

/// The changes of one entry so far.
#[derive(Default)]
pub(in crate::service) struct Changed {
    keys: Vec<Key>,
    digests: SmallVec<[u8; 16], 1>,
}

impl Changed {
    /// Applies writes to a state, and records them.
    pub(in crate::service) fn apply(&mut self, writes: Writes, state: &mut State) -> Result<(), StoreError> {
        if let Some(digest) = writes.digest() {
            self.digests.push(digest);
        }
        writes.apply(state, |key| self.keys.push(key))
    }

    pub(in crate::service) fn into_keys(mut self) -> Vec<Key> {
        let digest = match self.digests[..] {
            [] => return self.keys,
            [digest] => digest,
            _ => {
                // Several calls may have changed the same key.
                self.keys.sort_unstable();
                self.keys.dedup();
                XxHash3_128::oneshot(self.digests.as_flattened()).to_be_bytes()
            }
        };
        self.keys.push(ReadSet::ANY_CHANGE);
        self.keys.push(layout::named(DIGEST, &digest));
        self.keys
    }
}
