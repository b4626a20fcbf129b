//! Finds the peer that gets an administrative request.

pub(super) mod attempts;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::client::boxed::BoxFuture;
use crate::client::routing::members::Members;
use crate::client::routing::retry::{CallKind, Cause, Step, next_step};
use crate::client::{CallError, Client, SessionError};
use crate::protocol::location::{Location, Presence};
use crate::protocol::{ChangeRefusal, MAX_PEERS, RequestError};
use crate::types::PeerId;

/// Maximum number of peers that are asked in search of a running one.
const MAX_ASKED: usize = 4 * MAX_PEERS;

/// Administers one cluster. Its calls skip the peers that are down, and follow the cluster when its members change.
/// Cheap to clone.
#[derive(Clone)]
pub struct ClusterAdmin {
    pub(in crate::client) client: Client,
    pub(in crate::client) given: Vec<PeerId>,
    pub(in crate::client) members: Members,
    /// The peer that has last answered as the leader.
    leader: Arc<Mutex<Option<PeerId>>>,
}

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
    /// The cluster refused the request: it would refuse it again, or stayed overloaded or without a leader until the
    /// time was up. Nothing was changed, except possibly after [`RequestError::Unknown`].
    #[error(transparent)]
    Failed(RequestError),
    /// No known peer could be reached. Nothing was changed.
    #[error(transparent)]
    Call(CallError),
}

impl MembershipError {
    /// What a call of this kind does after this error.
    pub(in crate::client) fn next_step(&self, kind: CallKind) -> Step {
        match self {
            Self::NotChanged(refusal) => next_step(kind, Cause::Refused(&RequestError::NotChanged(refusal.clone()))),
            Self::Failed(error) => next_step(kind, Cause::Refused(error)),
            Self::Unknown(error) | Self::Call(error) => next_step(kind, Cause::Unanswered(error)),
            Self::Timeout { .. } => next_step(kind, Cause::Refused(&RequestError::NotLeader { leader: None })),
        }
    }

    /// Converts the error of a search for a peer.
    pub(in crate::client) fn of_search(error: SessionError) -> Self {
        match error {
            SessionError::Call(error) => Self::Call(error),
            SessionError::Failed(error) => Self::Failed(error),
            error => Self::Failed(RequestError::Invalid { reason: error.to_string() }),
        }
    }
}

impl Client {
    /// Returns the administrative calls for the cluster of these peers. One reachable peer is enough.
    #[must_use]
    pub fn admin(&self, peers: Vec<PeerId>) -> ClusterAdmin {
        ClusterAdmin {
            client: self.clone(),
            members: self.follow(peers.clone(), 0),
            given: peers,
            leader: Arc::default(),
        }
    }
}

impl ClusterAdmin {
    /// Returns calls that are sent only to these peers and their leader, even if the cluster has moved.
    pub(in crate::client) fn only_through(&self, peers: Vec<PeerId>) -> Self {
        Self { members: watch::channel(peers.clone()).1, given: peers, ..self.clone() }
    }

    /// Returns a running peer, and its view. Prefers those that are in contact with a leader, in the given order.
    pub(crate) async fn locate(&self) -> Result<(PeerId, Location), SessionError> {
        self.locate_preferring(&Location::is_current).await
    }

    /// Returns the first running peer whose view is preferred, or else any running peer.
    #[inline(never)]
    pub(in crate::client) fn locate_preferring<'a>(
        &'a self,
        is_preferred: &'a (dyn Fn(&Location) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(PeerId, Location), SessionError>> {
        Box::pin(async move {
            let mut candidates = self.members.borrow().clone();
            let mut asked = Vec::new();
            let mut cluster = None;
            let mut fallback = None;
            let mut unreachable = None;
            while asked.len() < MAX_ASKED
                && let Some((first, others)) = candidates.split_first()
            {
                let mut peer = first.clone();
                match self.ask_location(&mut peer, others.to_vec()).await {
                    Ok(Some(Location { presence: Presence::Deleted, .. }) | None) => {}
                    // An outdated view has led to a peer of another cluster.
                    Ok(Some(location)) if *cluster.get_or_insert(location.cluster) != location.cluster => {}
                    Ok(Some(location)) if is_preferred(&location) => return Ok((peer, location)),
                    Ok(Some(location)) => {
                        candidates.extend(location.members.iter().cloned());
                        fallback = fallback.or(location.incarnation().map(|_| (peer.clone(), location)));
                    }
                    Err(error) => unreachable = unreachable.or(Some(SessionError::Call(error))),
                }
                asked.push(peer);
                candidates.retain(|candidate| !asked.contains(candidate));
            }

            let absent =
                || self.given.first().map_or(SessionError::NoPeers, |peer| SessionError::Failed(no_such_peer(peer)));
            fallback.ok_or_else(|| unreachable.unwrap_or_else(absent))
        })
    }

    /// Asks a peer where its cluster is. If it is slow to connect, one of the others takes its place.
    async fn ask_location(&self, peer: &mut PeerId, mut others: Vec<PeerId>) -> Result<Option<Location>, CallError> {
        // A caller who names only followers wants to spare the leader.
        if self.given.contains(peer) {
            others.retain(|other| self.given.contains(other));
        }
        if let Some(other) = self.client.connect_or_detour(peer, others, Client::SILENCE_TIMEOUT).await? {
            *peer = other;
        }
        self.client.locate(peer).await
    }
}

pub(in crate::client) fn no_such_peer(peer: &PeerId) -> RequestError {
    RequestError::NoSuchPeer { name: peer.name().to_owned(), node: peer.node().clone() }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::net::UdpSocket;

    use super::*;
    use crate::transport::Credentials;
    use crate::transport::issue::CertificateAuthority;

    #[tokio::test]
    async fn a_silent_peer_is_waited_for_only_if_the_cluster_has_named_it() {
        let ca = CertificateAuthority::create("test CA", 1).unwrap();
        let issued = ca.issue_client("ann", 1).unwrap();
        let pem = [&ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(|pem| pem.as_bytes());
        let client = Client::new(Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap()).unwrap();
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let peer = |name: &str| format!("{name}@{}", silent.local_addr().unwrap()).parse().unwrap();
        let timeout = Duration::from_millis(100);

        let mut admin = client.without_directory().admin(vec![peer("given")]);
        let error = admin.get_conf(timeout).await.unwrap_err();
        assert!(matches!(error, MembershipError::Call(_)), "{error:?}");

        admin.members = watch::channel(vec![peer("learned")]).1;
        let error = admin.get_conf(timeout).await.unwrap_err();
        assert!(matches!(error, MembershipError::Timeout { .. }), "{error:?}");
    }
}
