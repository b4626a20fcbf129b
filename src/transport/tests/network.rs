//! A network in memory. All datagrams cross one link, which lies between one endpoint, the client, and all
//! others.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// The properties of the link, in each direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) bits_per_second: u32,
    pub(crate) round_trip: Duration,
    /// One in this many datagrams is lost, on average. Losses are at least half as far apart, since a long run of them
    /// would be an outage.
    pub(crate) loss_interval: Option<u32>,
    /// The router drops a datagram that would wait longer than this in its queue.
    pub(crate) max_queue_delay: Duration,
}

impl Link {
    pub(crate) const FAST: Self = Self {
        bits_per_second: 100_000_000,
        round_trip: Duration::from_millis(10),
        loss_interval: None,
        max_queue_delay: Duration::from_millis(250),
    };
    pub(crate) const NARROW: Self =
        Self { bits_per_second: 2_000_000, round_trip: Duration::from_millis(30), ..Self::FAST };
    pub(crate) const THIN: Self =
        Self { bits_per_second: 256_000, max_queue_delay: Duration::from_secs(1), ..Self::NARROW };
    pub(crate) const DISTANT: Self = Self { round_trip: Duration::from_millis(140), ..Self::FAST };
    pub(crate) const LOSSY: Self = Self { loss_interval: Some(100), ..Self::DISTANT };
}

pub(crate) struct Network {
    client: SocketAddr,
    sockets: Mutex<BTreeMap<SocketAddr, Weak<Socket>>>,
    upstream: Mutex<Direction>,
    downstream: Mutex<Direction>,
}

/// One direction of the link.
struct Direction {
    link: Link,
    rng: ChaCha8Rng,
    in_flight: mpsc::UnboundedSender<Datagram>,
    /// When the router's queue will be empty.
    idle_at: Instant,
    /// The number of datagrams up to the next loss.
    until_loss: Option<u32>,
    carried_bytes: usize,
    carried_datagrams: usize,
    overflowed_bytes: usize,
}

struct Datagram {
    source: SocketAddr,
    destination: Weak<Socket>,
    payload: Vec<u8>,
    arrives_at: Instant,
}

pub(crate) struct Socket {
    address: SocketAddr,
    network: Arc<Network>,
    is_connected: AtomicBool,
    sender: mpsc::UnboundedSender<Datagram>,
    received: Mutex<mpsc::UnboundedReceiver<Datagram>>,
}

impl Network {
    pub(crate) fn new(client: SocketAddr, link: Link, seed: u64) -> Arc<Self> {
        let upstream = Mutex::new(Direction::new(link, seed));
        let downstream = Mutex::new(Direction::new(link, !seed));
        Arc::new(Self { client, sockets: Mutex::default(), upstream, downstream })
    }

    /// Opens a socket, which replaces any earlier one at this address.
    pub(crate) fn bind(self: &Arc<Self>, address: SocketAddr) -> Arc<Socket> {
        let (sender, received) = mpsc::unbounded_channel();
        let network = Arc::clone(self);
        let socket =
            Arc::new(Socket { address, network, is_connected: true.into(), sender, received: received.into() });
        self.sockets.lock().unwrap().insert(address, Arc::downgrade(&socket));
        socket
    }

    fn socket_at(&self, address: SocketAddr) -> Weak<Socket> {
        self.sockets.lock().unwrap()[&address].clone()
    }

    pub(crate) fn set_link(&self, link: Link) {
        self.upstream.lock().unwrap().link = link;
        self.downstream.lock().unwrap().link = link;
    }

    /// The bytes that have crossed the link in both directions.
    pub(crate) fn carried_bytes(&self) -> usize {
        self.upstream.lock().unwrap().carried_bytes + self.downstream.lock().unwrap().carried_bytes
    }

    pub(crate) fn carried_datagrams(&self) -> usize {
        self.upstream.lock().unwrap().carried_datagrams + self.downstream.lock().unwrap().carried_datagrams
    }

    /// The client's bytes that were dropped because the router's queue was full.
    pub(crate) fn overflowed_bytes(&self) -> usize {
        self.upstream.lock().unwrap().overflowed_bytes
    }
}

impl Direction {
    fn new(link: Link, seed: u64) -> Self {
        let (in_flight, datagrams) = mpsc::unbounded_channel();
        tokio::spawn(deliver(datagrams));
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            link,
            rng,
            in_flight,
            idle_at: Instant::now(),
            until_loss: None,
            carried_bytes: 0,
            carried_datagrams: 0,
            overflowed_bytes: 0,
        }
    }

    fn send(&mut self, source: SocketAddr, destination: Weak<Socket>, payload: &[u8]) {
        let now = Instant::now();
        if self.idle_at > now + self.link.max_queue_delay {
            self.overflowed_bytes += payload.len();
            return;
        }
        if self.loses_next() {
            return;
        }

        let bits = 8 * u32::try_from(payload.len()).unwrap();
        self.idle_at = self.idle_at.max(now) + Duration::from_secs(bits.into()) / self.link.bits_per_second;
        self.carried_bytes += payload.len();
        self.carried_datagrams += 1;
        let arrives_at = self.idle_at + self.link.round_trip / 2;
        // An error means that the runtime is shutting down.
        let _ = self.in_flight.send(Datagram { source, destination, payload: payload.to_vec(), arrives_at });
    }

    fn loses_next(&mut self) -> bool {
        let Some(interval) = self.link.loss_interval else { return false };
        let count = self.until_loss.unwrap_or_else(|| self.rng.random_range(interval / 2..=interval * 3 / 2));
        self.until_loss = (count > 1).then(|| count - 1);
        self.until_loss.is_none()
    }
}

async fn deliver(mut datagrams: mpsc::UnboundedReceiver<Datagram>) {
    while let Some(datagram) = datagrams.recv().await {
        sleep_until(datagram.arrives_at).await;
        if let Some(socket) = datagram.destination.upgrade()
            && socket.is_connected()
            && socket.network.socket_at(datagram.source).upgrade().is_some_and(|source| source.is_connected())
        {
            socket.sender.send(datagram).expect("the socket has the receiver");
        }
    }
}

impl Socket {
    fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// A socket that is not connected loses all datagrams in both directions, including those in flight.
    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.is_connected.store(is_connected, Ordering::Relaxed);
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        if self.is_connected() {
            let Network { client, upstream, downstream, .. } = &*self.network;
            let destination = self.network.socket_at(transmit.destination);
            let direction = if self.address == *client { upstream } else { downstream };
            direction.lock().unwrap().send(self.address, destination, transmit.contents);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let datagram = ready!(self.received.lock().unwrap().poll_recv(context)).expect("the socket has a sender");
        let len = datagram.payload.len();
        buffers[0][..len].copy_from_slice(&datagram.payload);
        metas[0] = RecvMeta { addr: datagram.source, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Socket({})", self.address)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
