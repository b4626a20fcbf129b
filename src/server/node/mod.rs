//! Runs a node inside your program. A node hosts members of many clusters.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = zraft::node::Node::start_from_file("zraft.toml")?;
//! println!("the node listens on {}", node.address());
//! // The node has its own threads, so your program can do its work here.
//! node.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! The file is the one that `zraft serve --config` reads, and `zraft config example` prints all its settings. Other
//! nodes, the command line and [`connect`](crate::connect()) reach an embedded node like any other.
//! `examples/embedded.rs` is a whole program.
//!
//! Starting and stopping block, so async code calls them through `tokio::task::spawn_blocking`. The node logs through
//! `tracing`, and leaves signals to your program.
//!
//! For tests, [`TestNodes`](crate::testing::TestNodes) starts nodes without any files of yours.

// A *peer* is a cluster's member on this node. It has two parts: a `Replica`, which is Raft plus the waiting clients,
// without I/O; and a *machine*, which is the cluster's WebAssembly component and its state. A single task, the *event
// loop*, owns all replicas. Everything else runs alongside it and sends it events.
//
// # Threads
//
// | thread | job |
// |---|---|
// | `zraft-node` | runs the event loop, and on a small machine the established QUIC connections too |
// | `zraft-http`, or `zraft-io` and `zraft-network` | serve the connections of QUIC and HTTP (`io_threads`) |
// | `zraft-transfer` | sends and receives snapshots on a separate QUIC endpoint (`snapshot_transfer`) |
// | `store-writer` | writes and syncs the write-ahead log (`crate::store`) |
// | `store-database` | moves entries from the write-ahead log into the database (`crate::store`) |
// | `zraft-guest-N` | applies entries and runs queries, taking the peers in turn (`workers::pool`) |
// | `zraft-snapshot` | writes the snapshots of backends, at low priority (`workers::pool`) |
// | `zraft-commit-N` | commits the states of services to their databases (`workers::pool`) |
// | `zraft-archive` | one upload to an archive, at low priority (`archiving`) |
// | tokio's blocking pool | reads old log entries, and does other file I/O |
//
// Other threads exist only for the duration of one task:
//
// | thread | task |
// |---|---|
// | `zraft-prepare` | compiles an uploaded component in a child process, and test-starts it (`coordinator`) |
// | `zraft-restore` | restores a new cluster's state from an uploaded backup (`workers::restoration`) |
// | `zraft-canary` | runs a canary (`workers::canary`) |
// | `zraft-trial` | tries a hand-over or an upgrade on a copy of a backend (`workers::backend::trial`) |
// | `zraft-read` | reads ahead in a large snapshot while a backend restores it (`workers::backend::read_ahead`) |
// | `zraft-prefetch` | loads the cold pages that a batch of a service will read (`workers::service::prefetch`) |
// | `zraft-free` | frees a large service state that is no longer needed (`workers::service_state`) |
//
// The threads communicate through bounded queues. The store and the workers can block on the event loop, but it never
// blocks on them, so they cannot deadlock. No lock is held across an await.
//
// `ARCHITECTURE.md` follows a write through these threads, and has the usual failures.
//
// # Rarer failures
//
// - **All replicas restart on an engine that computes other outcomes.** They agree with each other, so each service
//   checks its replay against a chain that its node has recorded (`replica/replay_check.rs`). `tests/fuel` pins the
//   fuel that the logs of 0.4.0 depend on. Later entries do not depend on it.
// - **The state of a service is missing or damaged** on one node. Reads and a scrub find the damage
//   (`store/disk/verified_storage.rs`, `store/state/scrub.rs`). The peer rebuilds the state from its log if it still
//   can, and otherwise goes into quarantine (`workers/service/lost_state.rs`). So does a backend whose snapshot is
//   damaged, unless its machine still runs and can write another (`workers/backend/damage.rs`).
// - **A majority is lost permanently.** An operator turns one peer into a cluster of one (`raft/recovery.rs`). Its
//   node informs former members that return (`node/event_loop/recovery.rs`). The peer continues from a snapshot at a
//   higher index, as after a restore (`node/offline/timeline.rs`).
// - **Addresses change.** Logs keep the old addresses, since the hash chain covers them. Raft's configurations get the
//   current ones when they are read (`PersistentState::moved`).
// - **A write or a sync fails.** The node stops, and its next start reads from the disk instead of the page cache
//   (`store/disk/page_cache.rs`).
// - **The disk is full.** The node refuses writes early (`node/safety/disk_space.rs`), and retries a checkpoint that
//   finds no room (`replica/snapshots.rs`).
// - **The memory is full.** Leaders refuse writes to backends that grow (`memory/policy.rs`), a machine that does not
//   fit anyway is dropped (`workers/memory.rs`), and services share a budget (`memory/shares.rs`).
// - **A clock is wrong.** The node uses the majority's time (`clocks.rs`). A log that is ahead follows the monotonic
//   clock (`raft/log_clock.rs`).
// - **A coordinator dies** while it creates or changes a cluster. Its reservations expire. A membership change that is
//   in the log completes without it.
// - **A client's link is slow.** Its timeouts count from the last bytes that arrived (`client/connection/timeout.rs`).
//   A session whose pings wait behind data also pings on another QUIC stream (`client/session/keepalive.rs`). For
//   older clients, the node takes a backlog that keeps arriving for a ping (`node/rpc/multiplexed.rs`).
// - **A link between nodes is slow.** Heartbeats have their own stream, and continue while appends are unanswered
//   (`raft/progress.rs`). Congestion control keeps the routers' queues short, and tolerates random loss
//   (`transport/quic/congestion.rs`).
//
// # Where to look
//
// | directory | subject |
// |---|---|
// | `startup` | starting a node |
// | `rpc` | incoming connections, and the requests of the HTTP listener |
// | `messages` | what the parts of a node send to each other and to other nodes |
// | `event_loop`, `peer` | the event loop, with one file per subject, and its state for each peer |
// | `coordinator` | operations that span nodes: creating, restoring, changing, upgrading and deleting clusters |
// | `backup` | a backup from the files of a running peer |
// | `archiving` | the tasks with which leaders upload to the archives of their clusters |
// | `snapshot_transfer` | sending snapshots to other nodes |
// | `safety` | guards against full disks and damaged data |
// | `hints` | saving what the node has learned about other nodes and their clusters |
// | `offline` | inspecting and repairing the files of a stopped node |
//
// A subject that spans directories usually has a file of the same name in each: an upgrade, for example, is in
// `coordinator::upgrade` and `event_loop::upgrade`.

