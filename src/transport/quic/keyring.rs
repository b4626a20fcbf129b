//! The credentials of an endpoint, which can be renewed while it serves, and the connections that they accepted.
//!
//! A node closes a connection when the other side's certificate ends. But links between nodes last longer than their
//! certificates, and closing one fails the requests that it forwards. Such a connection therefore continues if its
//! node presents a newer certificate in another handshake. A revocation of either certificate closes it.

#[cfg(feature = "server")]
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::transport::CloseCode;
use crate::transport::error::TransportError;
use crate::transport::pki::expiry::{chain_end_s, unix_s};
use crate::transport::pki::identity::Role;
use crate::transport::pki::tls::Credentials;
use crate::types::NodeAddr;

/// How many checks a node's expired certificate survives, while the node is dialed to see its new one.
#[cfg(feature = "server")]
pub(in crate::transport) const MAX_OVERDUE_CHECKS: u32 = 30;

/// Credentials, shared by the handshakes that began with them.
pub(super) struct Keys {
    pub(super) credentials: Credentials,
}

impl Keys {
    fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self { credentials })
    }

    /// Whether these credentials trust a chain of certificates at this time.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], at_s: u64) -> Result<(), rustls::Error> {
        let no_chain = || rustls::Error::General("it presented no certificate".to_owned());
        let (own, intermediates) = chain.split_first().ok_or_else(no_chain)?;
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
        self.credentials.trust().verify_client(own, intermediates, at).map_err(|untrusted| untrusted.error)
    }
}

/// The current credentials, and the connections to check when they change.
pub(super) struct Keyring {
    keys: RwLock<Arc<Keys>>,
    connections: Mutex<WatchedConnections>,
}

/// The connections to check after a renewal. Some might already be closed.
#[derive(Default)]
struct WatchedConnections {
    connections: Vec<Watched>,
    /// Closed connections are removed when the list reaches this length.
    sweep_at: usize,
}

#[derive(Clone)]
struct Watched {
    quic: Weak<quinn::Connection>,
    /// Set if the other side is a node.
    node: Option<NodeAddr>,
    presented: Chain,
    /// What that node has presented in another handshake, after `presented` had expired.
    renewed: Option<Chain>,
    /// How many checks have found the latest chain expired.
    overdue_checks: u32,
    #[cfg(feature = "server")]
    _presence: Option<crate::transport::Presence>,
}

#[derive(Clone)]
struct Chain {
    certificates: Arc<[CertificateDer<'static>]>,
    end_s: u64,
}

impl Keyring {
    const MIN_SWEEP: usize = 64;

    pub(super) fn new(credentials: Credentials) -> Self {
        Self { keys: RwLock::new(Keys::new(credentials)), connections: Mutex::default() }
    }

    pub(super) fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.keys.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a connection, to check it again when the credentials are renewed. If they were renewed during its
    /// handshake it is checked now.
    pub(super) fn watch(&self, quic: &Arc<quinn::Connection>, identity: &Role, accepted_with: &Arc<Keys>) {
        let new = Watched::new(quic, identity, accepted_with);
        let mut watched = self.watched();
        if watched.connections.len() >= watched.sweep_at {
            watched.connections.retain(|connection| connection.quic.strong_count() > 0);
            watched.sweep_at = (2 * watched.connections.len()).max(Self::MIN_SWEEP);
        }
        if new.node.is_some() {
            watched.connections.iter_mut().for_each(|connection| connection.extend_by(&new));
        }
        watched.connections.push(new.clone());
        drop(watched);

        let now = self.keys();
        if !Arc::ptr_eq(&now, accepted_with) {
            new.close_unless_trusted(&now);
        }
    }

    /// Replaces the credentials for future handshakes. The identity must stay the same.
    pub(super) fn replace(&self, credentials: Credentials) -> Result<(), TransportError> {
        let before = self.keys();
        if credentials.identity() != before.credentials.identity() {
            let name = |credentials: &Credentials| {
                credentials.identity().map_or_else(|| "no certificate".to_owned(), ToString::to_string)
            };
            return Err(TransportError::OtherIdentity { own: name(&before.credentials), found: name(&credentials) });
        }
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = Keys::new(credentials);
        Ok(())
    }

