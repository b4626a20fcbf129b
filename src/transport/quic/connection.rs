//! An established connection to an identified process.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

pub use quinn::{RecvStream, SendStream};

use super::limits::ConnectionPermit;
use super::task_group::Spawner;
use crate::transport::error::ConnectionLost;
use crate::transport::pki::identity::Role;
use crate::transport::{CloseCode, Protocol};

/// The size of a probe, which tests whether the other side is alive.
const PROBE_BYTES: usize = 64;

/// An accepted connection. The identity of the other side is proven, and it may use this protocol.
#[derive(Debug)]
pub struct Incoming {
    /// The identity of the other side.
    pub identity: Role,
    /// The address of the other side.
    pub remote: SocketAddr,
    /// The purpose of the connection.
    pub protocol: Protocol,
    /// The connection.
    pub connection: Connection,
}

/// A connection to an identified process. Cheap to clone; dropping the last clone closes it. An accepted connection
/// counts against the limits of its identity until then, so drop lost connections.
#[derive(Clone)]
pub struct Connection {
    quic: Arc<quinn::Connection>,
    identity: Arc<Role>,
    protocol: Protocol,
    spawner: Spawner,
    /// Whether the remote address is one on the other side of a tunnel.
    pub(super) is_tunneled: bool,
    _permit: Option<Arc<ConnectionPermit>>,
}

impl Connection {
    pub(super) fn new(
        quic: Arc<quinn::Connection>,
        identity: Role,
        protocol: Protocol,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        Self {
            quic,
            identity: Arc::new(identity),
            protocol,
            spawner: Spawner::default(),
            is_tunneled: false,
            _permit: permit.map(Arc::new),
        }
    }

    pub(super) fn with_spawner(self, spawner: Spawner) -> Self {
        Self { spawner, ..self }
    }

