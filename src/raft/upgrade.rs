//! Upgrades: entries that switch the machine to another component. The machine carries them out; Raft only knows which
//! components the log needs.

use crate::raft::{Payload, ProposeError, Raft, Upgrade};
use crate::types::{Digest, Index};

impl Raft {
    /// Appends an upgrade, if this peer leads. [`Ready::apply`](crate::raft::Ready::apply) returns it once it is
    /// committed.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn propose_upgrade(&mut self, upgrade: Upgrade, now_ms: u64) -> Result<Index, ProposeError> {
        self.propose_all(vec![Payload::Upgrade(upgrade.into())], now_ms).map(|indexes| *indexes.end())
    }

    /// The upgrades in the log, committed or not: the index of each, and the component that it needs, oldest first.
    #[must_use]
    pub fn upgrades(&self) -> &[(Index, Digest)] {
        self.log.upgrades()
    }
}