    /// Closes the connections whose other side is no longer trusted, and returns their number.
    pub(super) fn close_untrusted(&self) -> usize {
        let (keys, watched) = (self.keys(), self.watched().connections.clone());
        watched.iter().map(|connection| usize::from(connection.close_unless_trusted(&keys))).sum()
    }

    /// Closes the connections whose certificates have ended. Returns the nodes that must present a new one soon.
    #[cfg(feature = "server")]
    pub(super) fn close_expired(&self, now: SystemTime) -> BTreeSet<NodeAddr> {
        let (keys, mut overdue) = (self.keys(), BTreeSet::new());
        let mut watched = self.watched();
        watched.connections.retain(|connection| connection.quic.strong_count() > 0);
        for connection in &mut watched.connections {
            if !keys.credentials.has_outlived(connection.end_s(), now) {
                connection.overdue_checks = 0;
                continue;
            }
            let Some(quic) = connection.open() else { continue };

            connection.overdue_checks += 1;
            if let Some(node) = connection.node.as_ref().filter(|_| connection.overdue_checks <= MAX_OVERDUE_CHECKS) {
                overdue.insert(node.clone());
            } else {
                tracing::warn!(remote = %quic.remote_address(), "closed a connection whose certificate has expired");
                quic.close(CloseCode::NOT_TRUSTED.var_int(), b"the certificate has expired");
            }
        }
        overdue
    }

    /// The nodes at the other end of open connections.
    #[cfg(feature = "server")]
    pub(super) fn nodes(&self) -> BTreeSet<NodeAddr> {
        let node_of = |connection: &Watched| connection.node.clone().filter(|_| connection.open().is_some());
        self.watched().connections.iter().filter_map(node_of).collect()
    }

    fn watched(&self) -> MutexGuard<'_, WatchedConnections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watched {
    #[cfg_attr(not(feature = "server"), expect(unused_variables, reason = "only nodes record their clients"))]
    fn new(quic: &Arc<quinn::Connection>, identity: &Role, keys: &Keys) -> Self {
        let now = SystemTime::now();
        let chain = quic.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
        let certificates: Arc<[CertificateDer<'static>]> = chain.map_or_else(Vec::new, |chain| *chain).into();
        let node = match identity {
            Role::Node(node) => Some(node.clone()),
            Role::Admin(_) | Role::Client(_) => None,
        };
        Self {
            quic: Arc::downgrade(quic),
            node,
            #[cfg(feature = "server")]
            _presence: keys.credentials.client_connected(identity, &certificates, now),
            presented: Chain { end_s: chain_end_s(&certificates, now), certificates },
            renewed: None,
            overdue_checks: 0,
        }
    }

    fn open(&self) -> Option<Arc<quinn::Connection>> {
        self.quic.upgrade().filter(|quic| quic.close_reason().is_none())
    }

    fn end_s(&self) -> u64 {
        self.renewed.as_ref().unwrap_or(&self.presented).end_s
    }

    /// Lets an overdue connection continue if a new one shows that its node has a later certificate. Both must come
    /// from one host, or whoever has stolen the old certificate would stay connected too.
    fn extend_by(&mut self, new: &Self) {
        let host = |watched: &Self| watched.open().map(|quic| quic.remote_address().ip().to_canonical());
        if self.overdue_checks > 0 && self.node == new.node && new.end_s() > self.end_s() && host(self) == host(new) {
            self.renewed = Some(new.presented.clone());
            self.overdue_checks = 0;
        }
    }

    /// Closes the connection if the other side is not trusted, for any reason but an expiry. Returns whether it did.
    fn close_unless_trusted(&self, keys: &Keys) -> bool {
        let Some(quic) = self.open() else { return false };
        let now_s = unix_s(SystemTime::now());
        let mut chains = std::iter::once(&self.presented).chain(&self.renewed);
        let trust = chains.try_for_each(|chain| keys.verify(&chain.certificates, now_s.min(chain.end_s)));
        if let Err(error) = &trust {
            tracing::warn!(remote = %quic.remote_address(), %error, "closed a connection that is not trusted any more");
            quic.close(CloseCode::NOT_TRUSTED.var_int(), b"the certificate is not trusted any more");
        }
        trust.is_err()
    }
}
