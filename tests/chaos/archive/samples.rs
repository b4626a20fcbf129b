//! Records the hash chains that live peers report, without looking at the archives.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;

use crate::background::Stop;
use crate::world::World;

const INTERVAL: Duration = Duration::from_millis(250);

/// The hash chain that a peer had at an entry.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Sample {
    pub index: u64,
    pub chain: String,
}

/// The samples of each cluster, by its name.
pub type Samples = BTreeMap<String, BTreeSet<Sample>>;

/// Polls all nodes until it is stopped. Each has its own loop, so that one that hangs does not thin out the samples.
pub async fn collect(world: Rc<World>, stop: Stop) -> Samples {
    let of_nodes = join_all(world.nodes.all().map(|node| poll(&world, node, &stop))).await;
    let mut samples = Samples::new();
    for (cluster, sample) in of_nodes.into_iter().flatten() {
        samples.entry(cluster).or_default().insert(sample);
    }
    samples
}

async fn poll(world: &World, node: usize, stop: &Stop) -> Vec<(String, Sample)> {
    let mut samples = Vec::new();
    while !stop.is_due() {
        for peer in world.admin.status(node).await.into_iter().flat_map(|status| status.peers) {
            // A damaged peer is allowed to differ from its cluster.
            if peer.applied.0 > 0 && peer.quarantine.is_none() && peer.stopped.is_none() {
                let sample = Sample { index: peer.applied.0, chain: peer.chain.to_string() };
                samples.push((peer.peer.name().to_owned(), sample));
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
    samples
}
