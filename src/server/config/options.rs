//! The options of a node that [`Config`](super::Config) has no fields for.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::archive::Location;
use crate::protocol::resources::NodeResources;
use crate::server::config::archive_targets::TargetLocations;
use crate::server::outbound::Endpoints;
use crate::store::DEFAULT_STATE_CACHE_BYTES;
use crate::types::NodeAddr;
use crate::wasm::{DEFAULT_INSTANCE_CACHE_BYTES, SharedCode};

/// Up to this many CPUs, a node is faster if its clients share the event loop's thread.
const MAX_CPUS_OF_SMALL_MACHINE: usize = 4;

/// More I/O threads than this would wait for the event loop.
const MAX_DEFAULT_IO_THREADS: usize = 16;

/// Further options of a node, for [`Node::start_with`](crate::server::node::Node::start_with). Later versions add their
/// options here, which breaks no program.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub(crate) archive_targets: TargetLocations,
    pub(crate) endpoints: Endpoints,
    pub(crate) seed_nodes: BTreeSet<NodeAddr>,
    pub(crate) zone: Option<String>,
    pub(crate) ready_grace: Duration,
    pub(crate) io_threads: NonZeroUsize,
    pub(crate) instance_cache_bytes: usize,
    pub(crate) state_cache_bytes: usize,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) tunnel_listen: Option<SocketAddr>,
    pub(crate) shared_code: Option<&'static SharedCode>,
    /// Set until `zraft dev` has deployed its components. The node is not ready meanwhile.
    pub(crate) is_deploying: Arc<AtomicBool>,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            archive_targets: TargetLocations::new(),
            endpoints: Endpoints::default(),
            seed_nodes: BTreeSet::new(),
            zone: None,
            ready_grace: Duration::from_secs(10),
            io_threads: default_io_threads(std::thread::available_parallelism().map_or(1, usize::from)),
            instance_cache_bytes: DEFAULT_INSTANCE_CACHE_BYTES,
            state_cache_bytes: DEFAULT_STATE_CACHE_BYTES,
            memory_limit_bytes: None,
            tunnel_listen: None,
            shared_code: None,
            is_deploying: Arc::default(),
        }
    }
}

fn default_io_threads(cpus: usize) -> NonZeroUsize {
    let threads = NonZeroUsize::new(MAX_DEFAULT_IO_THREADS.min(cpus / 2));
    threads.filter(|_| cpus > MAX_CPUS_OF_SMALL_MACHINE).unwrap_or(NonZeroUsize::MIN)
}

impl NodeOptions {
    /// Sets the places where clusters can keep their archives. Default: none.
    #[must_use]
    pub fn archive_targets(self, archive_targets: TargetLocations) -> Self {
        Self { archive_targets, ..self }
    }

    /// Sets the endpoints that clusters can call, and the secrets of their webhooks. Default: none.
    #[must_use]
    pub fn endpoints(self, endpoints: Endpoints) -> Self {
        Self { endpoints, ..self }
    }

    /// Makes the node join the fleet of these nodes: advertised addresses, or a DNS name that several share. The list may
    /// include the node itself. Any node of a fleet answers for any cluster. One that starts without peers is ready only
    /// once the others have said which clusters count on it. Default: none.
    #[must_use]
    pub fn seed_nodes(self, nodes: impl IntoIterator<Item = NodeAddr>) -> Self {
        Self { seed_nodes: nodes.into_iter().collect(), ..self }
    }

    /// Sets the zone of the node. Placement gives no zone the majority of a cluster. Default: a zone of its own.
    #[must_use]
    pub fn zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()).filter(|zone| !zone.is_empty()), ..self }
    }

    /// Sets how long a node that starts without peers waits for leaders to reach it. Default: 10 s.
    #[must_use]
    pub fn ready_grace(self, ready_grace: Duration) -> Self {
        Self { ready_grace, ..self }
    }

    /// Sets the number of threads for QUIC and HTTP. With one, the established QUIC connections share the event loop's
    /// thread. Default: one for up to four CPUs, and otherwise half of the CPUs, up to 16.
    #[must_use]
    pub fn io_threads(self, io_threads: NonZeroUsize) -> Self {
        Self { io_threads, ..self }
    }

    /// Sets the memory for the idle instances of all services, in bytes. Default: 128 MiB.
    #[must_use]
    pub fn instance_cache_bytes(self, instance_cache_bytes: usize) -> Self {
        Self { instance_cache_bytes, ..self }
    }

    /// Sets the memory in which each service caches the pages of its state, in bytes. Default: 32 MiB.
    #[must_use]
    pub fn state_cache_bytes(self, state_cache_bytes: usize) -> Self {
        Self { state_cache_bytes, ..self }
    }

    /// Sets the memory that the whole process may use, in bytes, or 0 for no limit. Near it, the node refuses writes to
    /// clusters that grow, and new peers. Default: the limit of the process's cgroup, or else the machine's memory.
    #[must_use]
    pub fn memory_limit_bytes(self, memory_limit_bytes: u64) -> Self {
        Self { memory_limit_bytes: Some(memory_limit_bytes), ..self }
    }

    /// Makes the node accept [tunnels](crate::client::Client::with_tunnel) at this TCP address. Default: none.
    #[must_use]
    pub fn tunnel_listen(self, address: SocketAddr) -> Self {
        Self { tunnel_listen: Some(address), ..self }
    }

    /// Describes the archive targets that should be directories, and are not. Blocks on the file system.
    pub(crate) fn target_warnings(&self) -> Vec<String> {
        let warning = |(name, location): (_, &Location)| {
            let Location::Directory(path) = location else { return None };
            let advice = if path.to_string_lossy().contains(':') {
                "write a bucket as s3://bucket/prefix, and a network file system as its mount point"
            } else {
                "create or mount it"
            };
            (!path.is_dir())
                .then(|| format!("the archive target '{name}' is {location}, which is not a directory: {advice}"))
        };
        self.archive_targets.iter().filter_map(warning).collect()
    }

    pub(crate) fn resources(&self) -> NodeResources {
        let archive_targets = self.archive_targets.keys().map(ToString::to_string).collect();
        NodeResources { archive_targets, ..self.endpoints.resources() }
    }

    /// What is probably a mistake, for the node with this address.
    pub(crate) fn warning(&self, node: &NodeAddr) -> Option<&'static str> {
        if self.seed_nodes.is_empty() && self.zone.is_some() {
            return Some("zone has no effect without seed_nodes");
        }
        (self.seed_nodes.len() == 1 && self.seed_nodes.contains(node)).then_some(
            "seed_nodes names only this node, so with an empty disk it could report ready too early; add another node",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_io_threads_follow_the_cpus() {
        assert_eq!([1, 2, 4, 5, 8, 32, 192].map(|cpus| default_io_threads(cpus).get()), [1, 1, 1, 2, 4, 16, 16]);
    }
}
