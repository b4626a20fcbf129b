//! The dialing side: resolves the node's addresses, tries them staggered, and waits until the node has accepted the
//! connection.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use quinn::crypto::rustls::QuicClientConfig;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::connection::Connection;
use super::handshake::{WELCOME, protocol_of};
use super::keyring::{Keyring, Keys};
use super::resolve::Resolver;
use super::tuning::{self, CONNECT_TIMEOUT};
use crate::transport::error::{ConnectError, ConnectionLost};
use crate::transport::pki::identity::Role;
use crate::transport::pki::verify::{CertificateCell, Refusal};
use crate::transport::{CloseCode, Protocol};
use crate::types::NodeAddr;

/// The time after which the next address is tried as well (RFC 8305 section 5).
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// If no address has answered after this delay, all are tried again. QUIC retransmits its first packet with exponential
/// backoff, so the first attempt would be slow to reach a node that was still starting or was cut off. The delay is
/// long enough for the first response on an intercontinental link.
const RETRY_DELAY: Duration = Duration::from_millis(750);

/// They are also tried again if a handshake is not complete this long after the node's first response. The node might
/// have been killed since, and its next process cannot reset a connection whose handshake has not ended.
const STALLED_HANDSHAKE: Duration = Duration::from_secs(2);

/// One attempt to connect to a node, at any of its addresses.
#[derive(Clone)]
struct ConnectAttempt {
    quic: quinn::Endpoint,
    keyring: Arc<Keyring>,
    keys: Arc<Keys>,
    /// The node that must answer.
    node: NodeAddr,
    /// The address to dial.
    at: NodeAddr,
    protocol: Protocol,
    /// When the node has last responded to a new handshake.
    answered_at: Arc<Mutex<Option<Instant>>>,
}

pub(super) async fn resolve(resolver: &Resolver, at: &NodeAddr) -> Result<Vec<SocketAddr>, ConnectError> {
    resolver.resolve(at.host(), at.port()).await.map_err(|reason| ConnectError::Unreachable {
        node: at.clone(),
        reason: format!("its name does not resolve: {reason}; check the name, and this machine's name servers"),
    })
}

/// Connects to `node` at the `addresses` of `at`. Gives up if the node has not responded at all within
/// `silence_timeout`, or has not completed the handshake within [`CONNECT_TIMEOUT`].
pub(super) async fn connect(
    quic: &quinn::Endpoint,
    keyring: &Arc<Keyring>,
    addresses: &[SocketAddr],
    node: &NodeAddr,
    at: &NodeAddr,
    protocol: Protocol,
    silence_timeout: Duration,
) -> Result<Connection, ConnectError> {
    let (quic, keyring, keys) = (quic.clone(), Arc::clone(keyring), keyring.keys());
    let answered_at = Arc::default();
    let dial = ConnectAttempt { quic, keyring, keys, node: node.clone(), at: at.clone(), protocol, answered_at };
    let timed_out = |after| Err(ConnectError::Timeout { node: at.clone(), after });
    tokio::select! {
        outcome = timeout(CONNECT_TIMEOUT, dial.race_addresses(addresses)) => {
            outcome.unwrap_or_else(|_| timed_out(CONNECT_TIMEOUT))
        }
        () = dial.silence(silence_timeout) => timed_out(silence_timeout),
    }
}

impl ConnectAttempt {
    /// Completes if the node has not responded within `limit`, and never otherwise.
    async fn silence(&self, limit: Duration) {
        sleep(limit).await;
        if self.answered_at().is_some() {
            std::future::pending().await
        }
    }

