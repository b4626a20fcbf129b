//! Membership changes, and requests to the leader.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::client::attempts::{Reasons, is_too_late, reason_of};
use crate::client::{CallError, Client, SessionOptions};
use crate::protocol::{ChangeMembers, ChangeRefusal, Membership, Reply, Request, RequestError};
use crate::types::PeerId;

/// Why an administrative request to a cluster's leader failed, or may have failed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The peers were not changed, or not yet. [`ChangeRefusal`] gives the reason, and whether the change [has
    /// begun](ChangeRefusal::has_begun).
    #[error(transparent)]
    NotChanged(ChangeRefusal),
    /// No leader answered in time. Nothing was changed.
    #[error("no leader answered within {} ms: {last}", after.as_millis())]
    Timeout {
        /// The time spent.
        after: Duration,
        /// The last error of each peer.
        last: String,
    },
    /// The connection to the leader broke after the request was sent. The request may have been carried out, or may
    /// still be: check the cluster's status.
    #[error("it is not known whether the request was carried out: {0}")]
    Unknown(CallError),
    /// The cluster refused the request, and would refuse it again. Nothing was changed, except possibly after
    /// [`RequestError::Unknown`].
    #[error(transparent)]
    Failed(RequestError),
    /// The node could not be reached, and no other is known. Nothing was changed.
    #[error(transparent)]
    Call(CallError),
}

impl Client {
    /// Returns the peers of a cluster, as its leader knows them. `peer` is any of its peers. A leader that was deposed
    /// a moment ago may still return the previous peers. That does not endanger [`Client::set_new_conf`], which
    /// compares the peers again.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn get_conf(&self, peer: &PeerId, timeout: Duration) -> Result<Membership, MembershipError> {
        let request = |peer: &PeerId, _| Request::Members { peer: peer.name().to_owned() };
        match self.ask_leader(peer, request, timeout, false).await? {
            (_, Reply::Members(membership)) => Ok(membership),
            (leader, _) => Err(MembershipError::Call(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Changes the peers of a cluster from exactly `old` to exactly `new`. `peer` is any current peer. Returns once the
    /// joint configuration is left and the new peers alone decide. New peers are created on their nodes, receive the
    /// component and the state, and vote once they have caught up. Peers that leave are deleted from their nodes. Needs
    /// an admin certificate, or admin access to the cluster.
    ///
    /// Waits until a newly elected leader can change the peers. If the peers already are `new`, this does nothing, so
    /// the call is safe to retry. To withdraw a change whose new peers do not catch up, set the current peers as `new`.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`MembershipError::Unknown`], and if [`ChangeRefusal::has_begun`], the change may
    /// have begun and then completes by itself. In all other cases nothing was changed.
    pub async fn set_new_conf(
        &self,
        peer: &PeerId,
        new: &[PeerId],
        old: &[PeerId],
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let change = ChangeMembers { new: new.to_vec(), old: old.to_vec() };
        let request = |peer: &PeerId, timeout_ms| Request::ChangeMembers {
            peer: peer.name().to_owned(),
            change: change.clone(),
            timeout_ms,
        };
        match self.ask_leader(peer, request, timeout, true).await? {
            (_, Reply::MembersChanged) => Ok(()),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Sends a request to a peer, and then to the leader that it names, until a leader answers or the time is up.
    pub(super) async fn ask_leader(
        &self,
        peer: &PeerId,
        request: impl Fn(&PeerId, u64) -> Request,
        timeout: Duration,
        is_change: bool,
    ) -> Result<(PeerId, Reply), MembershipError> {
        self.ask_leader_with(peer, request, &Bytes::new(), timeout, is_change).await
    }

    /// Like [`ask_leader`](Self::ask_leader), with a body after the request.
    pub(super) async fn ask_leader_with(
        &self,
        peer: &PeerId,
        request: impl Fn(&PeerId, u64) -> Request,
        body: &Bytes,
        timeout: Duration,
        is_change: bool,
    ) -> Result<(PeerId, Reply), MembershipError> {
        let SessionOptions { attempt_timeout, retry_pause, .. } = SessionOptions::default();
        let deadline = Instant::now() + timeout;
        let mut target = peer.clone();
        let mut reasons = Reasons::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            // A change may take all the time that is left. A read-only request is answered quickly or not at all.
            let limit = if is_change { left } else { left.min(attempt_timeout) };
            // The node gives up slightly earlier than the client, so that its own error still arrives.
            let node_timeout_ms = limit.mul_f32(0.9).as_millis().try_into().unwrap_or(u64::MAX);
            let mut next = peer.clone();
            let mut is_cut_short = false;
            let reason = match self.call_with_body(target.node(), &request(&target, node_timeout_ms), body, limit).await
            {
                Ok(Reply::Failed(RequestError::NotLeader { leader })) => {
                    let reason = reason_of(&RequestError::NotLeader { leader: leader.clone() });
                    next = leader.filter(|leader| *leader != target).unwrap_or(next);
                    reason
                }
                Ok(Reply::Failed(RequestError::NotChanged(refusal))) => {
                    let passes_soon = refusal == ChangeRefusal::NotStable && !is_too_late(deadline, timeout);
                    if !passes_soon {
                        return Err(MembershipError::NotChanged(refusal));
                    }
                    refusal.to_string()
                }
                // The leader has changed and the request was not carried out: try the new leader.
                Ok(Reply::Failed(error @ RequestError::NotApplied)) if !is_too_late(deadline, timeout) => {
                    error.to_string()
                }
                // The leader has just left the cluster, or its node is stopping: ask the first peer for the new leader.
                Ok(Reply::Failed(error @ (RequestError::Stopping | RequestError::NoSuchPeer { .. })))
                    if target != *peer =>
                {
                    error.to_string()
                }
                Ok(Reply::Failed(error)) => return Err(MembershipError::Failed(error)),
                Ok(reply) => return Ok((target, reply)),
                Err(error) if is_change && error.may_have_arrived() => return Err(MembershipError::Unknown(error)),
                // A timeout is less informative than the peers' earlier errors.
                Err(error) if target == *peer && !(error.is_timeout() && reasons.has_any()) => {
                    return Err(MembershipError::Call(error));
                }
                Err(error) => {
                    is_cut_short = left < attempt_timeout && error.is_timeout();
                    error.to_string()
                }
            };
            reasons.note(&target, reason, is_cut_short);
            tokio::time::sleep(retry_pause.min(deadline.saturating_duration_since(Instant::now()))).await;
            if is_too_late(deadline, timeout) {
                return Err(MembershipError::Timeout { after: timeout, last: reasons.to_string() });
            }
            target = next;
        }
    }
}
