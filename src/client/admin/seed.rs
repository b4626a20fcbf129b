//! Rotates the seed of a cluster's random numbers.

use std::time::Duration;

use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::protocol::Reply;
use crate::protocol::extension::ExtensionRequest;
use crate::types::{Index, PeerId};

impl ClusterAdmin {
    /// Replaces the secret seed from which the cluster's commands draw random numbers, and returns the entry that did
    /// so. The leader's node generates the seed. Earlier backups do not reveal what later commands draw. Needs an admin
    /// certificate, or admin access to the cluster, and feature level 7.
    ///
    /// # Errors
    /// [`MembershipError`]. It is always safe to try again.
    pub async fn rotate_seed(&self, timeout: Duration) -> Result<Index, MembershipError> {
        let request =
            |peer: &PeerId, timeout_ms| ExtensionRequest::RotateSeed { peer: peer.name().to_owned(), timeout_ms };
        let answer = self.ask_leader(request, timeout, true).await;
        match answer.map_err(|error| error.explained("has no secret seed"))? {
            (_, Reply::Written { index, .. }) => Ok(index),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }
}