    /// Starts a task that serves a stream of this connection, in the [group](super::task_group) of the connection's own
    /// task if that has one.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawner.spawn(Box::pin(task));
    }

    /// The identity of the other side, from its certificate.
    #[must_use]
    pub fn identity(&self) -> &Role {
        &self.identity
    }

    /// The purpose of the connection.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The address of the other side.
    #[must_use]
    pub fn remote(&self) -> SocketAddr {
        canonical(self.quic.remote_address())
    }

    /// The current estimate of the round-trip time.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.quic.rtt()
    }

    /// The number of datagrams received from the other side. It acknowledges what it receives, so if data was sent and
    /// this number does not grow, the other side is dead, cut off or suspended.
    #[must_use]
    pub fn received_datagrams(&self) -> u64 {
        self.quic.stats().udp_rx.datagrams
    }

    /// The number of frames with data that were sent, each of which the other side must acknowledge.
    #[cfg(feature = "server")]
    pub(crate) fn sent_frames(&self) -> u64 {
        self.quic.stats().frame_tx.stream
    }

    /// The number of packets that another node has acknowledged. Datagrams also arrive from a node that hears nothing,
    /// since it retransmits, but this number then stops.
    #[cfg(feature = "server")]
    pub(crate) fn acknowledged_packets(&self) -> u64 {
        self.congestion_controller().map_or(0, |controller| controller.acknowledged_packets)
    }

    /// The number of bytes in all datagrams that were sent or received.
    pub(crate) fn carried_bytes(&self) -> u64 {
        let stats = self.quic.stats();
        stats.udp_tx.bytes + stats.udp_rx.bytes
    }

    /// What the link carried, if it has lately held back what this node sends to another.
    #[cfg(feature = "server")]
    pub(crate) fn slow_link(&self) -> Option<super::saturation::SlowLink> {
        // On loopback, only a lack of CPU time delays or drops packets.
        if self.remote().ip().is_loopback() {
            return None;
        }
        self.congestion_controller()?.meter.slow_link(tokio::time::Instant::now().into_std())
    }

    /// A copy of the congestion controller, if this node has dialed another.
    #[cfg(feature = "server")]
    fn congestion_controller(&self) -> Option<Box<super::congestion::DelayAwareCubic>> {
        self.quic.congestion_state().into_any().downcast().ok()
    }

    pub(in crate::transport) fn quic(&self) -> &Arc<quinn::Connection> {
        &self.quic
    }

    /// Sets how many bidirectional streams the other side may have open. The limit never drops below a node's initial
    /// allowance. Each allowed stream takes some memory, even while it is not open.
    pub fn allow_bi_streams(&self, count: u32) {
        self.quic.set_max_concurrent_bi_streams(count.max(super::tuning::MAX_BIDI_STREAMS_OF_NODE).into());
    }

    /// Like [`Connection::allow_bi_streams`], for a client: the limit stays between its initial one and its maximum.
    #[cfg(feature = "server")]
    pub(crate) fn limit_bi_streams(&self, count: u32) {
        let count = count.clamp(super::tuning::FEW_BIDI_STREAMS, super::tuning::MAX_BIDI_STREAMS);
        self.quic.set_max_concurrent_bi_streams(count.into());
    }

    /// Keeps streams that are not being read from blocking the others. The caller must bound their number.
    #[cfg(feature = "server")]
    pub(crate) fn lift_receive_window(&self) {
        self.quic.set_receive_window(super::tuning::RELAY_WINDOW_BYTES.into());
    }

    /// Opens a bidirectional stream. Waits while the other side's limit on streams is reached. The other side sees the
    /// stream once it receives the first bytes on it.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn open_bi(&self) -> Result<(SendStream, RecvStream), ConnectionLost> {
        Ok(self.quic.open_bi().await?)
    }

    /// Like [`Connection::open_bi`], but opens a unidirectional stream.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn open_uni(&self) -> Result<SendStream, ConnectionLost> {
        Ok(self.quic.open_uni().await?)
    }

    /// The next bidirectional stream that the other side opens.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn accept_bi(&self) -> Result<(SendStream, RecvStream), ConnectionLost> {
        Ok(self.quic.accept_bi().await?)
    }

    /// The next unidirectional stream that the other side opens.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn accept_uni(&self) -> Result<RecvStream, ConnectionLost> {
        Ok(self.quic.accept_uni().await?)
    }

    /// Tells a client to send further requests to another node, as GOAWAY does in RFC 9114 section 5.2. Earlier
    /// requests are still answered. The signal is an empty unidirectional stream: the accepting side opens no others
    /// after the welcome.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn go_away(&self) -> Result<(), ConnectionLost> {
        let mut stream = self.quic.open_uni().await?;
        // An error means that the client stopped the stream, so it has seen it.
        let _ = stream.finish();
        Ok(())
    }

    /// Waits until the node calls [`go_away`](Self::go_away).
    ///
    /// # Errors
    /// [`ConnectionLost`] if the connection is lost first.
    pub async fn told_to_go_away(&self) -> Result<(), ConnectionLost> {
        self.quic.accept_uni().await?;
        Ok(())
    }

    /// Closes the connection and all its streams immediately. Unacknowledged data might be lost.
    pub fn close(&self, code: CloseCode, reason: &str) {
        self.quic.close(code.var_int(), reason.as_bytes());
    }

    /// Whether the other side acknowledges new data in time. A false result does not prove that it is dead.
    pub async fn answers(&self, within: Duration) -> bool {
        let asked = async {
            let mut stream = self.quic.open_uni().await.ok()?;
            // Long enough to make a process that does not know the connection reply with a reset (RFC 9000, section
            // 10.3).
            stream.write_all(&[0; PROBE_BYTES]).await.ok()?;
            stream.finish().ok()?;
            stream.stopped().await.ok()
        };
        tokio::time::timeout(within, asked).await.is_ok_and(|answer| answer.is_some())
    }

    /// Whether the connection was closed or lost.
    pub(crate) fn is_closed(&self) -> bool {
        self.quic.close_reason().is_some()
    }

    /// Waits until the connection is lost and returns the reason.
    pub async fn closed(&self) -> ConnectionLost {
        self.quic.closed().await.into()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({} with {} at {})", self.protocol, self.identity, self.remote())
    }
}

/// A dual-stack socket reports IPv4 addresses in IPv6 form. Logs and errors show the plain form.
pub(super) fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// The form of an address that a dual-stack socket needs.
pub(super) fn dual_stack(addr: SocketAddr) -> SocketAddr {
    match addr.ip() {
        IpAddr::V4(ip) => (ip.to_ipv6_mapped(), addr.port()).into(),
        IpAddr::V6(_) => addr,
    }
}
