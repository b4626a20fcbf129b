//! Finds the peer that gets an administrative request.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::connection::calls::node_timeout_ms;
use crate::client::connection::drain::MIN_SILENCE_TIMEOUT;
use crate::client::routing::attempts::{Reasons, is_too_late, reason_of};
use crate::client::routing::members::Members;
use crate::client::routing::peers::PeerSelector;
use crate::client::{CallError, Client, SessionError, SessionOptions};
use crate::protocol::extension::{Wire, WireRequest};
use crate::protocol::location::{Location, Presence};
use crate::protocol::{ChangeRefusal, MAX_PEERS, Reply, Request, RequestError};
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
    /// The cluster refused the request, and would refuse it again. Nothing was changed, except possibly after
    /// [`RequestError::Unknown`].
    #[error(transparent)]
    Failed(RequestError),
    /// No known peer could be reached. Nothing was changed.
    #[error(transparent)]
    Call(CallError),
}

impl MembershipError {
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
    /// Returns a running peer, and its view. Prefers those that are in contact with a leader, in the given order.
    pub(crate) async fn locate(&self) -> Result<(PeerId, Location), SessionError> {
        self.locate_preferring(Location::is_current).await
    }

    /// Returns the first running peer whose view is preferred, or else any running peer.
    pub(in crate::client) async fn locate_preferring(
        &self,
        is_preferred: impl Fn(&Location) -> bool,
    ) -> Result<(PeerId, Location), SessionError> {
        let mut candidates = self.members.borrow().clone();
        let mut asked = Vec::new();
        let mut cluster = None;
        let mut fallback = None;
        let mut unreachable = None;
        while let Some((first, others)) = candidates.split_first().filter(|_| asked.len() < MAX_ASKED) {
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

    /// Sends a request to one peer after another, until a leader answers or the time is up.
    pub(in crate::client) async fn ask_leader<R: Into<WireRequest>>(
        &self,
        request: impl Fn(&PeerId, u64) -> R,
        timeout: Duration,
        is_change: bool,
    ) -> Result<(PeerId, Reply), MembershipError> {
        let kind = if is_change { Kind::Change } else { Kind::Read };
        self.ask_leader_with(request, &Bytes::new(), timeout, kind).await
    }

    /// Like [`ask_leader`](Self::ask_leader), with a body after the request.
    pub(in crate::client) async fn ask_leader_with<R: Into<WireRequest>>(
        &self,
        request: impl Fn(&PeerId, u64) -> R,
        body: &Bytes,
        timeout: Duration,
        kind: Kind,
    ) -> Result<(PeerId, Reply), MembershipError> {
        let options = SessionOptions::default();
        let members = if kind == Kind::Deletion { watch::channel(self.given.clone()).1 } else { self.members.clone() };
        let mut call = LeaderCall {
            client: &self.client,
            given: &self.given,
            peers: PeerSelector::new(members, 0, options),
            deadline: Instant::now() + timeout,
            timeout,
            reasons: Reasons::default(),
            failed: Vec::new(),
            reached: BTreeSet::new(),
        };
        let leader = self.leader.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(leader) = leader.filter(|leader| call.peers.members().borrow().contains(leader)) {
            call.peers.succeeded(&leader, true);
        }

        loop {
            if let Some((leader, reply)) =
                call.attempt(|peer, timeout_ms| request(peer, timeout_ms).into(), body, kind).await?
            {
                *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = Some(leader.clone());
                return Ok((leader, reply));
            }
            if call.peers.all_failed(&call.failed) {
                // A peer that cannot be reached might exist, even if the others do not.
                let unreachable = call.failed.iter().position(|(_, error)| matches!(error, MembershipError::Call(_)));
                return Err(call.failed.swap_remove(unreachable.unwrap_or(0)).1);
            }
            tokio::time::sleep(options.retry_pause.min(call.time_left())).await;
            if is_too_late(call.deadline, timeout) {
                return Err(MembershipError::Timeout { after: timeout, last: call.reasons.to_string() });
            }
        }
    }
}

pub(in crate::client) fn no_such_peer(peer: &PeerId) -> RequestError {
    RequestError::NoSuchPeer { name: peer.name().to_owned(), node: peer.node().clone() }
}

/// Determines where a request may go, and whether it can be retried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Kind {
    Read,
    Change,
    /// A change that goes only to the given peers and their leader. A caller who names a former member means that one.
    Deletion,
}

/// The attempts to reach the leader with one request.
struct LeaderCall<'a> {
    client: &'a Client,
    given: &'a [PeerId],
    peers: PeerSelector,
    deadline: Instant,
    timeout: Duration,
    reasons: Reasons,
    /// The peers that are not worth waiting for.
    failed: Vec<(PeerId, MembershipError)>,
    /// The peers that were reached, and might serve the request later.
    reached: BTreeSet<PeerId>,
}

