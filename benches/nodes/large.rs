//! Fills a kv cluster with a large state, on which it measures a node's start and a backup.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft::client::Client;
use zraft::protocol::PeerStatus;
use zraft::types::PeerId;
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime};
use crate::load::{self, Puts};
use crate::{backup, start};

/// Roughly the most that a kv cluster holds with these values and the default memory budget.
pub const FULL_MEGABYTES: usize = 740;

/// The size of each value.
const VALUE_BYTES: usize = 4 << 10;
const KEY_BYTES: usize = 12;

const NODES: usize = 3;
const NAME: &str = "kv";
/// The cluster counts as quiet once nothing has changed for this long.
const QUIET: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(50);

/// Runs the benchmarks, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, megabytes: usize) -> bool {
    let runtime = runtime();
    let mut large = runtime.block_on(Large::load(&dir.join("nodes"), megabytes));
    let starts_soon = start::measure(&runtime, &mut large);
    runtime.block_on(backup::measure(&large, dir)) && starts_soon
}

/// Returns the number of entries in a state of this size, counting both keys and values.
fn entries(megabytes: usize) -> usize {
    megabytes * 1_000_000 / (KEY_BYTES + VALUE_BYTES)
}

/// Three nodes with a cluster whose state has been loaded.
pub struct Large {
    pub nodes: Nodes,
    pub peers: Vec<PeerId>,
    client: Client,
}

impl Large {
    /// Starts the nodes and writes the state.
    async fn load(dir: &Path, megabytes: usize) -> Self {
        let mut nodes = Nodes::prepare(NODES);
        nodes.keep_data_in(dir);
        (0..NODES).for_each(|number| nodes.start_node(number));
        nodes.create(NAME, "kv", &[]);

        let puts = Puts::new(load::kv(&nodes, NAME), entries(megabytes), VALUE_BYTES);
        let begun = Instant::now();
        let loaded = async {
            while puts.begun() < entries(megabytes) {
                tokio::time::sleep(LOOK).await;
            }
        };
        puts.at_full_speed(loaded).await;
        println!("{megabytes} MB were loaded in {:.1} s", begun.elapsed().as_secs_f64());
        Self { peers: nodes.peers(NAME), client: nodes.client(), nodes }
    }

    /// Returns a load of small puts to a thousand keys.
    pub fn small_puts(&self) -> Puts {
        Puts::new(load::kv(&self.nodes, NAME), 1000, 128)
    }

    pub async fn status(&self, number: usize) -> PeerStatus {
        let peer = &self.peers[number];
        let status = match self.client.status(peer.node()).await {
            Ok(status) => status,
            // After a restart, the first call can still use the connection to the killed process.
            Err(_) => self.client.status(peer.node()).await.unwrap(),
        };
        status.peers.into_iter().find(|status| status.peer == *peer).unwrap()
    }

    /// Waits until all replicas have applied the same entries and none is writing a snapshot.
    pub async fn until_quiet(&self) {
        let (mut before, mut since) = (Vec::new(), Instant::now());
        while since.elapsed() < QUIET {
            tokio::time::sleep(LOOK).await;
            let mut now = Vec::new();
            for number in 0..NODES {
                let status = self.status(number).await;
                let process = Process(self.nodes.process_id(number));
                now.push((status.applied, status.snapshot, process.time_of("zraft-snapshot")));
            }
            let is_equal = now.iter().all(|(applied, ..)| *applied == now[0].0);
            if !is_equal || now != before {
                (before, since) = (now, Instant::now());
            }
        }
    }
}