mod archiving;
mod backup;
mod coordinator;
mod error;
mod event_loop;
mod hints;
mod io_threads;
mod messages;
mod network;
mod offline;
mod peer;
mod rpc;
mod safety;
mod snapshot_transfer;
mod startup;
#[cfg(test)]
mod tests;
mod timing;

use std::path::Path;
use std::thread::JoinHandle;

pub use crate::archive::Location as ArchiveLocation;
pub use crate::server::config::options::NodeOptions;
pub(crate) use crate::server::config::settings::extended::AllSettings;
pub use crate::server::config::settings::{ArchiveTargets, Issuers, Origins, Settings, TargetLocations};
pub(crate) use crate::server::config::settings::{parse_millis, parse_size, parse_switch, path_parser};
pub use crate::server::config::{
    Config, ConfigError, HttpConfig, HttpTls, Isolation, Listen, LogFormat, Tuning, default_snapshot_dir,
};
pub(crate) use crate::server::http::possible_connections;
pub use crate::server::outbound::{Endpoints, EndpointsError};
pub use error::{NodeError, StartError};
pub use messages::wire::{Introduction, PeerRecord};
pub(crate) use offline::backup::backup_header;
pub use offline::inspect::{NodeCheck, NodeLog};
pub(crate) use offline::records::{RecordedChain, RecordedChains};
pub use offline::{LostPeers, Readdressed, Recovery, RecoveryError, StoppedNode, WrongAddresses};

use crate::server::node::io_threads::IoThreads;
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::startup::start::run;
use crate::transport::Role;
use crate::types::NodeAddr;
use crate::wasm::Compiler;

/// A running node. Dropping this handle does not stop it.
pub struct Node {
    address: NodeAddr,
    events: LoopHandle,
    thread: JoinHandle<Result<(), NodeError>>,
}

impl Node {
    /// Starts a node from the TOML file that `zraft serve --config` reads, and blocks until it accepts connections.
    ///
    /// Unlike `zraft serve`, it takes no settings from the environment. It also compiles components in this process, where
    /// `compile_memory_bytes` and `compile_deadline_ms` do not apply, so upload only components that you trust.
    ///
    /// # Errors
    /// [`StartError`] if the settings are invalid, or the certificate, the files or an address cannot be used.
    pub fn start_from_file(path: impl AsRef<Path>) -> Result<Self, StartError> {
        let settings = AllSettings::load(path.as_ref())?;
        settings.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));

        let options = settings.options()?;
        let config = settings.into_config(Compiler::InProcess).map_err(ConfigError::from)?;
        Ok(Self::start_with(config, options)?)
    }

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
        Self::start_with(config, NodeOptions::default())
    }

    /// Starts a node whose clusters can keep archives in these targets.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_with_targets(config: Config, targets: TargetLocations) -> Result<Self, NodeError> {
        Self::start_with(config, NodeOptions::default().archive_targets(targets))
    }

    /// Starts a node with further options.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_with(config: Config, options: NodeOptions) -> Result<Self, NodeError> {
        check_identity(&config)?;
        let address = config.node.clone();
        let (events, inbox) = LoopHandle::channel();
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let sender = events.clone();
        let thread = std::thread::Builder::new().name("zraft-node".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let io_threads = IoThreads::start(options.io_threads)?;
            let runtimes = io_threads.runtimes(runtime.handle());
            let result = runtime.block_on(run(config, options, runtimes, sender, inbox, ready));
            drop(io_threads);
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
    events: LoopHandle,
}

impl Stopper {
    /// Shuts the node down gracefully: it transfers leadership, redirects clients to other nodes, and completes open
    /// requests, for up to five seconds. A second call stops it immediately. Must not be called from async code.
    pub fn stop(&self) {
        // Sending only fails if the node has already stopped.
        let _ = self.events.blocking_send(LocalEvent::Stop);
    }

    /// Stops the node immediately. Acknowledged writes are already durable, but the other nodes have to detect its
    /// absence themselves. Must not be called from async code.
    pub fn stop_now(&self) {
        let _ = self.events.blocking_send(LocalEvent::StopNow);
    }
}
