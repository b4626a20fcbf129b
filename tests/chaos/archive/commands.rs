//! Runs the commands with which an operator manages and reads archives.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::samples::Sample;
use crate::admin::MAX_WAIT;
use crate::nodes::Nodes;
use crate::world::World;

/// Clock faults can move a cluster's time by weeks, and nothing may expire.
const RETENTION: &str = "3650d";

/// An archive, as `zraft archive list` describes it.
#[derive(Deserialize)]
pub struct Listing {
    /// The name of its cluster.
    pub peer: String,
    pub location: String,
    pub windows: Vec<Window>,
}

/// Consecutive entries that can be restored.
#[derive(Debug, Deserialize)]
pub struct Window {
    pub timeline: u64,
    pub first: u64,
    pub last: u64,
}

impl Listing {
    /// Returns the window that has an entry.
    pub fn window_of(&self, index: u64) -> Option<&Window> {
        self.windows.iter().find(|window| (window.first..=window.last).contains(&index))
    }
}

/// Starts archiving a cluster, and waits for its first base.
pub async fn turn_on(world: &World, cluster: &str) -> Result<(), String> {
    ask_leader(world, cluster, &["archive", "on", "--retention", RETENTION]).await
}

/// Waits until the leader reports that the archive has all that it has applied.
pub async fn wait(world: &World, cluster: &str) -> Result<(), String> {
    ask_leader(world, cluster, &["archive", "status", "--wait"]).await
}

async fn ask_leader(world: &World, cluster: &str, command: &[&str]) -> Result<(), String> {
    let (leader, _) = world.admin.until_leader(cluster).await?;
    let (peer, timeout_ms) = (world.admin.peer_on(cluster, leader).to_string(), MAX_WAIT.as_millis().to_string());
    world.nodes.zraft_async(&[command, &[&peer, "--timeout-ms", &timeout_ms]].concat()).await.map(drop)
}

/// Lists all archives.
pub fn list(nodes: &Nodes) -> Result<Vec<Listing>, String> {
    let target = nodes.archive_target().path();
    nodes.zraft(&["archive", "list", &target.to_string_lossy(), "--json"])?.lines().map(parse).collect()
}

/// Fails if an object of the archive is damaged or missing.
pub fn verify(nodes: &Nodes, archive: &Listing) -> Result<(), String> {
    nodes.zraft(&["archive", "verify", &archive.location]).map(drop)
}

/// Restores the state as of an entry.
pub fn restore(nodes: &Nodes, archive: &Listing, index: u64) -> Result<Sample, String> {
    parse(&nodes.zraft(&["replay", &archive.location, "--at", &index.to_string(), "--json"])?)
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T, String> {
    serde_json::from_str(line).map_err(|error| format!("zraft printed {}: {error}", line.trim()))
}
