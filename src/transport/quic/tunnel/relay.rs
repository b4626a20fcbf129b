//! A node's end of one tunnel: passes datagrams between the client and the nodes whose routes it has asked for.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::frames::{self, Datagram, Frame, MAX_TUNNELED_BYTES, NoRoute, Route, TUNNEL_QUEUE_FRAMES};
use super::queue_delay::QueueDelay;
use crate::transport::quic::connection::{canonical, dual_stack};
use crate::transport::quic::resolve::Resolver;
use crate::transport::quic::tuning;
use crate::types::NodeAddr;

/// Maximum number of addresses that one tunnel leads to. A client that loses one to a newer one dials again.
const MAX_DESTINATIONS: usize = 2048;

/// Maximum number of routes that are looked up at a time for one tunnel.
const MAX_ROUTE_LOOKUPS: usize = 16;

/// Decides to which other nodes a node relays.
pub(crate) trait KnownNodes: Send + Sync {
    fn contains<'a>(&'a self, node: &'a NodeAddr) -> BoxFuture<'a, bool>;
}

/// Where the tunnels of a node may lead.
pub(in crate::transport::quic) struct Destinations {
    own: Route,
    others: Box<dyn KnownNodes>,
    resolver: Resolver,
}

impl Destinations {
    /// A node reaches itself where it listens, since it might be unable to dial its advertised address.
    pub(in crate::transport::quic) fn new(node: NodeAddr, mut listen: SocketAddr, others: Box<dyn KnownNodes>) -> Self {
        if listen.ip().is_unspecified() {
            listen.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Self { own: Route { node, addresses: vec![listen] }, others, resolver: Resolver::default() }
    }

    async fn route(&self, name: &NodeAddr, or_relay: bool) -> Result<Route, NoRoute> {
        if *name == self.own.node {
            return Ok(self.own.clone());
        }
        if self.others.contains(name).await {
            let found = self.resolver.resolve(name.host(), name.port()).await;
            let addresses = found.map_err(|reason| NoRoute::Unresolved { reason })?;
            return Ok(Route { node: name.clone(), addresses });
        }
        if or_relay { Ok(self.own.clone()) } else { Err(NoRoute::UnknownNode { relay: self.own.node.clone() }) }
    }
}

struct Relay<'a> {
    destinations: &'a Destinations,
    socket: UdpSocket,
    /// Datagrams to and from other addresses are dropped.
    permitted: Mutex<BTreeSet<SocketAddr>>,
    to_client: mpsc::Sender<Frame>,
}

/// The fields of a [`Frame::Resolve`].
struct Lookup {
    name: NodeAddr,
    or_relay: bool,
}

/// Welcomes an authenticated client, and relays until it has finished or the connection breaks.
pub(super) async fn run(client: impl AsyncRead + AsyncWrite, destinations: &Destinations) -> io::Result<()> {
    let socket = tuning::bind_any().map_err(io::Error::other)?;
    socket.set_nonblocking(true)?;
    let (to_client, mut queue) = mpsc::channel(TUNNEL_QUEUE_FRAMES);
    let relay = Relay { destinations, socket: UdpSocket::from_std(socket)?, permitted: Mutex::default(), to_client };

    // A slow name server must not hold up the datagrams.
    let (lookups, mut waiting) = mpsc::channel(TUNNEL_QUEUE_FRAMES);
    let looking_up = stream::poll_fn(|context| waiting.poll_recv(context))
        .for_each_concurrent(MAX_ROUTE_LOOKUPS, |lookup| relay.answer(lookup));

    let (mut reader, mut writer) = tokio::io::split(client);
    frames::write(&mut writer, &[Frame::Welcome]).await?;
    tokio::select! {
        // The queues are emptied before they get more.
        biased;
        ended = frames::write_queue(&mut writer, &mut queue) => ended,
        () = looking_up => Ok(()),
        ended = relay.read_nodes() => ended,
        ended = relay.read_client(&mut reader, &lookups) => ended,
    }
}

