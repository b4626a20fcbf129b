//! A client's end of a tunnel: a socket for quinn, and a task that opens the TCP connection whenever it is needed.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, EndpointConfig, UdpPoller};
use tokio::io::AsyncRead;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::client::TlsStream;

use super::connect::connect;
use super::frames::{self, Datagram, Frame, MAX_TUNNELED_BYTES, NoRoute, Route, TUNNEL_QUEUE_FRAMES};
use super::queue_delay::QueueDelay;
use super::tcp::{self, TUNNEL_LINGER};
use crate::transport::CloseCode;
use crate::transport::error::ConnectError;
use crate::transport::printable::printable;
use crate::transport::quic::connection::{canonical, dual_stack};
use crate::transport::quic::keyring::Keyring;
use crate::types::NodeAddr;

/// The pause between two attempts to open the TCP connection.
const REOPEN_DELAY: Duration = Duration::from_millis(200);

/// How long a dial waits for a route. It exceeds the timeouts of the handshake and of the relay's name lookup, whose
/// errors say more.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum number of nodes that are remembered, apart from those that are being dialed.
const MAX_ROUTES: usize = 1024;

/// The latest answer about a node; `None` before the first.
type RouteAnswer = Option<Result<Route, ConnectError>>;

/// Dropping it ends the task, once the queued frames are sent.
pub(in crate::transport::quic) struct Tunnel {
    shared: Arc<Shared>,
    outgoing: mpsc::Sender<Frame>,
    incoming: Mutex<mpsc::Receiver<Datagram>>,
    epoch: Instant,
}

struct Shared {
    address: NodeAddr,
    is_open: AtomicBool,
    /// The nodes that were dialed. Each new TCP connection asks for them again, so that QUIC's connections continue.
    routes: Mutex<BTreeMap<NodeAddr, watch::Sender<RouteAnswer>>>,
}

struct Driver {
    shared: Arc<Shared>,
    keyring: Arc<Keyring>,
    outgoing: mpsc::Receiver<Frame>,
    incoming: mpsc::Sender<Datagram>,
    has_been_open: bool,
}

impl Tunnel {
    /// Spawns the task, which connects at the first dial.
    pub(in crate::transport::quic) fn start(address: NodeAddr, keyring: Arc<Keyring>) -> Self {
        let shared = Arc::new(Shared { address, is_open: AtomicBool::new(false), routes: Mutex::default() });
        let (to_driver, outgoing) = mpsc::channel(TUNNEL_QUEUE_FRAMES);
        let (incoming, from_driver) = mpsc::channel(TUNNEL_QUEUE_FRAMES);
        tokio::spawn(Driver { shared: Arc::clone(&shared), keyring, outgoing, incoming, has_been_open: false }.run());
        Self { shared, outgoing: to_driver, incoming: Mutex::new(from_driver), epoch: Instant::now() }
    }

    /// The relay's own node sees the client on loopback, and must not send the large packets that it uses there.
    pub(in crate::transport::quic) fn endpoint_config() -> EndpointConfig {
        let mut config = EndpointConfig::default();
        config.max_udp_payload_size(MAX_TUNNELED_BYTES).expect("more than the least that QUIC allows");
        config
    }

    /// Asks the relay for the route to a node.
    pub(in crate::transport::quic) async fn resolve(&self, name: &NodeAddr) -> Result<Route, ConnectError> {
        let mut answers = self.shared.subscribe(name);
        let asking = async {
            self.outgoing.send(self.shared.request(name)).await.ok()?;
            answers.changed().await.ok()?;
            answers.borrow().clone()
        };
        match timeout(ROUTE_TIMEOUT, asking).await {
            Ok(Some(answer)) => answer,
            Ok(None) => Err(ConnectError::EndpointClosed { node: name.clone() }),
            Err(_) => Err(self.outage(name)),
        }
    }

    pub(in crate::transport::quic) fn address(&self) -> &NodeAddr {
        &self.shared.address
    }

    pub(in crate::transport::quic) fn is_open(&self) -> bool {
        self.shared.is_open.load(Ordering::Relaxed)
    }

    /// The error for a node that is silent because the tunnel is.
    pub(in crate::transport::quic) fn outage(&self, node: &NodeAddr) -> ConnectError {
        let reason = format!("the tunnel at {} does not answer; check the port forwarding", self.shared.address);
        ConnectError::Unreachable { node: node.clone(), reason }
    }

    /// Closes the tunnel, and waits briefly until the relay has received the queued datagrams.
    pub(in crate::transport::quic) async fn close(&self) {
        let closing = async {
            if self.is_open() && self.outgoing.send(Frame::Close).await.is_ok() {
                self.outgoing.closed().await;
            }
        };
        // Otherwise the nodes notice the end by their idle timeout.
        let _ = timeout(TUNNEL_LINGER, closing).await;
    }
}

/// The trait's defaults turn off segmentation offload and MTU discovery, so each transmit is one small datagram.
impl AsyncUdpSocket for Tunnel {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        let payload = Bytes::copy_from_slice(transmit.contents);
        let datagram = Datagram { node: canonical(transmit.destination), queued_at: self.epoch.elapsed(), payload };
        // A full queue drops the datagram, as a router does, and QUIC slows down.
        let _ = self.outgoing.try_send(Frame::Datagram(datagram));
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        // The task only ends when the endpoint is closed. quinn would log an error.
        let Some(datagram) = ready!(incoming.poll_recv(context)) else { return Poll::Pending };

