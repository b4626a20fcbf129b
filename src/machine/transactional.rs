//! The entries of a service are transactions.
//!
//! A service applies one entry at a time. A fault therefore leaves the state as it was before that entry, and nothing
//! needs to be replayed. A batch can also end after any entry, which matters because a few bytes of log can change
//! megabytes.

use crate::machine::{Applied, Command, ComponentSource, Fault, Machine, Rulings};
use crate::raft::{Entry, Payload};

impl Machine {
    /// A service's batch ends once it has done this much work. Until then, its changes and replies stay in memory, and
    /// queries wait.
    pub const MAX_BATCH_WORK: u64 = 8 << 20;

    /// Applies the next entry. After a [`Fault::Guest`] the machine is alive, and that entry is still the next.
    pub(crate) fn apply_transaction(
        &mut self,
        entry: &Entry,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Vec<Applied>, Fault> {
        // A session admits its command before the component is called, so a fault must undo that. Evictions of request
        // IDs need no undo: the same entry would evict them again.
        let session = match &entry.payload {
            Payload::Data(data) if self.sessions.len() > 0 => Command::decode(data).ok().and_then(|it| it.writer()),
            _ => None,
        };
        let before = session.and_then(|session| self.sessions.cursor(session));
        let position = self.applied;

        self.apply(std::slice::from_ref(entry), rulings, components).inspect_err(|_| {
            assert_eq!(self.applied, position, "an entry that faults is still the next");
            if let Some(before) = before {
                self.sessions.rewind(before);
            }
        })
    }
}
