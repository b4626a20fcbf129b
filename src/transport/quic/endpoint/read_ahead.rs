//! Lets the datagrams of other nodes overtake those of clients.
//!
//! Under load, the requests of thousands of clients wait in a node's socket. If Raft's messages waited behind them, each
//! request would spend that time again until its commit, and need an ACK of its own meanwhile. So a socket with more than
//! a batch of datagrams is read ahead, into two queues. The datagrams from each address keep their order.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// Reading ahead stops at either limit. Further datagrams wait in the socket.
const MAX_QUEUED_DATAGRAMS: usize = 4096;
const MAX_QUEUED_BYTES: usize = 2 << 20;

/// The socket of a node.
#[derive(Debug)]
pub(super) struct ReadAhead {
    socket: Arc<dyn AsyncUdpSocket>,
    backlog: Arc<Backlog>,
}

/// The datagrams that were read ahead.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    /// The addresses of other nodes, each with its latest peer link.
    nodes: BTreeMap<SocketAddr, Weak<quinn::Connection>>,
    of_nodes: VecDeque<Datagram>,
    of_clients: VecDeque<Datagram>,
    bytes: usize,
    /// The queues take turns, since nodes also forward the requests of their own clients.
    is_turn_of_nodes: bool,
}

#[derive(Debug)]
struct Datagram {
    meta: RecvMeta,
    contents: Box<[u8]>,
}

impl ReadAhead {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>, backlog: Arc<Backlog>) -> Self {
        Self { socket, backlog }
    }
}

impl AsyncUdpSocket for ReadAhead {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut queues = self.backlog.queues();
        if queues.len() == 0 {
            let count = ready!(self.socket.poll_recv(context, buffers, metas))?;
            if count < buffers.len() || queues.nodes.is_empty() {
                return Poll::Ready(Ok(count));
            }
            queues.push(buffers, metas);
        }

        while queues.has_room()
            && let Poll::Ready(count) = self.socket.poll_recv(context, buffers, metas)?
        {
            queues.push(buffers, &metas[..count]);
        }
        Poll::Ready(Ok(queues.pop_into(buffers, metas)))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }
}

impl Backlog {
    /// Records the address at the other end of a peer link, and forgets those of links that have ended.
    pub(super) fn add_node(&self, link: &Arc<quinn::Connection>) {
        let address = link.remote_address();
        let mut queues = self.queues();
        queues.nodes.retain(|_, link| link.strong_count() > 0);
        queues.nodes.insert(address, Arc::downgrade(link));
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queues {
    fn len(&self) -> usize {
        self.of_nodes.len() + self.of_clients.len()
    }

    fn has_room(&self) -> bool {
        self.len() < MAX_QUEUED_DATAGRAMS && self.bytes < MAX_QUEUED_BYTES
    }

    fn push(&mut self, buffers: &[IoSliceMut<'_>], metas: &[RecvMeta]) {
        for (buffer, meta) in buffers.iter().zip(metas) {
            let queue = if self.nodes.contains_key(&meta.addr) { &mut self.of_nodes } else { &mut self.of_clients };
            queue.push_back(Datagram { meta: *meta, contents: buffer[..meta.len].into() });
            self.bytes += meta.len;
        }
    }

    /// Returns how many buffers it has filled. Each datagram fits, since quinn always passes the same buffers.
    fn pop_into(&mut self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let mut count = 0;
        while count < buffers.len()
            && let Some(Datagram { meta, contents }) = self.pop()
        {
            buffers[count][..meta.len].copy_from_slice(&contents);
            metas[count] = meta;
            self.bytes -= meta.len;
            count += 1;
        }
        count
    }

    fn pop(&mut self) -> Option<Datagram> {
        self.is_turn_of_nodes = !self.is_turn_of_nodes;
        if self.is_turn_of_nodes {
            self.of_nodes.pop_front().or_else(|| self.of_clients.pop_front())
        } else {
            self.of_clients.pop_front().or_else(|| self.of_nodes.pop_front())
        }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;
    use crate::transport::Endpoint;
    use crate::transport::tests::network::{Link, Network};

    /// A client sends the numbers below `count`, and then a node sends the next two. Returns them as they are received.
    async fn received_order(count: usize) -> Vec<usize> {
        let [own, client, node] = [1, 2, 3].map(|port| SocketAddr::new(Endpoint::SIMULATED_HOST, port));
        let network = Network::new(own, Link::FAST, 0);
        let socket = ReadAhead::new(network.bind(own), Arc::default());
        socket.backlog.queues().nodes.insert(node, Weak::new());

        let senders = [network.bind(client), network.bind(node)];
        for number in 0..count + 2 {
            let contents = &number.to_le_bytes();
            let transmit = Transmit { destination: own, ecn: None, contents, segment_size: None, src_ip: None };
            senders[usize::from(number >= count)].try_send(&transmit).unwrap();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;

        let mut numbers = Vec::new();
        while numbers.len() < count + 2 {
            let mut buffer = [0; size_of::<usize>()];
            let receiving = poll_fn(|context| {
                socket.poll_recv(context, &mut [IoSliceMut::new(&mut buffer)], &mut [RecvMeta::default()])
            });
            assert_eq!(tokio::task::coop::unconstrained(receiving).await.unwrap(), 1);
            numbers.push(usize::from_le_bytes(buffer));
        }
        assert_eq!(socket.backlog.queues().bytes, 0);
        numbers
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_overtakes_clients_but_does_not_shut_them_out() {
        assert_eq!(received_order(4).await, [4, 0, 5, 1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn reading_ahead_is_bounded() {
        let numbers = received_order(MAX_QUEUED_DATAGRAMS + 100).await;
        assert_eq!(numbers[..100], Vec::from_iter(0..100));
    }
}
