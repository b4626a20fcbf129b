//! The entries of a service are transactions.
//!
//! A fault leaves a service's state as it was before the entry, so nothing
//! needs to be replayed. A batch can also end after any entry, which matters because a few bytes of log can change
//! megabytes.

use crate::machine::command::command_of;
use crate::machine::{Applied, Command, ComponentSource, Fault, Machine, Rulings};
use crate::raft::Entry;

impl Machine {
    /// A service's batch ends once it has done this much work. Until then, its changes and replies stay in memory, and
    /// queries wait.
    pub const MAX_BATCH_WORK: u64 = 8 << 20;

    /// Applies the next entry, and appends its outcome. After a [`Fault::Guest`] the machine is alive, and that entry
    /// is still the next.
    pub(crate) fn apply_transaction(
        &mut self,
        entry: &Entry,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
        applied: &mut Vec<Applied>,
    ) -> Result<(), Fault> {
        let command = command_of(entry)?;

        // A session admits its command before the component is called, so a fault must undo that. Evictions of request
        // IDs need no undo: the same entry would evict them again.
        let session = command.as_ref().and_then(Command::writer);
        let before = session.and_then(|session| self.sessions.cursor(session));
        let position = self.applied;

        self.instance.set_budget(rulings.budget);
        let result = self.apply_entry(entry, command, rulings, components).map(|result| applied.push(result));

        if result.is_err() {
            assert_eq!(self.applied, position, "an entry that faults is still the next");
            if let Some(before) = before {
                self.sessions.rewind(before);
            }
        }
        result
    }
}