impl LeaderCall<'_> {
    /// Returns the leader and its reply, a final error, or `None` if another attempt might succeed.
    async fn attempt(
        &mut self,
        request: impl Fn(&PeerId, u64) -> WireRequest,
        body: &Bytes,
        kind: Kind,
    ) -> Result<Option<(PeerId, Reply)>, MembershipError> {
        let chosen = self.peers.choose_unless_lost(self.client.losses(), |node| self.client.take_lost(node));
        let mut peer = chosen.ok_or_else(|| MembershipError::of_search(SessionError::NoPeers))?;
        let began = Instant::now();

        // A change that gets no answer cannot be retried, so it goes only to a node that has just answered.
        let harmless = |peer: &PeerId, timeout_ms| match kind {
            Kind::Read => request(peer, timeout_ms),
            Kind::Change | Kind::Deletion => Request::Members { peer: peer.name().to_owned() }.into(),
        };
        let mut answer = self.read(&mut peer, harmless).await;
        if matches!((kind, &answer), (Kind::Change, Ok(Reply::Members(_))) | (Kind::Deletion, Ok(_))) {
            let limit = self.time_left();
            answer =
                match self.client.call_wire(peer.node(), &request(&peer, node_timeout_ms(limit)), body, limit).await {
                    Err(error) if error.may_have_arrived() => return Err(MembershipError::Unknown(error)),
                    answer => answer,
                };
        }

        self.failed.retain(|(failed, _)| *failed != peer);
        match answer {
            Ok(Reply::Failed(error)) => self.refused(peer, error)?,
            Ok(reply) => return Ok(Some((peer, reply))),
            Err(error) => self.unanswered(peer, began, error),
        }
        Ok(None)
    }

    /// Sends a request that can be retried. A peer that is slow to connect is replaced.
    async fn read(
        &mut self,
        peer: &mut PeerId,
        request: impl Fn(&PeerId, u64) -> WireRequest,
    ) -> Result<Reply, CallError> {
        let limit = self.time_left().min(SessionOptions::default().attempt_timeout);
        if let Some(other) = self.client.connect_or_detour(peer, self.peers.alternatives(peer), limit).await? {
            self.reasons.note_detour(&std::mem::replace(peer, other));
        }
        let connection = self.client.node_connection(peer.node(), limit).await?;
        self.reached.insert(peer.clone());

        let request = request(peer, node_timeout_ms(limit));
        let call = async {
            match &request {
                Wire::Public(request) => self.client.call(peer.node(), request, limit).await,
                Wire::Extension(_) => self.client.call_wire(peer.node(), &request, &Bytes::new(), limit).await,
            }
        };
        connection.while_available(MIN_SILENCE_TIMEOUT, call).await
    }

    /// Fails if other attempts would be refused too.
    fn refused(&mut self, peer: PeerId, error: RequestError) -> Result<(), MembershipError> {
        self.reasons.note(&peer, reason_of(&error), false);
        let has_time = !is_too_late(self.deadline, self.timeout);
        match error {
            RequestError::NotLeader { leader: Some(leader) } => {
                self.client.dial(leader.node());
                self.peers.follow_leader_hint(leader, |node| self.client.is_connected(node));
            }
            RequestError::NotLeader { leader: None } => self.peers.lost_leader(),
            RequestError::NotChanged(ChangeRefusal::NotStable) | RequestError::NotApplied if has_time => {}
            RequestError::NotChanged(refusal) => return Err(MembershipError::NotChanged(refusal)),
            RequestError::Stopping | RequestError::NoSuchPeer { .. } | RequestError::PeerStopped { .. } => {
                self.peers.failed(&peer);
                self.reached.remove(&peer);
                self.failed.push((peer, MembershipError::Failed(error)));
            }
            error => return Err(MembershipError::Failed(error)),
        }
        Ok(())
    }

    fn unanswered(&mut self, peer: PeerId, began: Instant, error: CallError) {
        self.peers.attempt_failed((&peer, began), error.is_loss());
        self.reasons.note(&peer, error.to_string(), error.is_timeout() && is_too_late(self.deadline, self.timeout));
        // A node that was connected a moment ago might only have paused or restarted.
        let may_recover = !self.reached.is_empty() && (error.is_timeout() || matches!(error, CallError::Lost { .. }));
        // A given address might be wrong. A peer that the cluster has named is more likely to be busy.
        let may_be_busy = error.is_timeout() && !self.given.contains(&peer);
        if !may_recover && !may_be_busy {
            self.failed.push((peer, MembershipError::Call(error)));
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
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
