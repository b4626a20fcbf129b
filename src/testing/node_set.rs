//! The nodes of one test, with their ports and files. All methods block.

use std::io;
use std::net::UdpSocket;
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::server::node::{Listen, NodeError};
use crate::store::StoreError;
use crate::tools::local::{LocalCluster, LocalConfig, LocalError, bind};
use crate::wasm::{Compiler, SharedCode};

/// Twice the default, so that a busy machine causes few elections.
const ELECTION_TIMEOUT_MS: u64 = 1_000;

/// With the default, a node reserves 1 TiB of address space, and a process has room for only about a hundred.
const INSTANCE_CACHE_BYTES: usize = 16 << 20;

/// How long a restart waits for the locks on the node's files.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// More datagrams than a socket's buffer holds.
const MAX_STALE_DATAGRAMS: usize = 1 << 16;

static SHARED_CODE: LazyLock<SharedCode> = LazyLock::new(SharedCode::default);

/// The fields are dropped in order, so the nodes stop before their files are deleted.
pub(super) struct NodeSet {
    local: LocalCluster,
    /// Each node gets a duplicate, so that no other test can take its port while it is stopped.
    sockets: Vec<UdpSocket>,
    _dir: TempDir,
}

impl NodeSet {
    pub(super) fn start(count: usize) -> Result<Self, LocalError> {
        let dir = TempDir::with_prefix("zraft-test-")
            .map_err(|error| LocalError::Setup(format!("cannot create a temporary directory: {error}")))?;
        let sockets: Vec<_> = (0..count).map(|_| bind(0)).collect::<Result<_, _>>()?;
        let duplicates = sockets.iter().map(duplicate).collect::<Result<_, _>>()?;

        let local = LocalCluster::start(dir.path(), duplicates, config())?;
        Ok(Self { local, sockets, _dir: dir })
    }

    pub(super) fn local(&self) -> &LocalCluster {
        &self.local
    }

    pub(super) fn stop(&mut self, number: usize) -> Result<(), LocalError> {
        if let Some(node) = self.local.take_node(number) {
            node.stop_now()?;
        }
        Ok(())
    }

    pub(super) fn restart(&mut self, number: usize) -> Result<(), LocalError> {
        self.stop(number)?;

        // A child process of another test holds copies of the locks from its fork until its exec.
        let deadline = Instant::now() + UNLOCK_TIMEOUT;
        loop {
            match self.local.start_node_on(number, Listen::Socket(duplicate(&self.sockets[number])?)) {
                Err(LocalError::Node(NodeError::Store(StoreError::InUse { .. }))) if Instant::now() < deadline => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                started => return started,
            }
        }
    }
}

/// The settings for many nodes in one process.
fn config() -> LocalConfig {
    let mut config = LocalConfig::new(Compiler::InProcess);
    config.tuning.election_timeout_ms = ELECTION_TIMEOUT_MS;
    config.tuning.busy_poll = false;
    config.options.io_threads = NonZeroUsize::MIN;
    config.options.instance_cache_bytes = INSTANCE_CACHE_BYTES;
    config.options.shared_code = Some(&SHARED_CODE);
    // A node must not refuse writes because of the memory of other tests.
    config.options.memory_limit_bytes = Some(0);
    config
}

/// Returns a socket for a starting node, without the datagrams that arrived while the node was stopped.
fn duplicate(socket: &UdpSocket) -> Result<UdpSocket, LocalError> {
    let failed = |error: io::Error| LocalError::Setup(format!("a socket failed: {error}"));
    socket.set_nonblocking(true).map_err(failed)?;
    for _ in 0..MAX_STALE_DATAGRAMS {
        if socket.recv_from(&mut [0]).is_err() {
            break;
        }
    }
    socket.try_clone().map_err(failed)
}
