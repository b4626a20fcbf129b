//! Extends the hash chain of a machine.

use twox_hash::XxHash3_128;

use crate::codec;
use crate::machine::session::SessionCursor;
use crate::machine::{Key, Outcome};
use crate::raft::Entry;
use crate::types::HashChain;

impl HashChain {
    /// Adds one applied entry: `H(i) = XXH3-128(H(i-1), entry i, its outcome, the keys it changed, the state of its
    /// session)`. The entry includes its index, term, time and payload.
    ///
    /// The chain detects accidental divergence, caused by bugs or faulty memory. All replicas apply the same log, so an
    /// attacker cannot make two of them apply different entries with the same hash. A fast, non-cryptographic hash
    /// therefore suffices.
    pub(super) fn extend(&mut self, entry: &Entry, outcome: &Outcome, changed: &[Key], cursor: Option<SessionCursor>) {
        let link = (*self, entry, outcome, changed, cursor);
        codec::with_encoded(&link, |bytes| self.0 = XxHash3_128::oneshot(bytes));
    }
}
