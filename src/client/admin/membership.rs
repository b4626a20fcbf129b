//! Membership changes.

use std::time::Duration;

use crate::client::{CallError, ClusterAdmin, MembershipError};
#[cfg(doc)]
use crate::protocol::ChangeRefusal;
use crate::protocol::{ChangeMembers, Membership, Reply, Request};
use crate::types::PeerId;

impl ClusterAdmin {
    /// Returns the peers of the cluster, as its leader knows them. A leader that was deposed a moment ago may still
    /// return the previous peers. That does not endanger [`Self::set_new_conf`], which compares the peers again.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn get_conf(&self, timeout: Duration) -> Result<Membership, MembershipError> {
        let request = |peer: &PeerId, _| Request::Members { peer: peer.name().to_owned() };
        match self.ask_leader(request, timeout, false).await? {
            (_, Reply::Members(membership)) => Ok(membership),
            (leader, _) => Err(MembershipError::Call(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Changes the peers of the cluster from exactly `old` to exactly `new`. Returns once the joint configuration is
    /// left and the new peers alone decide. New peers are created on their nodes, receive the component and the state,
    /// and vote once they have caught up. Peers that leave are deleted from their nodes. Needs an admin certificate, or
    /// admin access to the cluster.
    ///
    /// Waits until a newly elected leader can change the peers. If the peers already are `new`, this does nothing, so
    /// the call is safe to retry. To withdraw a change whose new peers do not catch up, set the current peers as `new`.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`MembershipError::Unknown`], and if [`ChangeRefusal::has_begun`], the change may
    /// have begun and then completes by itself. In all other cases nothing was changed.
    pub async fn set_new_conf(&self, new: &[PeerId], old: &[PeerId], timeout: Duration) -> Result<(), MembershipError> {
        let change = ChangeMembers { new: new.to_vec(), old: old.to_vec() };
        let request = |peer: &PeerId, timeout_ms| Request::ChangeMembers {
            peer: peer.name().to_owned(),
            change: change.clone(),
            timeout_ms,
        };
        match self.ask_leader(request, timeout, true).await? {
            (_, Reply::MembersChanged) => Ok(()),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }
}
