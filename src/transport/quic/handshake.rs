//! The accepting side: performs handshakes and decides which connections to accept. The number and duration of
//! handshakes are bounded, and a failed one does not affect the others.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::connection::{Connection, Incoming, canonical};
use super::keyring::{Keyring, Keys};
use super::limits::{ConnectionLimiter, ConnectionPermit, LimitReached, Limits, Slot};
use super::runtimes::{Mover, Runtimes};
use super::tuning;
use crate::transport::error::{ConnectionLost, TransportError, alert_of};
use crate::transport::pki::identity::Role;
use crate::transport::pki::verify::{CertificateCell, ClientVerifier};
use crate::transport::{CloseCode, Protocol};
use crate::util::log_rate_limit::LogRateLimit;

/// The byte that a server sends on its first stream when it has accepted the client.
pub(in crate::transport) const WELCOME: u8 = 1;

/// What an endpoint serves, and how.
pub(super) struct Serving {
    pub(super) protocols: &'static [Protocol],
    pub(super) runtimes: Runtimes,
    /// The number of bidirectional streams that a client may open at first.
    pub(super) client_streams: u32,
}

impl Serving {
    /// Serves these protocols on the current runtime.
    pub(super) fn here(protocols: &'static [Protocol]) -> Self {
        Self { protocols, runtimes: Runtimes::current(), client_streams: tuning::MAX_BIDI_STREAMS }
    }

    fn bidi_streams(&self, protocol: Protocol, identity: &Role) -> u32 {
        match protocol {
            Protocol::Client if identity.is_node() => tuning::MAX_BIDI_STREAMS_OF_NODE,
            Protocol::Client => self.client_streams,
            _ => tuning::MAX_BIDI_STREAMS,
        }
    }
}

/// Accepts or refuses connections, and counts refusals.
pub(super) struct Acceptor {
    keyring: Arc<Keyring>,
    limiter: Arc<ConnectionLimiter>,
    handshakes: Arc<Semaphore>,
    timeout: Duration,
    serving: Serving,
    refused: AtomicU64,
    /// Limits the log lines about refusals, by address and identity.
    logged: Mutex<LogRateLimit<(IpAddr, String)>>,
    epoch: Instant,
}

/// Why a connection was refused.
struct Rejection {
    /// The identity that the other side claims. It is not proven if the certificate was refused.
    identity: Option<Role>,
    reason: String,
}

/// Why a handshake did not lead to a connection.
enum Failure {
    Refused(Rejection),
    /// The other side closed the connection without reporting an error. Nodes and clients do that when a response is
    /// late, so this is common after a pause or a partition.
    Abandoned(String),
}

impl Acceptor {
    pub(super) fn new(keyring: Arc<Keyring>, limits: Limits, serving: Serving) -> Result<Self, TransportError> {
        let keys = keyring.keys();
        let credentials = &keys.credentials;
        if !credentials.identity().is_some_and(Role::is_node) {
            let found = credentials.identity().map_or_else(|| "no certificate".to_owned(), Role::to_string);
            return Err(TransportError::NotANode { found });
        }
        let handshakes = Arc::new(Semaphore::new(tuning::MAX_HANDSHAKES));
        let limiter = ConnectionLimiter::new(limits);
        let (timeout, refused) = (limits.handshake, AtomicU64::new(0));
        let (logged, epoch) = (Mutex::default(), Instant::now());
        Ok(Self { keyring, limiter, handshakes, timeout, serving, refused, logged, epoch })
    }

