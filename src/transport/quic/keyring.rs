//! The credentials of an endpoint, which can be renewed while it serves, and the connections that they accepted.

use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::transport::CloseCode;
use crate::transport::error::TransportError;
use crate::transport::pki::tls::Credentials;

/// Credentials, shared by the handshakes that began with them.
pub(super) struct Keys {
    pub(super) credentials: Credentials,
}

impl Keys {
    fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self { credentials })
    }

    /// Whether the other side of a connection is trusted by these credentials.
    fn trust(&self, quic: &quinn::Connection) -> Result<(), rustls::Error> {
        let chain = quic.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
        self.verify(&chain.unwrap_or_default())
    }

    /// Whether these credentials trust a chain of certificates.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let no_chain = || rustls::Error::General("it presented no certificate".to_owned());
        let (own, intermediates) = chain.split_first().ok_or_else(no_chain)?;
        let verified = self.credentials.trust().verify_client(own, intermediates, UnixTime::now());
        verified.map_err(|untrusted| untrusted.error)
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
    connections: Vec<Weak<quinn::Connection>>,
    /// Closed connections are removed when the list reaches this length.
    sweep_at: usize,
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
    pub(super) fn watch(&self, quic: &Arc<quinn::Connection>, accepted_with: &Arc<Keys>) {
        let mut watched = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if watched.connections.len() >= watched.sweep_at {
            watched.connections.retain(|connection| connection.strong_count() > 0);
            watched.sweep_at = (2 * watched.connections.len()).max(Self::MIN_SWEEP);
        }
        watched.connections.push(Arc::downgrade(quic));
        drop(watched);
        let now = self.keys();
        if !Arc::ptr_eq(&now, accepted_with) {
            close_unless_trusted(&now, quic);
        }
    }

    /// Replaces the credentials. The identity must stay the same. Closes the connections whose other side is no longer
    /// trusted, and returns their number.
    pub(super) fn renew(&self, credentials: Credentials) -> Result<usize, TransportError> {
        let before = self.keys();
        if credentials.identity() != before.credentials.identity() {
            let name = |credentials: &Credentials| {
                credentials.identity().map_or_else(|| "no certificate".to_owned(), ToString::to_string)
            };
            return Err(TransportError::OtherIdentity { own: name(&before.credentials), found: name(&credentials) });
        }
        let keys = Keys::new(credentials);
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&keys);
        let watched = self.connections.lock().unwrap_or_else(PoisonError::into_inner).connections.clone();
        let alive = watched.iter().filter_map(Weak::upgrade).filter(|quic| quic.close_reason().is_none());
        Ok(alive.filter(|quic| close_unless_trusted(&keys, quic)).count())
    }
}

/// Closes a connection if the other side is not trusted. Returns whether it did.
fn close_unless_trusted(keys: &Keys, quic: &quinn::Connection) -> bool {
    let trust = keys.trust(quic);
    if let Err(error) = &trust {
        tracing::warn!(remote = %quic.remote_address(), %error, "closed a connection that is not trusted any more");
        quic.close(CloseCode::NOT_TRUSTED.var_int(), b"the certificate is not trusted any more");
    }
    trust.is_err()
}
