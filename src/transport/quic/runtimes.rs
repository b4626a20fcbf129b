//! Which runtime does which work of an endpoint, and how a connection gets to its own.
//!
//! quinn drives each connection by a task on the runtime that accepts it. But only the handshake shows whether the other
//! side is a node, whose link must not wait behind the handshakes of clients. So that task can move once, afterwards.

use std::cell::Cell;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep_until};

use super::task_group::{Spawner, Task};
use crate::sys::udp::{self, Sending};
use crate::transport::Protocol;

/// The runtimes of an endpoint. Any of them can be the same.
#[derive(Clone, Debug)]
pub(crate) struct Runtimes {
    /// Reads the socket, and drives the links between nodes.
    pub(crate) network: Handle,
    pub(crate) handshakes: Handle,
    /// Drives all other connections.
    pub(crate) clients: Handle,
}

impl Runtimes {
    pub(super) fn current() -> Self {
        Self { network: Handle::current(), handshakes: Handle::current(), clients: Handle::current() }
    }

    /// The runtime of an established connection.
    pub(crate) fn of(&self, protocol: Protocol) -> &Handle {
        match protocol {
            Protocol::Peer | Protocol::PeerV1 => &self.network,
            Protocol::Client | Protocol::Bulk | Protocol::Snapshot => &self.clients,
        }
    }
}

tokio::task_local! {
    /// Tells the task that is spawned next where to move.
    static DESTINATION: Cell<Option<oneshot::Receiver<Handle>>>;
}

/// Moves the task of a connection to another runtime. If this is dropped, the task stays.
pub(super) struct Mover(oneshot::Sender<Handle>);

impl Mover {
    /// Runs `accept`, which makes quinn spawn the task of a connection.
    pub(super) fn of<T>(accept: impl FnOnce() -> T) -> (Self, T) {
        let (sender, destination) = oneshot::channel();
        (Self(sender), DESTINATION.sync_scope(Cell::new(Some(destination)), accept))
    }

    pub(super) fn move_to(self, runtime: &Handle) {
        if runtime.id() != Handle::current().id() {
            // An error means that the connection has already ended.
            drop(self.0.send(runtime.clone()));
        }
    }
}

/// tokio for quinn, with tasks that can move.
#[derive(Debug)]
pub(super) struct QuicRuntime {
    pub(super) sending: Sending,
    pub(super) spawner: Spawner,
}

impl quinn::Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(at.into()))))
    }

    fn spawn(&self, mut task: Task) {
        let Ok(Some(destination)) = DESTINATION.try_with(Cell::take) else { return self.spawner.spawn(task) };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                Ok(runtime) = destination => drop(runtime.spawn(task)),
                () = &mut task => {}
            }
        });
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        udp::register(socket, self.sending)
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// A timer that follows its task to another runtime.
#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        // Postponing a timer does not involve its runtime. Anything else does, so it might as well be the current one.
        if self.0.is_elapsed() || at < self.0.deadline().into_std() {
            self.0.set(sleep_until(at.into()));
        } else {
            self.0.as_mut().reset(at.into());
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}