        let len = datagram.payload.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram.payload[..len]);
        metas[0] = RecvMeta { addr: dual_stack(datagram.node), len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    /// quinn dials both IPv4 and IPv6 from an IPv6 socket.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv6Addr::UNSPECIFIED, 0).into())
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tunnel({})", self.shared.address)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Driver {
    async fn run(mut self) {
        while self.wait_until_needed().await {
            let connected = connect(&self.shared.address, &self.keyring.keys().credentials).await;
            // Datagrams are stale by now, and requests for routes are sent again.
            while self.outgoing.try_recv().is_ok() {}

            match connected {
                Ok(stream) => match self.serve(stream).await {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(tunnel = %self.shared.address, %error, "the tunnel has broken"),
                },
                Err(error) => self.fail_dials(error),
            }
            sleep(REOPEN_DELAY).await;
        }
    }

    /// Waits until a dial or a datagram needs the connection. Returns false if the tunnel has ended instead.
    async fn wait_until_needed(&mut self) -> bool {
        let is_dialing = self.shared.routes().values().any(|answers| answers.receiver_count() > 0);
        is_dialing || self.outgoing.recv().await.is_some_and(|frame| frame != Frame::Close)
    }

    /// Carries frames until this side has finished, or the connection breaks.
    async fn serve(&mut self, mut stream: TlsStream<TcpStream>) -> io::Result<()> {
        self.has_been_open = true;
        self.shared.is_open.store(true, Ordering::Relaxed);
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let requests: Vec<_> = self.shared.routes().keys().map(|name| self.shared.request(name)).collect();

        let (mut reader, mut writer) = tokio::io::split(&mut stream);
        let writing = async {
            frames::write(&mut writer, &requests).await?;
            frames::write_queue(&mut writer, &mut self.outgoing).await
        };
        let ended = tokio::select! {
            biased;
            error = tcp::distrusted(&self.keyring, &chain) => Err(error),
            ended = writing => ended,
            ended = self.shared.receive(&mut reader, &self.incoming) => ended,
        };

        self.shared.is_open.store(false, Ordering::Relaxed);
        tcp::close(stream.into_inner().0).await;
        ended
    }

    /// A closed port is a mistake at first, which calls report at once. Later it is an outage, which they wait out.
    fn fail_dials(&self, error: ConnectError) {
        let error = match error {
            ConnectError::NotAdmitted { node, code: CloseCode::DONE, reason } if self.has_been_open => {
                ConnectError::Unreachable { node, reason }
            }
            error => error,
        };
        for answers in self.shared.routes().values() {
            answers.send_replace(Some(Err(error.clone())));
        }
    }
}

impl Shared {
    fn request(&self, name: &NodeAddr) -> Frame {
        Frame::Resolve { name: name.clone(), or_relay: *name == self.address }
    }

    fn subscribe(&self, name: &NodeAddr) -> watch::Receiver<RouteAnswer> {
        let mut routes = self.routes();
        if routes.len() >= MAX_ROUTES {
            routes.retain(|_, answers| answers.receiver_count() > 0);
        }
        routes.entry(name.clone()).or_default().subscribe()
    }

    /// Handles the relay's frames until the connection breaks.
    async fn receive(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        incoming: &mpsc::Sender<Datagram>,
    ) -> io::Result<()> {
        let mut delay = QueueDelay::new();
        loop {
            match frames::read(reader).await? {
                Frame::Datagram(datagram) => {
                    if delay.admit(&datagram, Instant::now()) {
                        // An error means that the tunnel was dropped, which the writer notices too.
                        let _ = incoming.send(datagram).await;
                    }
                }
                Frame::Resolved { name, route } => self.answer_dials(&name, route),
                Frame::Keepalive => {}
                _ => return Err(frames::violation()),
            }
        }
    }

    fn answer_dials(&self, name: &NodeAddr, route: Result<Route, NoRoute>) {
        let answer = match route {
            Ok(route) if *name == self.address => Ok(route),
            // For any other name, the relay has no say in which certificate is expected.
            Ok(route) => Ok(Route { node: name.clone(), ..route }),
            Err(NoRoute::UnknownNode { relay }) => Err(ConnectError::NotAdmitted {
                node: relay,
                code: CloseCode::NOT_ALLOWED,
                reason: format!(
                    "its tunnel does not lead to {name}, only to itself and to the advertised addresses in its fleet \
                     and its clusters; check that address, and ZRAFT_NODES if it is set"
                ),
            }),
            Err(NoRoute::Unresolved { reason }) => Err(ConnectError::Unreachable {
                node: name.clone(),
                reason: format!("its name does not resolve on the tunnel's node: {}", printable(reason.as_bytes())),
            }),
        };
        if let Some(answers) = self.routes().get(name) {
            answers.send_replace(Some(answer));
        }
    }

    fn routes(&self) -> MutexGuard<'_, BTreeMap<NodeAddr, watch::Sender<RouteAnswer>>> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
