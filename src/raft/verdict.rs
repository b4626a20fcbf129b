//! Verdicts: entries that tell the machine how to apply an earlier entry. The machine interprets them; Raft only finds
//! them before the entry that they concern is applied.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::raft::role::Role;
use crate::raft::{Payload, ProposeError, Raft, Verdict};
use crate::types::Index;

impl Raft {
    /// Appends a verdict on an earlier entry. The limit of uncommitted bytes does not apply: all entries after the
    /// affected one are waiting for the verdict.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] and [`ProposeError::Transferring`].
    pub fn propose_verdict(&mut self, verdict: Verdict, now_ms: u64) -> Result<Index, ProposeError> {
        self.clock_ms = now_ms;
        let leader = self.leader();
        let next_leader = self.transferring_to();
        let Role::Leader(state) = &mut self.role else { return Err(ProposeError::NotLeader { leader }) };
        if let Some(to) = next_leader {
            return Err(ProposeError::Transferring { to });
        }
        state.flush = true;
        self.append_own(Payload::Verdict(verdict.into()));
        Ok(self.log.last())
    }

    /// Whether this peer leads and has committed an entry of its own term. It then knows every verdict on earlier
    /// entries.
    #[must_use]
    pub fn knows_all_verdicts(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.log.commit() >= leader.term_start)
    }

    /// Whether the log holds a verdict on the entry, committed or not.
    #[must_use]
    pub fn has_verdict(&self, on: Index) -> bool {
        after(self.log.verdicts(), on).iter().any(|(_, verdict)| verdict.on == on)
    }

    /// The rulings of the committed verdicts on these entries, oldest first.
    pub fn rulings(&self, on: RangeInclusive<Index>) -> impl Iterator<Item = (Index, &Bytes)> {
        let committed =
            after(self.committed_verdicts(), *on.start()).iter().filter(move |(_, verdict)| on.contains(&verdict.on));
        committed.map(|(_, verdict)| (verdict.on, &verdict.ruling))
    }

    /// Returns the index of the last committed verdict on the locally applied entries up to `on`, or the start of the
    /// log if there is none. A peer whose log is committed up to this index knows all committed verdicts on those
    /// entries.
    #[must_use]
    pub fn last_verdict(&self, on: Index) -> Index {
        let last = self.committed_verdicts().iter().rfind(|(_, verdict)| verdict.on <= on);
        last.map_or(self.log.base().index, |(index, _)| *index)
    }

    fn committed_verdicts(&self) -> &[(Index, Verdict)] {
        let verdicts = self.log.verdicts();
        &verdicts[..verdicts.partition_point(|(index, _)| *index <= self.log.commit())]
    }
}

/// The verdicts that follow an entry, which include all on it. A log can have thousands, and each batch looks for some.
fn after(verdicts: &[(Index, Verdict)], entry: Index) -> &[(Index, Verdict)] {
    &verdicts[verdicts.partition_point(|(index, _)| *index <= entry)..]
}
