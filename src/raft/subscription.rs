//! Subscriptions: a follower whose clients wait for new entries is exempt from `quorum_first`.
//!
//! A subscriber gets each entry immediately. It gets the commit index as soon as the leader has applied the entry, and not
//! already at the commit: followers apply no further than their leader, so one message can tell them both.
//!
//! A subscription is a lease that counts only the ticks in which entries were committed, and is renewed only in those. So
//! an idle cluster keeps its subscriptions without any message, and can become quiescent. A lost request delays one batch
//! of entries, which then causes the next request. Safety does not depend on any of this.
//!
//! The request is a ReadIndex with a [reserved ID](ReadId::SUBSCRIBE), so it needs no feature level. A leader before
//! version 0.4.0 answers it like any other, and the follower ignores that answer.

use crate::raft::progress::Subscription;
use crate::raft::role::Role;
use crate::raft::{Message, Raft, ReadId};
use crate::types::Incarnation;

impl Raft {
    /// Asks the leader to defer nothing for this follower. The driver calls it before each [`Raft::ready`] for as long as
    /// it wants that. At most one request is sent per tick.
    pub fn subscribe(&mut self) {
        if !self.config.is_quorum_first || self.is_rolled_back() || self.is_excluded() {
            return;
        }
        let commit = self.log.commit();
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        if follower.has_subscribed_in_tick || follower.subscribed_at == Some(commit) {
            return;
        }

        follower.has_subscribed_in_tick = true;
        follower.subscribed_at = Some(commit);
        self.wake();
        self.send(leader, Message::ReadIndex { id: ReadId::SUBSCRIBE });
    }

    pub(super) fn on_subscribe(&mut self, from: Incarnation) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.subscription =
            Some(Subscription { ticks_left: self.config.election_ticks, commit: self.log.commit() });
        leader.flush = true;
    }

    /// Ends the subscriptions that were not renewed.
    pub(super) fn tick_subscriptions(&mut self) {
        let commit = self.log.commit();
        for progress in self.role.expect_leader_mut().progress.values_mut() {
            if let Some(subscription) = progress.subscription
                && subscription.commit < commit
            {
                let ticks_left = subscription.ticks_left.checked_sub(1);
                progress.subscription = ticks_left.map(|ticks_left| Subscription { ticks_left, commit });
            }
        }
    }

    /// Schedules an append for the subscribers, after the machine has applied entries.
    pub(super) fn notify_subscribers(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            let applied = self.apply_cursor.applied();
            leader.flush |= leader.progress.values().any(|progress| progress.awaits_notice_of(applied));
        }
    }
}
