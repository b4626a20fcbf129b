//! A node: one process that hosts members of many clusters.
//!
//! A *peer* is a cluster's member on this node. It has two parts: a `Replica`, which is Raft plus the waiting clients,
//! without I/O; and a *machine*, which is the cluster's WebAssembly component and its state. A single task, the *event
//! loop*, owns all replicas. Everything else runs alongside it and sends it events.
//!
//! # Threads
//!
//! | thread | what it owns | what it waits for |
//! |---|---|---|
//! | `zraft-node` | all replicas (`event_loop`), all connections (`server`, `network`) | events and packets |
//! | `zraft-transfer` | the QUIC endpoint for snapshots (`snapshot_transfer`) | snapshots to send or to receive |
//! | `zraft-http` | the TCP listener (`http`), if there is one | requests of probes, monitoring and browsers |
//! | `store-writer` | the write-ahead log (`crate::store`) | commit batches |
//! | `store-database` | the database behind the write-ahead log (`crate::store`) | the writer |
//! | `zraft-guest-N` | one peer's machine at a time (`workers::pool`) | jobs, fair among peers |
//! | `zraft-read` | a large snapshot that a machine restores (`workers::read_ahead`) | room for the next blocks |
//! | `zraft-snapshot` | the machine that writes a snapshot (`workers::snapshot`) | snapshots that are due |
//! | `zraft-canary` | a canary's machine (`workers::canary`) | what the peer's machine has applied |
//! | `zraft-restore` | the machine of a cluster that is created from a backup (`restoration`) | the client's upload |
//! | `zraft-prepare` | a component that was sent here (`coordinator`) | the child process that compiles it |
//! | `zraft-free` | the large state of a service that nobody needs any more (`service_state`) | nothing |
//! | tokio's blocking pool | one read of old log entries, or of a file, each | the disk |
//!
//! They communicate through bounded queues. The event loop never blocks on the store or on a worker, while both may
//! block on the event loop, so there is no deadlock. No lock is held across an await.
//!
//! # The life of a write
//!
//! 1. `server::multiplexed` decodes the request, and sends the event loop an `Event::Write` with a `ReplyTo`.
//! 2. `event_loop::requests` registers the client under a ticket, and passes the write to the replica.
//! 3. `event_loop::effects` carries out the replica's effects: log writes, messages to followers, and machine jobs.
//! 4. `event_loop::completions` notifies the replica when the entry is durable, and when the machine has applied it.
//! 5. `EventLoop::answer_client` in `event_loop::requests` replies to the ticket's client through its `ReplyTo`.
//!
//! # Where to look
//!
//! | subject | files |
//! |---|---|
//! | how the node starts | `start`, `startup_progress` |
//! | who stops the node | [`Stopper`] asks for it, `event_loop::shutdown` drains the node, `EventLoop::close` ends it |
//! | how far a follower lags, and when it was heard | `HostedPeer::followers` in `peer::status`, `event_loop::status` |
//! | what a peer is, and what it knows of its cluster | `peer` |
//! | creating and deleting clusters | `coordinator::{create, delete}`, `reservations`, `event_loop::hosting` |
//! | changing a cluster's members | `coordinator::members`, `event_loop::membership`, `peer::membership` |
//! | peers that have left their cluster | `peer::removal_check`, `event_loop::removal_check` |
//! | recovery without a majority, and changed addresses | `offline`, `event_loop::recovery` |
//! | leader transfer | `event_loop::leader_transfer` |
//! | upgrades, canaries and missing components | `coordinator`, then `event_loop::{upgrade, canary, components}` |
//! | backups | `server::backups`, `event_loop::backup`; restored by `coordinator::restore`, `restoration` |
//! | session streams | `event_loop::sessions`, `session_events` |
//! | live queries | `event_loop::live_queries`, `peer::live_clients`, `workers::live_queries` |
//! | clusters that nobody uses | `event_loop::quiescence`, `liveness`, `wakes` |
//! | files that were put back to an older copy | `store_histories`, `event_loop::replacement` |
//! | damage in the states of services | `scrub`, `workers::machine::lost_state` |
//! | full disks, wrong clocks, renewed certificates | `disk_space`, `clock`, `certificates` |
//! | clusters that mix processor architectures | `architectures` |
//! | what monitoring is told | `event_loop::metrics`, `peer::metrics`, `latencies`; `http::metrics` makes text of it |
//! | what nodes send each other | `wire`; `formats` tests the bytes |
//!
//! # How the files depend on each other
//!
//! `event`, `plan`, `replies` and `wire` define what the parts say to each other, and import no handler. The state of
//! the event loop is in `event_loop::state`; the other files of that folder add methods to it, one subject each.
//! `tests/tidy` fails when more than a few files import each other in a circle.

