//! Moves a backend's state to a fresh instance, on its own or for a new seed of the cluster's random numbers.

use std::time::Duration;

use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::hand_over::Steps;
use crate::protocol::{HandOver, Reply};
use crate::types::{Index, PeerId};

impl ClusterAdmin {
    /// Moves a backend's state to a fresh instance, through its own `snapshot` and `restore`. That frees the memory that
    /// it has leaked or no longer uses, and resets whatever it does not save. Writes wait meanwhile. The leader first
    /// tries it on a copy, and keeps the instance if that shows a loss. Needs an admin certificate, or admin access to the
    /// cluster, and feature level 10.
    ///
    /// # Errors
    /// [`MembershipError`]. It is always safe to try again.
    pub async fn hand_over(&self, timeout: Duration) -> Result<HandOver, MembershipError> {
        self.request_hand_over(Steps::TrialAndEntry, timeout).await
    }

    pub(crate) async fn request_hand_over(&self, steps: Steps, timeout: Duration) -> Result<HandOver, MembershipError> {
        let request =
            |peer: &PeerId, timeout_ms| ExtensionRequest::HandOver { peer: peer.name().to_owned(), steps, timeout_ms };
        // A trial changes nothing, but may take as long as a change.
        let answer = self.ask_leader(request, timeout, true).await;
        match answer.map_err(|error| error.explained("cannot hand a backend over"))? {
            (_, Reply::Answered { reply: Ok(json) }) if let Ok(hand_over) = serde_json::from_slice(&json) => {
                Ok(hand_over)
            }
            (leader, _) => Err(mismatched(&leader)),
        }
    }

    /// Replaces the secret seed from which the cluster's commands draw random numbers, and returns the entry that did
    /// so. The leader's node generates the seed. Earlier backups do not reveal what later commands draw. Needs an admin
    /// certificate, or admin access to the cluster, and feature level 7.
    ///
    /// A backend that has drawn random numbers is then [handed over](Self::hand_over), since its generators would not
    /// notice the new seed. If that is not possible, it keeps its instance, and this logs a warning.
    ///
    /// # Errors
    /// [`MembershipError`]. It is always safe to try again.
    pub async fn rotate_seed(&self, timeout: Duration) -> Result<Index, MembershipError> {
        let (index, hand_over) = self.replace_seed(false, timeout).await?;
        if let HandOver::Kept { reason } = hand_over {
            tracing::warn!("the backend keeps its instance, whose generators still come from the old seed: {reason}");
        }
        Ok(index)
    }

    /// Like [`rotate_seed`](Self::rotate_seed), and also returns what has become of a backend's instance.
    pub(crate) async fn replace_seed(
        &self,
        keeps_instance: bool,
        timeout: Duration,
    ) -> Result<(Index, HandOver), MembershipError> {
        let request = |peer: &PeerId, timeout_ms| {
            let peer = peer.name().to_owned();
            if keeps_instance {
                ExtensionRequest::RotateSeedOnly { peer, timeout_ms }
            } else {
                ExtensionRequest::RotateSeed { peer, timeout_ms }
            }
        };
        let lack = if keeps_instance { "always keeps the instance" } else { "has no secret seed" };
        match self.ask_leader(request, timeout, true).await.map_err(|error| error.explained(lack))? {
            // The reply is empty if there was no attempt.
            (_, Reply::Written { index, reply }) => {
                Ok((index, serde_json::from_slice(&reply.unwrap_or_default()).unwrap_or_default()))
            }
            (leader, _) => Err(mismatched(&leader)),
        }
    }
}

fn mismatched(leader: &PeerId) -> MembershipError {
    MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })
}
