//! Accepts the TCP connections of tunnels, authenticates them, and limits their number.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::frames::{self, ALPN, Frame, MAX_TUNNEL_FRAME_BYTES};
use super::relay::{self, Destinations};
use super::tcp;
use crate::transport::pki::https::identity_of;
use crate::transport::pki::identity::Role;
use crate::transport::pki::verify::{CertificateCell, ClientVerifier};
use crate::transport::quic::keyring::Keyring;
use crate::transport::quic::tuning::CONNECT_TIMEOUT;
use crate::util::log_rate_limit::LogRateLimit;

/// Each tunnel takes two file descriptors, and a queue.
const MAX_TUNNELS: usize = 128;
const MAX_TUNNELS_PER_IDENTITY: usize = 64;

/// Maximum number of connections that are not admitted yet. Further ones wait in the kernel's backlog.
const MAX_TUNNEL_HANDSHAKES: usize = 64;

/// The pause after a failure to accept, such as for lack of file descriptors.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_secs(1);

struct Listener {
    keyring: Arc<Keyring>,
    destinations: Destinations,
    slots: Slots,
    logged: Mutex<LogRateLimit<IpAddr>>,
    epoch: Instant,
}

/// Serves tunnels. Dropping the future ends them all.
pub(in crate::transport::quic) async fn serve(socket: TcpListener, keyring: Arc<Keyring>, destinations: Destinations) {
    let epoch = Instant::now();
    let listener =
        Arc::new(Listener { keyring, destinations, slots: Slots::default(), logged: Mutex::default(), epoch });
    let handshakes = Arc::new(Semaphore::new(MAX_TUNNEL_HANDSHAKES));
    let mut tunnels = JoinSet::new();

    while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
        match socket.accept().await {
            Ok((stream, remote)) => {
                tunnels.spawn(Arc::clone(&listener).serve_connection(stream, remote, permit));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a tunnel");
                sleep(ACCEPT_ERROR_PAUSE).await;
            }
        }
        while tunnels.try_join_next().is_some() {}
    }
}

impl Listener {
    async fn serve_connection(
        self: Arc<Self>,
        mut stream: TcpStream,
        remote: SocketAddr,
        permit: OwnedSemaphorePermit,
    ) {
        // A connection holds either the permit or a slot until it is closed.
        let _slot = match timeout(CONNECT_TIMEOUT, self.admit(&mut stream)).await {
            Ok(Ok((tls, identity))) => {
                drop(permit);
                let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                let _presence = self.keyring.keys().credentials.client_connected(&identity, &chain, SystemTime::now());
                let ended = tokio::select! {
                    biased;
                    error = tcp::distrusted(&self.keyring, &chain) => Err(error),
                    ended = relay::run(tls, &self.destinations) => ended,
                };
                tracing::debug!(%remote, %identity, ?ended, "a tunnel has ended");
                Some(identity)
            }
            Ok(Err(error)) => {
                self.log_refusal(remote, &error);
                None
            }
            Err(elapsed) => {
                self.log_refusal(remote, &elapsed.into());
                None
            }
        };
        tcp::close(stream).await;
    }

    /// Performs the handshake, and takes a slot for the client's identity.
    async fn admit<'a>(&self, stream: &'a mut TcpStream) -> io::Result<(TlsStream<&'a mut TcpStream>, Arc<Role>)> {
        stream.set_nodelay(true)?;
        let mut tls = self.acceptor()?.accept(stream).await?;
        let (_, session) = tls.get_ref();
        if session.alpn_protocol() != Some(ALPN) {
            return Err(frames::violation());
        }
        let identity = identity_of(session).ok_or_else(frames::violation)?;

        match self.slots.take(identity) {
            Ok(slot) => Ok((tls, slot)),
            Err(reason) => {
                frames::write(&mut tls, &[Frame::Full { reason: reason.clone() }]).await?;
                Err(io::Error::other(reason))
            }
        }
    }

    /// Each handshake uses the current credentials.
    fn acceptor(&self) -> io::Result<TlsAcceptor> {
        let keys = self.keyring.keys();
        let verifier = ClientVerifier::new(Arc::clone(keys.credentials.trust()), CertificateCell::default());
        let config = keys.credentials.server_config(verifier).expect("a node has a certificate");
        let mut config = config.map_err(io::Error::other)?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.max_fragment_size = Some(MAX_TUNNEL_FRAME_BYTES);
        Ok(Arc::new(config).into())
    }

    fn log_refusal(&self, remote: SocketAddr, reason: &io::Error) {
        // Health checks connect and leave.
        if matches!(reason.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
            return;
        }
        let now_ms = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(unlogged) = logged.admit(remote.ip(), now_ms) {
            tracing::warn!(%remote, %reason, unlogged, "refused a tunnel");
        }
    }
}

/// The identities of the open tunnels.
#[derive(Default)]
struct Slots(Mutex<Vec<Weak<Role>>>);

impl Slots {
    /// Takes a slot until the result is dropped, or says which limit is reached.
    fn take(&self, identity: Role) -> Result<Arc<Role>, String> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= MAX_TUNNELS {
            return Err(format!("this node has {MAX_TUNNELS} tunnels, the most it serves"));
        }
        let held = slots.iter().filter_map(Weak::upgrade).filter(|other| **other == identity).count();
        if held >= MAX_TUNNELS_PER_IDENTITY {
            return Err(format!("{identity} has {held} tunnels, the most that one identity may have here"));
        }

        let slot = Arc::new(identity);
        slots.push(Arc::downgrade(&slot));
        Ok(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnels_are_limited_for_each_identity_and_in_total() {
        let slots = Slots::default();
        let take = |name: &str| slots.take(Role::Client(name.to_owned()));
        let mut held: Vec<_> = (0..MAX_TUNNELS_PER_IDENTITY).map(|_| take("ann").unwrap()).collect();
        assert!(take("ann").unwrap_err().contains("one identity"));

        held.extend((held.len()..MAX_TUNNELS).map(|number| take(&number.to_string()).unwrap()));
        assert!(take("bob").unwrap_err().contains("this node"));

        held.remove(0);
        assert!(take("ann").is_ok());
    }
}