mod components;
mod config;
mod coordinator;
mod error;
mod event_loop;
mod http;
mod messages;
mod network;
mod offline;
mod peer;
mod restoration;
mod safety;
mod server;
mod service_state;
mod snapshot_transfer;
mod startup;
mod telemetry;
#[cfg(test)]
mod tests;
mod timing;
mod workers;

use std::thread::JoinHandle;

use tokio::sync::mpsc;

pub use config::settings::{Issuers, Origins, Settings};
pub(crate) use config::settings::{parse_millis, parse_size, parse_switch, path_parser};
pub use config::{Config, ConfigError, HttpConfig, HttpTls, Isolation, Listen, LogFormat, Tuning};
pub use error::NodeError;
pub(crate) use http::possible_connections;
pub use messages::wire::{Introduction, PeerRecord};
pub use offline::inspect::{NodeCheck, NodeLog, default_snapshot_dir};
pub use offline::{LostPeers, Readdressed, Recovery, StoppedNode, WrongAddresses};
pub(crate) use snapshot_transfer::rate_limit::RateLimiter;

use crate::node::messages::event::{Event, MAX_EVENTS};
use crate::node::startup::start::run;
use crate::transport::Role;
use crate::types::NodeAddr;

/// A running node.
pub struct Node {
    address: NodeAddr,
    events: mpsc::Sender<Event>,
    thread: JoinHandle<Result<(), NodeError>>,
}

impl Node {
    /// Checks that a node could start with this configuration: that its certificate, directories and addresses are
    /// usable, and that components can run. Changes nothing. Like a real start, it reads the whole log. Returns whether
    /// the node is already running, in which case the log is not checked.
    ///
    /// # Errors
    /// The error with which [`start`](Self::start) would fail.
    pub fn check(config: &Config) -> Result<bool, NodeError> {
        check_identity(config)?;
        startup::check::run(config)
    }

    /// Starts a node and returns once it accepts connections. Blocks until its files are open, which can take a long
    /// time.
    ///
    /// # Errors
    /// [`NodeError`] if the certificate, the files or an address cannot be used.
    pub fn start(config: Config) -> Result<Self, NodeError> {
        check_identity(&config)?;
        let address = config.node.clone();
        let (events, inbox) = mpsc::channel(MAX_EVENTS);
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let sender = events.clone();
        let thread = std::thread::Builder::new().name("zraft-node".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = runtime.block_on(run(config, sender, inbox, ready));
            // A component call that never returns must not prevent the node from exiting.
            runtime.shutdown_background();
            result
        })?;
        match is_ready.recv() {
            Ok(()) => Ok(Self { address, events, thread }),
            Err(_) => match thread.join() {
                Ok(Err(error)) => Err(error),
                Ok(Ok(())) | Err(_) => Err(NodeError::Panicked),
            },
        }
    }

    /// The advertised address.
    #[must_use]
    pub fn address(&self) -> &NodeAddr {
        &self.address
    }

    /// A handle that can stop the node from another thread.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper { events: self.events.clone() }
    }

    /// Waits until the node has stopped or failed.
    ///
    /// # Errors
    /// [`NodeError`] if the node failed.
    pub fn wait(self) -> Result<(), NodeError> {
        self.thread.join().map_err(|_| NodeError::Panicked)?
    }

    /// Stops the node as [`Stopper::stop`] does, and waits until it has stopped.
    ///
    /// # Errors
    /// [`NodeError`] if the node had already failed.
    pub fn stop(self) -> Result<(), NodeError> {
        self.stopper().stop();
        self.wait()
    }

    /// Stops the node as [`Stopper::stop_now`] does, and waits until it has stopped.
    ///
    /// # Errors
    /// [`NodeError`] if the node had already failed.
    pub fn stop_now(self) -> Result<(), NodeError> {
        self.stopper().stop_now();
        self.wait()
    }
}

/// Checks that the certificate was issued for the advertised address.
fn check_identity(config: &Config) -> Result<(), NodeError> {
    let identity = config.credentials.identity();
    if identity == Some(&Role::Node(config.node.clone())) {
        return Ok(());
    }
    let found = identity.map_or_else(|| "nobody".to_owned(), ToString::to_string);
    Err(NodeError::WrongCertificate { node: config.node.clone(), found })
}

/// Stops a node.
#[derive(Clone)]
pub struct Stopper {
    events: mpsc::Sender<Event>,
}

impl Stopper {
    /// Shuts the node down gracefully: it transfers leadership, redirects clients to other nodes, and completes open
    /// requests, for up to five seconds. A second call stops it immediately. Must not be called from async code.
    pub fn stop(&self) {
        // Sending only fails if the node has already stopped.
        let _ = self.events.blocking_send(Event::Stop);
    }

    /// Stops the node immediately. Acknowledged writes are already durable, but the other nodes have to detect its
    /// absence themselves. Must not be called from async code.
    pub fn stop_now(&self) {
        let _ = self.events.blocking_send(Event::StopNow);
    }
}