    fn answered_at(&self) -> Option<Instant> {
        *self.answered_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn race_addresses(&self, addresses: &[SocketAddr]) -> Result<Connection, ConnectError> {
        let mut untried = addresses.iter();
        let mut attempts = JoinSet::new();
        let mut failure = self.unreachable("its name has no address");
        loop {
            if let Some(address) = untried.next() {
                let (dial, address) = (self.clone(), *address);
                attempts.spawn(async move { dial.address(address).await });
            }
            let is_last = untried.len() == 0;
            let outcome = tokio::select! {
                outcome = attempts.join_next() => outcome,
                () = sleep(if is_last { RETRY_DELAY } else { CONNECTION_ATTEMPT_DELAY }) => {
                    if is_last && self.answered_at().is_none_or(|at| at.elapsed() >= STALLED_HANDSHAKE) {
                        untried = addresses.iter();
                    }
                    continue;
                }
            };
            match outcome {
                None => return Err(failure),
                Some(Ok(Ok(connection))) => return Ok(connection),
                Some(Ok(Err(error))) if failure.is_an_answer() && !error.is_an_answer() => {}
                Some(Ok(Err(error))) => failure = error,
                Some(Err(crashed)) => failure = self.unreachable(&crashed.to_string()),
            }
        }
    }

    async fn address(&self, address: SocketAddr) -> Result<Connection, ConnectError> {
        let seen = CertificateCell::default();
        let config = self.config(address, Arc::clone(&seen))?;
        let mut connecting =
            self.quic.connect_with(config, address, self.node.host()).map_err(|error| match error {
                quinn::ConnectError::EndpointStopping => ConnectError::EndpointClosed { node: self.node.clone() },
                error => self.unreachable(&error.to_string()),
            })?;
        if connecting.handshake_data().await.is_ok() {
            *self.answered_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        let quic = connecting.await.map_err(|error| self.explain(error, &seen))?;
        self.wait_for_welcome(&quic).await.map_err(|error| self.explain(error, &seen))?;
        let quic = Arc::new(quic);
        // The TLS handshake fails unless both sides agree on an offered protocol.
        let protocol = protocol_of(&quic).unwrap_or(self.protocol);
        // The verifier has accepted this identity. It differs from the dialed address if that is an alias of the node.
        let identity = seen.get().and_then(|presented| presented.identity.clone().ok());
        let identity = identity.unwrap_or_else(|| Role::Node(self.node.clone()));
        self.keyring.watch(&quic, &identity, &self.keys);
        Ok(Connection::new(quic, identity, protocol, None))
    }

    fn config(&self, address: SocketAddr, seen: CertificateCell) -> Result<quinn::ClientConfig, ConnectError> {
        let tls = self
            .keys
            .credentials
            .client_config(&self.node, self.protocol, seen)
            .map_err(|error| self.unreachable(&error.to_string()))?;
        let crypto = QuicClientConfig::try_from(tls).map_err(|error| self.unreachable(&error.to_string()))?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        let is_node = self.keys.credentials.identity().is_some_and(Role::is_node);
        config.transport_config(Arc::new(tuning::dialing(self.protocol, address, is_node)));
        Ok(config)
    }

    /// Waits until the server has accepted this side.
    async fn wait_for_welcome(&self, quic: &quinn::Connection) -> Result<(), quinn::ConnectionError> {
        let mut stream = quic.accept_uni().await?;
        let mut byte = [0];
        match stream.read_exact(&mut byte).await {
            Ok(()) if byte == [WELCOME] => Ok(()),
            Err(quinn::ReadExactError::ReadError(quinn::ReadError::ConnectionLost(error))) => Err(error),
            _ => {
                quic.close(CloseCode::VIOLATION.var_int(), b"expected a welcome");
                Err(quic.closed().await)
            }
        }
    }

    fn explain(&self, error: quinn::ConnectionError, seen: &CertificateCell) -> ConnectError {
        match seen.get().and_then(|presented| presented.refusal.as_ref()) {
            Some(Refusal::WrongNode { found }) => {
                ConnectError::WrongNode { expected: self.node.clone(), found: found.clone() }
            }
            Some(Refusal::Untrusted(reason)) => {
                ConnectError::ServerNotTrusted { node: self.node.clone(), reason: reason.clone() }
            }
            None => {
                let lost = ConnectionLost::from(error);
                match ConnectError::from_lost(&self.at, self.protocol, lost, CONNECT_TIMEOUT) {
                    // The node only sends an alert number, but this side can usually work out what is wrong.
                    ConnectError::RefusedByServer { node, reason } => {
                        let objection = self.keys.credentials.objection(SystemTime::now());
                        ConnectError::RefusedByServer { node, reason: objection.unwrap_or(reason) }
                    }
                    error => error,
                }
            }
        }
    }

    fn unreachable(&self, reason: &str) -> ConnectError {
        let reason = format!("{reason}; check the address and that the node is running");
        ConnectError::Unreachable { node: self.at.clone(), reason }
    }
}
