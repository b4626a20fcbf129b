//! Membership changes by the leader (thesis chapter 4): one change at a time, through learners and a joint
//! configuration. The leader enters and leaves both by itself. [`Configuration`] computes the steps.
//!
//! Removed peers receive the log until their removal is committed. Until then a leader among them continues to lead.

use std::collections::BTreeMap;

use crate::raft::progress::Progress;
use crate::raft::role::Role;
use crate::raft::{Configuration, Payload, Raft};
use crate::types::{Incarnation, Index, PeerId};

/// Why a membership change was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only a leader changes the members.
    #[error("this peer is not the leader: ask the leader instead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Incarnation>,
    },
    /// Another change is in progress. While it waits for its learners, proposing the current voters withdraws it.
    #[error("another change of the peers is under way: wait for its end")]
    InProgress,
    /// A new leader does not know yet what is committed.
    #[error("the leader is new and has committed nothing yet: try again later")]
    NotReady,
    /// A leadership transfer is in progress.
    #[error("leadership is being handed over: ask the next leader")]
    Transferring,
    /// The cluster already has exactly these voters.
    #[error("the cluster consists of these peers already")]
    Same,
    /// More than [`Configuration::MAX_VOTERS`] voters.
    #[error("{0} peers are too many: give at most {max}", max = Configuration::MAX_VOTERS)]
    TooMany(usize),
    /// The machines of some of these peers have diverged or are behind an upgrade, and the others do not form a
    /// majority.
    #[error("too many of these peers have a diverged state or are behind an upgrade: wait until they have recovered")]
    Diverged,
    /// No voter would be left.
    #[error("a cluster needs at least one peer: delete the cluster instead")]
    Empty,
}

impl Raft {
    /// Starts changing the set of voters to `voters`, and returns the index of the change's first entry. The remaining
    /// steps follow automatically, even under later leaders. The change is complete when the configuration is settled
    /// ([`Configuration::is_settled`]) and the entry at [`Raft::configuration_index`] is committed.
    ///
    /// While the change waits for new peers to catch up, proposing the current voters withdraws it.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub fn propose_membership(
        &mut self,
        voters: BTreeMap<Incarnation, PeerId>,
        now_ms: u64,
    ) -> Result<Index, MembershipError> {
        self.clock_ms = now_ms;
        let next = self.first_step_to(&voters)?;
        // By changing the members, the operator accepts this peer's state as current.
        self.doubted_configuration = None;
        Ok(self.append_configuration(next))
    }

    fn first_step_to(&self, voters: &BTreeMap<Incarnation, PeerId>) -> Result<Configuration, MembershipError> {
        let Role::Leader(leader) = &self.role else {
            return Err(MembershipError::NotLeader { leader: self.leader() });
        };
        let now = self.log.configuration();

        if voters.is_empty() {
            return Err(MembershipError::Empty);
        }
        if voters.len() > Configuration::MAX_VOTERS {
            return Err(MembershipError::TooMany(voters.len()));
        }

        // Without this check, two leaders could each change the members without knowing of the other's change, and
        // decide by majorities that do not intersect (the bug found in 2015 in the thesis' single-server changes).
        if self.log.commit() < leader.term_start {
            return Err(MembershipError::NotReady);
        }
        if now.is_joint() || self.log.commit() < self.log.configuration_index() {
            return Err(MembershipError::InProgress);
        }
        if leader.transfer.is_some() {
            return Err(MembershipError::Transferring);
        }

        match (now.is_waiting(), *voters == now.voters) {
            (true, true) => Ok(now.settled()),
            (true, false) => Err(MembershipError::InProgress),
            (false, true) => Err(MembershipError::Same),
            (false, false) => Ok(now.begin(voters)),
        }
    }

    /// Takes the next step of a change in progress, once the last step is committed. During a leadership transfer, the
    /// next leader does this.
    pub(super) fn continue_membership(&mut self) {
        let leader = self.role.expect_leader();
        let is_too_early = self.log.commit() < self.log.configuration_index().max(leader.term_start);
        if is_too_early || leader.transfer.is_some() {
            return;
        }
        let now = self.log.configuration();
        if now.is_joint() {
            self.append_configuration(now.settled());
        } else if now.is_waiting() && now.learners.keys().all(|learner| self.has_caught_up(*learner)) {
            self.append_configuration(now.joined());
        }
    }

    /// Whether a learner has the configuration that contains it and is close to the commit index, so that commits will
    /// not wait for it.
    fn has_caught_up(&self, learner: Incarnation) -> bool {
        let leader = self.role.expect_leader();
        leader.progress.get(&learner).is_some_and(|progress| {
            let lag = self.log.commit().0.saturating_sub(progress.matched.0);
            progress.matched >= self.log.configuration_index() && lag <= self.config.max_promotion_lag
        })
    }

    /// Appends a configuration, which takes effect immediately (thesis section 4.1).
    fn append_configuration(&mut self, configuration: Configuration) -> Index {
        // Majorities are only known to intersect between one configuration and the next.
        assert!(self.log.commit() >= self.log.configuration_index(), "the previous configuration is committed");
        assert!(self.log.commit() >= self.role.expect_leader().term_start, "the leader has committed in its term");
        assert!(configuration.is_valid(), "followers accept the configuration");

        let members = configuration.members();
        self.append_own(Payload::Membership(configuration.into()));
        let index = self.log.last();
        let leader = self.role.expect_leader_mut();
        for member in members.into_iter().filter(|member| *member != self.id) {
            leader.progress.entry(member).or_insert_with(|| Progress::new(index));
        }
        leader.flush = true;
        index
    }

    /// Stops replicating to removed peers once their removal is committed. Until then they receive the log, which is
    /// how they learn of the removal. A leader that was removed (thesis section 4.2.2) or is a learner steps down once
    /// the voters have its entries.
    pub(super) fn finish_membership(&mut self) {
        let leader = self.role.expect_leader_mut();
        let configuration = self.log.configuration();
        if self.log.commit() < self.log.configuration_index().max(leader.term_start) {
            return;
        }
        leader.progress.retain(|peer, _| configuration.contains(*peer));
        if !configuration.is_voter(self.id) {
            tracing::info!(me = %self.id, "stepped down: no longer a voter");
            self.appoint_successor();
            self.become_follower(self.term(), None);
        }
    }
}