    /// The endpoint's default configuration. Each connection then gets its own.
    pub(super) fn default_config(&self) -> Result<quinn::ServerConfig, TransportError> {
        config(&self.keyring.keys(), CertificateCell::default())
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Performs the handshakes of all incoming connections until the endpoint is closed.
    pub(super) async fn serve(self: Arc<Self>, quic: quinn::Endpoint, accepted: mpsc::Sender<Incoming>) {
        while let Some(incoming) = quic.accept().await {
            let scarce = self.handshakes.available_permits() < tuning::VALIDATE_ADDRESS_BELOW;
            if scarce && !incoming.remote_address_validated() && incoming.may_retry() {
                incoming.retry().unwrap_or_else(|error| tracing::debug!(%error, "cannot ask for a retry"));
                continue;
            }
            let Ok(permit) = Arc::clone(&self.handshakes).acquire_owned().await else { return };
            let (acceptor, accepted) = (Arc::clone(&self), accepted.clone());
            tokio::spawn(async move {
                let mut permit = Some(permit);
                if let Some(incoming) = acceptor.handle_incoming(incoming, &mut permit).await {
                    // An error means that the endpoint was dropped: the connection is then closed by its drop.
                    drop(accepted.send(incoming).await);
                }
                drop(permit);
            });
        }
    }

    async fn handle_incoming(
        &self,
        incoming: quinn::Incoming,
        handshake_permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Option<Incoming> {
        let remote = canonical(incoming.remote_address());
        let seen = CertificateCell::default();
        let handshake = self.perform_handshake(incoming, remote, &seen, handshake_permit);
        let refused = match tokio::time::timeout(self.timeout, handshake).await {
            Ok(Ok(incoming)) => return Some(incoming),
            Ok(Err(Failure::Refused(refused))) => refused,
            Ok(Err(Failure::Abandoned(reason))) => {
                tracing::debug!(%remote, %reason, "the other side gave up a handshake");
                return None;
            }
            Err(_) => {
                Rejection { identity: proven_role(&seen), reason: "it did not finish the handshake in time".to_owned() }
            }
        };
        self.refused.fetch_add(1, Ordering::Relaxed);
        let identity = refused.identity.map_or_else(|| "unknown".to_owned(), |role| role.to_string());
        if let Some(unlogged) = self.may_log(remote.ip(), &identity) {
            tracing::warn!(%remote, %identity, reason = %refused.reason, unlogged, "refused a connection");
        }
        None
    }

    /// Whether a refusal may be logged. Returns the number of refusals that were not logged since the last one.
    fn may_log(&self, remote: IpAddr, identity: &str) -> Option<u64> {
        let now_ms = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        logged.admit((remote, identity.to_owned()), now_ms)
    }

    async fn perform_handshake(
        &self,
        incoming: quinn::Incoming,
        remote: SocketAddr,
        seen: &CertificateCell,
        handshake_permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Result<Incoming, Failure> {
        let broken = |error: String| Failure::Refused(Rejection { identity: None, reason: error });
        let keys = self.keyring.keys();
        let mut config = config(&keys, Arc::clone(seen)).map_err(|error| broken(error.to_string()))?;
        config.transport_config(Arc::new(tuning::accepting(remote)));
        let (mover, connecting) = Mover::of(|| incoming.accept_with(Arc::new(config)));
        let connecting = connecting.map_err(|error| explain_first_packet(error, seen))?;
        let quic = Arc::new(connecting.await.map_err(|error| explain(error, seen))?);
        let Some(identity) = proven_role(seen) else {
            return Err(broken("the handshake ended without a certificate".to_owned()));
        };
        let Some(protocol) = protocol_of(&quic) else {
            return Err(broken("the handshake ended without a protocol".to_owned()));
        };
        let refuse = |code: CloseCode, reason: String| {
            quic.close(code.var_int(), reason.as_bytes());
            Failure::Refused(Rejection { identity: Some(identity.clone()), reason })
        };
        if !protocol.is_open_to(&identity) {
            return Err(refuse(
                CloseCode::NOT_ALLOWED,
                format!("only nodes may use {protocol}, and this is {identity}"),
            ));
        }
        if !self.serving.protocols.contains(&protocol) {
            return Err(refuse(CloseCode::NOT_ALLOWED, format!("{protocol} is not spoken on this port")));
        }
        let slot = Slot { role: identity.clone(), protocol, quic: Arc::downgrade(&quic) };
        let admitted = self.admit(&slot, handshake_permit).await;
        let permit = admitted.map_err(|limit| refuse(CloseCode::LIMIT, limit.to_string()))?;
        quic.set_receive_window(tuning::window(protocol).into());
        quic.set_max_concurrent_bi_streams(self.serving.bidi_streams(protocol, &identity).into());
        mover.move_to(self.serving.runtimes.of(protocol));
        welcome(&quic).await.map_err(Failure::Abandoned)?;
        self.keyring.watch(&quic, &identity, &keys);
        let connection = Connection::new(quic, identity.clone(), protocol, Some(permit));
        Ok(Incoming { identity, remote, protocol, connection })
    }

    async fn admit(
        &self,
        slot: &Slot,
        handshake_permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Result<ConnectionPermit, LimitReached> {
        if let Ok(permit) = self.limiter.admit(slot) {
            return Ok(permit);
        }
        // The limiter bounds the waiting connections, which must not delay the handshakes of others.
        drop(handshake_permit.take());
        self.limiter.swept(&slot.role).await;
        self.limiter.admit(slot)
    }
}

/// The configuration of one handshake.
fn config(keys: &Keys, seen: CertificateCell) -> Result<quinn::ServerConfig, TransportError> {
    let general = |reason: &str| rustls::Error::General(reason.to_owned());
    let tls = keys
        .credentials
        .server_config(ClientVerifier::new(Arc::clone(keys.credentials.trust()), seen))
        .unwrap_or_else(|| Err(general("a server needs a certificate")))?;
    let crypto = QuicServerConfig::try_from(tls).map_err(|error| general(&error.to_string()))?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    tuning::bound_server(&mut config);
    Ok(config)
}

/// The identity of the other side, if its certificate was accepted.
fn proven_role(seen: &CertificateCell) -> Option<Role> {
    let presented = seen.get().filter(|presented| presented.refusal.is_none())?;
    presented.identity.clone().ok()
}

/// The protocol that both sides have agreed on.
pub(super) fn protocol_of(quic: &quinn::Connection) -> Option<Protocol> {
    let data = quic.handshake_data()?.downcast::<HandshakeData>().ok()?;
    Protocol::from_alpn(data.protocol.as_deref()?)
}

/// Tells the client that it was accepted. In TLS 1.3 the client's handshake ends before the server has checked the
/// client's certificate, so the client learns the result only from this byte.
async fn welcome(quic: &quinn::Connection) -> Result<(), String> {
    let mut stream = quic.open_uni().await.map_err(|error| ConnectionLost::from(error).to_string())?;
    stream.write_all(&[WELCOME]).await.map_err(|error| error.to_string())?;
    stream.finish().map_err(|error| error.to_string())
}

/// A late packet of a connection that this node has forgotten looks like the first of a new one, but cannot be
/// decrypted. A busy node sends many of those, and nothing was refused.
fn explain_first_packet(error: quinn::ConnectionError, seen: &CertificateCell) -> Failure {
    match &error {
        quinn::ConnectionError::TransportError(cause)
            if cause.code == quinn::TransportErrorCode::PROTOCOL_VIOLATION =>
        {
            Failure::Abandoned(error.to_string())
        }
        quinn::ConnectionError::TimedOut => Failure::Abandoned(error.to_string()),
        _ => explain(error, seen),
    }
}

fn explain(error: quinn::ConnectionError, seen: &CertificateCell) -> Failure {
    const CERTIFICATE_REQUIRED: u8 = 116;
    const NO_APPLICATION_PROTOCOL: u8 = 120;
    if let Some(presented) = seen.get()
        && let Some(refusal) = &presented.refusal
    {
        return Failure::Refused(Rejection { identity: presented.identity.clone().ok(), reason: refusal.to_string() });
    }
    let reason = match &error {
        quinn::ConnectionError::ApplicationClosed(_) | quinn::ConnectionError::Reset => {
            return Failure::Abandoned(ConnectionLost::from(error).to_string());
        }
        // This is how an application's close is sent before the handshake is complete (RFC 9000, section 10.2.3).
        quinn::ConnectionError::ConnectionClosed(close)
            if close.error_code == quinn::TransportErrorCode::APPLICATION_ERROR =>
        {
            return Failure::Abandoned(ConnectionLost::from(error).to_string());
        }
        quinn::ConnectionError::TransportError(error) => match alert_of(error.code) {
            Some(CERTIFICATE_REQUIRED) => "it presented no certificate".to_owned(),
            Some(NO_APPLICATION_PROTOCOL) => "it speaks no protocol version that this node knows".to_owned(),
            _ => error.to_string(),
        },
        _ => match ConnectionLost::from(error) {
            lost @ ConnectionLost::Alert { .. } => format!("it did not accept this node's certificate: {lost}"),
            lost => lost.to_string(),
        },
    };
    Failure::Refused(Rejection { identity: proven_role(seen), reason })
}
