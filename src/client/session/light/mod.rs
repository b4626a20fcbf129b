//! Light sessions: they follow the leader, skip failed peers, and keep no state on the servers.
//!
//! Reads, and writes with a request ID, are retried until they succeed or time out. They fail over as soon as a node is
//! silent, since it might be frozen. Other writes are retried only if they were certainly not applied.

mod attempts;
mod error;
mod events;
mod forced;
pub(in crate::client) mod interface;
mod options;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

pub use error::SessionError;
pub use options::SessionOptions;

use crate::client::Client;
use crate::client::boxed::BoxFuture;
use crate::client::routing::peers::PeerSelector;
use crate::client::routing::retry::CallKind;
use crate::protocol::{MAX_DATA_BYTES, REQUEST_ID_MIN_KEPT_MS, Reply, Request};
#[cfg(doc)]
use crate::protocol::{MAX_REQUEST_ID_BYTES, REQUEST_ID_KEPT_MS};
use crate::types::{Index, PeerId};
use error::invalid;

/// How long a write with an automatic request ID is retried at most. Its last attempt must enter the log before the
/// cluster can have forgotten the first.
const MAX_AUTOMATIC_RETRY_TIME: Duration = Duration::from_millis(REQUEST_ID_MIN_KEPT_MS / 2);

/// Writes to and reads from one cluster. The servers keep no state for it. Many calls may run on it at the same time.
///
/// A read is retried until it succeeds or times out. A write whose outcome is unknown fails with
/// [`SessionError::Unknown`] and is not retried, because it could then be applied twice.
/// [`with_request_ids`](Self::with_request_ids), [`write_once`](Self::write_once) and a
/// [`Session`](crate::client::Session) can retry safely.
pub struct LightSession {
    client: Client,
    options: SessionOptions,
    peers: Mutex<PeerSelector>,
    /// Whether this is a node's session whose first peer runs in the same process.
    begins_with_own: bool,
    /// Whether only one peer was given.
    has_one_peer: bool,
    /// Whether each write gets a request ID.
    adds_request_ids: bool,
    forces_writes: bool,
}

/// An applied write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The write's log index. It grows with every write, so it can serve as a fencing token.
    pub index: Index,
    /// The backend's reply.
    pub reply: Bytes,
}

impl LightSession {
    /// Creates a light session with the cluster of these peers. One reachable peer is enough: the session learns the
    /// others, and follows the cluster when they change.
    #[must_use]
    pub fn new(client: Client, peers: Vec<PeerId>) -> Self {
        Self::with_options(client, peers, SessionOptions::default())
    }

    /// Creates a light session with the cluster of one peer, and asks that peer for the others.
    ///
    /// # Errors
    /// [`SessionError::Call`] if the peer's node does not answer, [`SessionError::Failed`] if it has no such peer.
    pub async fn connect(client: Client, peer: &PeerId) -> Result<Self, SessionError> {
        let (_, location) = client.admin(vec![peer.clone()]).locate().await?;
        let members = location.members.into_iter().collect();
        Ok(Self::new(client, members))
    }

    /// Like [`new`](Self::new), with other timeouts.
    #[must_use]
    pub fn with_options(client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        let first = client.first_choice();
        Self::beginning_with(first, client, peers, options)
    }

    fn beginning_with(first: usize, client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        let has_one_peer = peers.len() == 1;
        let hint = client.leader_hint(&peers);
        let peers = Mutex::new(PeerSelector::new(client.follow(peers, first), first, options).sharing(hint));
        Self {
            client,
            options,
            peers,
            begins_with_own: false,
            has_one_peer,
            adds_request_ids: false,
            forces_writes: false,
        }
    }

    /// Like [`with_options`](Self::with_options), but starts at the first peer, which is the node's own.
    #[cfg(feature = "server")]
    pub(crate) fn beginning_with_first(client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        Self { begins_with_own: true, ..Self::beginning_with(0, client, peers, options) }
    }

    /// Gives each write a new request ID, so that it runs exactly once, even through a failover. That holds for a
    /// [`Service`](crate::client::Service) on this session too.
    ///
    /// A cluster remembers about 6,000 IDs a second from one client, and refuses further writes. Use a
    /// [`Session`](crate::client::Session) for higher rates.
    #[must_use]
    pub fn with_request_ids(self) -> Self {
        Self { adds_request_ids: true, ..self }
    }

    /// Sets whether writes are accepted even if the leader's memory is full, so that they can delete data. That needs an
    /// admin certificate. If forced writes add data, nodes can end up unloading the backend.
    #[must_use]
    pub fn with_forced_writes(self, forces_writes: bool) -> Self {
        Self { forces_writes, ..self }
    }

    /// Applies a command: at most once, or exactly once [with request IDs](Self::with_request_ids).
    ///
    /// # Errors
    /// [`SessionError`]. Only after [`SessionError::Unknown`] may the command have been applied.
    pub async fn write(&self, data: impl Into<Bytes>) -> Result<Written, SessionError> {
        let data = data.into();
        if self.adds_request_ids {
            return self.write_with_new_id(data).await;
        }
        check_size(&data)?;
        if self.forces_writes {
            return written(self.force_write(None, &data).await?);
        }
        let request = |peer: &PeerId, timeout_ms| Request::Write {
            peer: self.client.name_of(peer),
            data: data.clone(),
            timeout_ms,
        };
        written(self.run(request, CallKind::Write).await?)
    }

