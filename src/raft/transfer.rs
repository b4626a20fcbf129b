//! Leadership transfer (thesis section 3.10): the leader accepts no more proposals, waits until the successor has its
//! whole log, and asks it to campaign immediately.

use crate::raft::role::{Role, Transfer};
use crate::raft::{Message, Raft};
use crate::types::{Incarnation, Index};

/// Why a transfer was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only a leader can transfer leadership.
    #[error("this peer is not the leader: ask the leader instead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Incarnation>,
    },
    /// The peer is a learner, about to be removed, or not a member.
    #[error("{0} cannot lead: name a peer that votes")]
    NotAVoter(Incarnation),
    /// A transfer to another peer is in progress.
    #[error("leadership is being handed to {0}: wait for the end, or withdraw it by naming the leader itself")]
    InProgress(Incarnation),
}

impl Raft {
    /// Begins to transfer leadership to a voter. The transfer ends when this peer no longer leads, or after an election
    /// timeout; until then proposals are refused. The call is idempotent. Naming this peer withdraws the transfer,
    /// though a successor that was already asked might still campaign.
    ///
    /// # Errors
    /// [`TransferError`].
    pub fn transfer(&mut self, to: Incarnation) -> Result<(), TransferError> {
        let current = self.leader();
        self.wake();
        let Role::Leader(leader) = &mut self.role else { return Err(TransferError::NotLeader { leader: current }) };
        leader.flush = true;

        if to == self.id {
            leader.transfer = None;
            return Ok(());
        }
        if !self.log.configuration().voters.contains_key(&to) {
            return Err(TransferError::NotAVoter(to));
        }

        match leader.transfer {
            Some(running) if running.to != to => Err(TransferError::InProgress(running.to)),
            Some(_) => Ok(()),
            None => {
                leader.transfer = Some(Transfer { to, elapsed_ticks: 0, asked: false });
                Ok(())
            }
        }
    }

    /// The successor, if a transfer is in progress.
    #[must_use]
    pub fn transferring_to(&self) -> Option<Incarnation> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.transfer.map(|transfer| transfer.to)
    }

    /// Gives up a transfer after an election timeout, so that an unreachable successor does not block proposals for
    /// longer than an election would.
    pub(super) fn tick_transfer(&mut self) {
        let leader = self.role.expect_leader_mut();
        let Some(transfer) = &mut leader.transfer else { return };
        transfer.elapsed_ticks += 1;
        // The request might be lost, so resend it with each heartbeat.
        transfer.asked &= leader.heartbeat_ticks > 0;
        leader.flush = true;
        if transfer.elapsed_ticks >= self.config.election_ticks {
            tracing::info!(me = %self.id, to = %transfer.to,
                "gave up the leadership transfer: the successor did not take over");
            leader.transfer = None;
        }
    }

    /// Asks the successor to campaign, once it has the whole log.
    pub(super) fn continue_transfer(&mut self) {
        let last = self.log.last();
        let leader = self.role.expect_leader_mut();
        let Some(transfer) = &mut leader.transfer else { return };
        let matched = leader.progress.get(&transfer.to).map_or(Index::ZERO, |progress| progress.matched);
        if matched == last && !std::mem::replace(&mut transfer.asked, true) {
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Asks the voter with the longest matching log to campaign immediately. Called when this leader leaves the
    /// cluster.
    pub(super) fn appoint_successor(&mut self) {
        let leader = self.role.expect_leader();
        let voters = self.log.configuration().voters.keys();
        let progress = voters
            .filter_map(|voter| leader.progress.get(voter).map(|progress| (progress.matched, progress.health, *voter)));
        if let Some((.., successor)) = progress.max() {
            self.send(successor, Message::TimeoutNow);
        }
    }

    /// Campaigns at the leader's request, without a pre-vote: the others would refuse it, because they still hear from
    /// the leader (thesis section 9.6).
    pub(super) fn on_timeout_now(&mut self) {
        if self.log.configuration().is_voter(self.id) && !self.is_quarantined && !self.declines_transfer() {
            self.campaign(true);
        }
    }
}