impl Relay<'_> {
    async fn read_client(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        lookups: &mpsc::Sender<Lookup>,
    ) -> io::Result<()> {
        let is_dual_stack = self.socket.local_addr()?.is_ipv6();
        let mut delay = QueueDelay::new();
        loop {
            match frames::read(reader).await? {
                Frame::Datagram(datagram) => {
                    if delay.admit(&datagram, Instant::now()) && self.permitted().contains(&datagram.node) {
                        let address = if is_dual_stack { dual_stack(datagram.node) } else { datagram.node };
                        // To QUIC, an address that cannot be reached loses its packets.
                        let _ = self.socket.send_to(&datagram.payload, address).await;
                    }
                }
                Frame::Resolve { name, or_relay } => {
                    lookups.send(Lookup { name, or_relay }).await.map_err(io::Error::other)?;
                }
                Frame::Keepalive => {}
                Frame::Close => return Ok(()),
                _ => return Err(frames::violation()),
            }
        }
    }

    async fn read_nodes(&self) -> io::Result<()> {
        let epoch = Instant::now();
        let mut buffer = [0; MAX_TUNNELED_BYTES as usize];
        loop {
            let (size, from) = self.socket.recv_from(&mut buffer).await?;
            let node = canonical(from);
            if self.permitted().contains(&node) {
                let payload = Bytes::copy_from_slice(&buffer[..size]);
                // A full queue drops the datagram, as a router does, and QUIC slows down.
                let _ =
                    self.to_client.try_send(Frame::Datagram(Datagram { node, queued_at: epoch.elapsed(), payload }));
            }
        }
    }

    async fn answer(&self, Lookup { name, or_relay }: Lookup) {
        let route = self.destinations.route(&name, or_relay).await;
        if let Ok(route) = &route {
            let mut permitted = self.permitted();
            while permitted.len() + route.addresses.len() > MAX_DESTINATIONS {
                permitted.pop_first();
            }
            permitted.extend(route.addresses.iter().copied().map(canonical));
        }
        // The queue lasts as long as the tunnel.
        let _ = self.to_client.send(Frame::Resolved { name, route }).await;
    }

    fn permitted(&self) -> MutexGuard<'_, BTreeSet<SocketAddr>> {
        self.permitted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Nobody;

    impl KnownNodes for Nobody {
        fn contains<'a>(&'a self, _: &'a NodeAddr) -> BoxFuture<'a, bool> {
            Box::pin(async { false })
        }
    }

    #[tokio::test]
    async fn datagrams_pass_only_on_granted_routes() {
        let node = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let stranger = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        stranger.set_nonblocking(true).unwrap();
        let name_of = |address: SocketAddr| address.to_string().parse::<NodeAddr>().unwrap();
        let own = node.local_addr().unwrap();
        let (mut client, stream) = tokio::io::duplex(4096);
        tokio::spawn(async move { run(stream, &Destinations::new(name_of(own), own, Box::new(Nobody))).await });
        assert_eq!(next(&mut client).await, Frame::Welcome);

        for address in [stranger.local_addr().unwrap(), own] {
            frames::write(&mut client, &[Frame::Resolve { name: name_of(address), or_relay: false }]).await.unwrap();
            let Frame::Resolved { route, .. } = next(&mut client).await else { panic!("expected a route") };
            assert_eq!(route.is_ok(), address == own);
            let datagram = Datagram { node: address, queued_at: Duration::ZERO, payload: "out".into() };
            frames::write(&mut client, &[Frame::Datagram(datagram)]).await.unwrap();
        }
        let mut buffer = [0; 8];
        let arrival = tokio::time::timeout(Duration::from_secs(20), node.recv_from(&mut buffer));
        let (_, relay) = arrival.await.unwrap().unwrap();
        assert_eq!(stranger.recv(&mut buffer).unwrap_err().kind(), io::ErrorKind::WouldBlock);

        stranger.send_to(b"unasked", relay).unwrap();
        node.send_to(b"back", relay).await.unwrap();
        assert!(matches!(next(&mut client).await, Frame::Datagram(datagram) if datagram.payload == "back"));
    }

    async fn next(client: &mut (impl AsyncRead + Unpin)) -> Frame {
        loop {
            let frame = frames::read(client).await.unwrap();
            if frame != Frame::Keepalive {
                return frame;
            }
        }
    }
}