    /// Applies a command exactly once. `id` identifies this command, for example by a random UUID, and has at most
    /// [`MAX_REQUEST_ID_BYTES`] bytes. A retry with the same command and `id` gets the first reply, even after the
    /// client has crashed. The cluster remembers both for ten minutes by default ([`REQUEST_ID_KEPT_MS`]), and for at
    /// least two ([`REQUEST_ID_MIN_KEPT_MS`]) under thousands of such commands a second.
    ///
    /// # Errors
    /// [`SessionError`]. After [`SessionError::Unknown`], which means that no answer came in time, call it again.
    pub async fn write_once(&self, id: &str, data: impl Into<Bytes>) -> Result<Written, SessionError> {
        let data = data.into();
        check_size(&data)?;
        if self.forces_writes {
            return written(self.force_write(Some(id), &data).await?);
        }
        let request = |peer: &PeerId, timeout_ms| Request::WriteOnce {
            peer: self.client.name_of(peer),
            id: id.to_owned(),
            data: data.clone(),
            timeout_ms,
        };
        written(self.run(request, CallKind::WriteOnce).await?)
    }

    /// Applies a command exactly once, under a random request ID.
    #[inline(never)]
    pub(in crate::client) fn write_with_new_id(&self, data: Bytes) -> BoxFuture<'_, Result<Written, SessionError>> {
        Box::pin(async move {
            let mut id = [0; 16];
            getrandom::fill(&mut id).expect("TLS has already needed the system's randomness");
            let id = data_encoding::BASE64URL_NOPAD.encode(&id);

            let written = tokio::time::timeout(MAX_AUTOMATIC_RETRY_TIME, self.write_once(&id, data)).await;
            written.unwrap_or_else(|_| {
                let seconds = MAX_AUTOMATIC_RETRY_TIME.as_secs();
                Err(SessionError::Unknown(format!("there was no answer within {seconds} s")))
            })
        })
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`SessionError`].
    pub async fn query(&self, request: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        let data = request.into();
        check_size(&data)?;
        let request = |peer: &PeerId, timeout_ms| Request::Query {
            peer: self.client.name_of(peer),
            request: data.clone(),
            timeout_ms,
        };
        match self.run(request, CallKind::Query).await? {
            Reply::Answered { reply } => reply.map_err(SessionError::Refused),
            _ => Err(invalid("the answer does not belong to the query; this is a bug in zraft".to_owned())),
        }
    }

    pub(in crate::client) fn client(&self) -> &Client {
        &self.client
    }

    pub(in crate::client) fn options(&self) -> SessionOptions {
        self.options
    }

    /// Returns another selector for the same cluster, which prefers no leader.
    pub(in crate::client) fn selector(&self) -> PeerSelector {
        let first = if self.begins_with_own { 0 } else { self.client.first_choice() };
        PeerSelector::new(self.peers().members(), first, self.options)
    }

    /// Returns the leader, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<PeerId> {
        self.peers().leader().cloned()
    }

    fn peers(&self) -> MutexGuard<'_, PeerSelector> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn written(reply: Reply) -> Result<Written, SessionError> {
    match reply {
        Reply::Written { index, reply } => reply.map(|reply| Written { index, reply }).map_err(SessionError::Refused),
        _ => Err(SessionError::Unknown("the answer does not belong to the request".to_owned())),
    }
}

/// Rejects oversized data before it is sent. A frame that is too large would close the connection, and leave the
/// outcome of the command unknown.
fn check_size(data: &Bytes) -> Result<(), SessionError> {
    if data.len() > MAX_DATA_BYTES {
        return Err(invalid(format!("{} bytes are more than the {MAX_DATA_BYTES} of a command or query", data.len())));
    }
    Ok(())
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::net::UdpSocket;

    use tokio::time::Instant;

    use super::*;
    use crate::protocol::RequestError;
    use crate::transport::Credentials;
    use crate::transport::issue::CertificateAuthority;

    #[tokio::test]
    async fn a_call_is_retried_until_it_times_out_and_an_oversized_one_is_not_sent() {
        let ca = CertificateAuthority::create("test CA", 1).unwrap();
        let issued = ca.issue_client("ann", 1).unwrap();
        let pem = [&ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(|pem| pem.as_bytes());
        let client = Client::new(Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap()).unwrap();
        // This socket never answers, like a node that is down.
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let peer = format!("kv@{}", silent.local_addr().unwrap()).parse().unwrap();
        let (request_timeout, attempt_timeout) = (Duration::from_millis(400), Duration::from_millis(50));
        let options = SessionOptions { request_timeout, attempt_timeout, ..SessionOptions::default() };
        let session = LightSession::with_options(client, vec![peer], options);
        let began = Instant::now();
        let failed = session.query("").await;
        assert!(matches!(failed, Err(SessionError::AllFailed(_))), "{failed:?}");
        assert!(began.elapsed() >= Duration::from_millis(300), "it gave up after {:?}", began.elapsed());
        let refused = session.write(vec![0; MAX_DATA_BYTES + 1]).await;
        assert!(matches!(refused, Err(SessionError::Failed(RequestError::Invalid { .. }))), "{refused:?}");
    }
}
