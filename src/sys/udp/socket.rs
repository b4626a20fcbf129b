//! A socket for quinn that avoids three system calls of a request:
//!
//! - A read that does not fill its buffers has emptied the socket, so no second read needs to find that out.
//! - The runtime watches the socket for room only while it is full. Otherwise each sent datagram would wake its poller.
//! - The small datagrams of many connections can share one call ([`Batch`]).

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::batch::Batch;
use super::{MAX_RECEIVE_SEGMENTS, Sending};

/// How long senders wait for room in a full socket that cannot be watched, as when too many files are open.
const FULL_PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Socket {
    this: Weak<Self>,
    runtime: Handle,
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// While it is not empty, a task is about to flush it.
    batch: Option<Mutex<Batch>>,
    /// While this is set, a task waits for room in the socket's buffer, and then notifies `has_room`.
    is_full: AtomicBool,
    has_room: Arc<Notify>,
}

impl Socket {
    pub(super) fn new(socket: UdpSocket, sending: Sending) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        let io = watch(socket, Interest::READABLE)?;
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            runtime: Handle::current(),
            io,
            state,
            batch: (sending == Sending::InBatches).then(Mutex::default),
            is_full: AtomicBool::new(false),
            has_room: Arc::default(),
        }))
    }

    /// Fails only if the socket is full. Other errors count as lost packets.
    fn send_alone(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.state.send(self.io.get_ref().into(), transmit)
    }

    fn send_in_batch(&self, batch: &mut Batch, transmit: &Transmit<'_>) -> io::Result<()> {
        let is_suitable = Batch::is_suitable(transmit);
        // No datagram may overtake the batch: QUIC would take the earlier ones for lost.
        if !is_suitable || batch.is_full() {
            self.flush(batch)?;
        }
        if !is_suitable {
            return self.send_alone(transmit);
        }

        if batch.is_empty() {
            let this = self.shared();
            self.runtime.spawn(async move { this.flush_or_wait() });
        }
        batch.push(transmit);
        Ok(())
    }

    fn flush(&self, batch: &mut Batch) -> io::Result<()> {
        batch.flush(self.io.get_ref(), |transmit| self.send_alone(transmit))
    }

    fn flush_or_wait(&self) {
        if self.batch().is_some_and(|mut batch| self.flush(&mut batch).is_err()) {
            self.wait_for_room();
        }
    }

    /// Holds back all senders until the socket has room again.
    fn wait_for_room(&self) {
        if self.is_full.swap(true, Ordering::SeqCst) {
            return;
        }
        let this = self.shared();
        self.runtime.spawn(async move {
            if this.writable().await.is_err() {
                tokio::time::sleep(FULL_PAUSE).await;
            }
            this.is_full.store(false, Ordering::SeqCst);
            this.flush_or_wait();
            this.has_room.notify_waiters();
        });
    }

    async fn writable(&self) -> io::Result<()> {
        let duplicate = watch(self.io.get_ref().try_clone()?, Interest::WRITABLE)?;
        duplicate.writable().await.map(drop)
    }

    fn batch(&self) -> Option<MutexGuard<'_, Batch>> {
        Some(self.batch.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a socket exists only in its Arc")
    }
}

#[allow(unsafe_code)]
fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: a socket owns its descriptor, and this module never replaces the socket inside an `AsyncFd`.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, has_room: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = match self.batch() {
            Some(mut batch) => self.send_in_batch(&mut batch, transmit),
            None => self.send_alone(transmit),
        };
        sent.inspect_err(|_| self.wait_for_room())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.io.poll_read_ready(context))?;
            match self.state.recv(self.io.get_ref().into(), buffers, metas) {
                Ok(count) => {
                    if count < buffers.len().min(BATCH_SIZE) {
                        readiness.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readiness.clear_ready(),
                // Such an error is about one datagram, and would end the endpoint.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(MAX_RECEIVE_SEGMENTS)
    }
}

/// Tells one connection when it may send.
#[derive(Debug)]
struct Poller {
    socket: Arc<Socket>,
    has_room: Option<Pin<Box<OwnedNotified>>>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, has_room } = &mut *self;
        while socket.is_full.load(Ordering::SeqCst) {
            match has_room {
                // The future gets each notification from its creation on, so the flag is checked again after that.
                None => *has_room = Some(Box::pin(Arc::clone(&socket.has_room).notified_owned())),
                Some(notified) => {
                    ready!(notified.as_mut().poll(context));
                    *has_room = None;
                }
            }
        }
        *has_room = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn open(sending: Sending) -> Arc<Socket> {
        Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), sending).unwrap()
    }

    fn send(from: &Socket, to: &Socket, contents: &[u8]) {
        let destination = to.local_addr().unwrap();
        from.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }).unwrap();
    }

    /// Returns the sizes of the next datagrams.
    async fn receive(socket: &Socket, count: usize) -> Vec<usize> {
        let (mut buffers, mut metas) = (vec![[0; 2_000]; BATCH_SIZE], [RecvMeta::default(); BATCH_SIZE]);
        let mut buffers: Vec<_> = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
        let mut sizes = Vec::new();
        while sizes.len() < count {
            let receiving = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut metas));
            let received = tokio::time::timeout(Duration::from_secs(30), receiving).await.unwrap().unwrap();
            sizes.extend(metas[..received].iter().map(|meta| meta.len));
        }
        sizes
    }

    #[tokio::test]
    async fn datagrams_arrive_in_order_whatever_their_number_and_size() {
        let (sender, receiver) = (open(Sending::InBatches), open(Sending::Immediately));
        for count in [1, BATCH_SIZE, 2 * BATCH_SIZE + 1, 3] {
            let sizes: Vec<_> = (1..=count).map(|number| if number % 40 == 2 { 2_000 } else { number }).collect();
            sizes.iter().for_each(|size| send(&sender, &receiver, &vec![0; *size]));
            assert_eq!(receive(&receiver, count).await, sizes);
        }
    }

    /// A socket on loopback never fills, so this test declares it full.
    #[tokio::test]
    async fn senders_wait_until_a_full_socket_has_room() {
        let socket = open(Sending::InBatches);
        let mut pollers = [(); 2].map(|()| Arc::clone(&socket).create_io_poller());
        socket.wait_for_room();
        for poller in &mut pollers {
            assert!(poll_fn(|context| Poll::Ready(poller.as_mut().poll_writable(context))).await.is_pending());
        }

        for poller in &mut pollers {
            let waiting = poll_fn(|context| poller.as_mut().poll_writable(context));
            tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap().unwrap();
        }
    }
}
