//! The entries of a service are transactions.
//!
//! A service gets one entry at a time. So a fault leaves the state from before its entry, and nothing is replayed. And a batch can
//! end after any entry: a few bytes of log may change megabytes.

use crate::machine::{Applied, Command, ComponentSource, Fault, Machine, Rulings};
use crate::raft::{Entry, Payload};

impl Machine {
    /// A batch of a service ends once it has done so much work. What its entries have changed and replied is in memory
    /// until then, and queries wait.
    pub const MAX_BATCH_WORK: u64 = 8 << 20;

    /// Applies the next entry. After a [`Fault::Guest`] the machine is alive, and that entry is still the next.
    pub(super) fn apply_transaction(
        &mut self,
        entry: &Entry,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Vec<Applied>, Fault> {
        // A session counts its command before the backend is called. Request IDs that are forgotten before that would be
        // forgotten again by the same entry.
        let session = match &entry.payload {
            Payload::Data(data) if self.sessions.len() > 0 => Command::decode(data).ok().and_then(|it| it.writer()),
            _ => None,
        };
        let before = session.and_then(|session| self.sessions.cursor(session));
        let applied = self.apply(std::slice::from_ref(entry), rulings, components);
        if let (Err(_), Some(before)) = (&applied, before) {
            self.sessions.rewind(before);
        }
        applied
    }
}
