//! Creates one name on two sets of nodes at the same time, during a partition or a kill, while clients write to that name.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt as _;
use tokio::time::sleep;
use zraft::client::{CreateError, Created, Kv, NewCluster};
use zraft::protocol::PeerStatus;
use zraft_test_support::chaos::rules::Effect;

use super::network::both_ways;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::world::World;

const ROUNDS: usize = 6;
/// Each creation, and the failure, begins at a random moment within this time.
const SPREAD: Duration = Duration::from_millis(150);
const PARTITION: Duration = Duration::from_millis(1500);
const PACE: Duration = Duration::from_millis(50);
const DELETE_TIMEOUT: Duration = Duration::from_secs(8);

/// What happens during a round.
#[derive(Clone, Copy)]
enum Failure {
    None,
    /// The regular nodes are cut off from the reserves.
    Partition,
    Kill(usize),
}

impl FaultContext<'_> {
    pub(super) async fn rival_names(mut self) -> FaultResult {
        let (tag, all) = (self.random.random::<u32>(), self.world.nodes.all());
        let mut created = 0;
        for round in 0..ROUNDS {
            let failure = [Failure::None, Failure::Partition, Failure::Kill(self.random.random_range(all.clone()))];
            created += usize::from(self.race(&format!("rival-{tag}-{round}"), failure[round % failure.len()]).await?);
        }
        let proof = format!("{created} of {ROUNDS} contested names were taken, each once");
        AppliedFault::of(all.collect(), if created > 0 { proof } else { String::new() })
    }

    /// Returns whether a cluster was created. It is deleted again.
    async fn race(&mut self, name: &str, failure: Failure) -> Result<bool, String> {
        let delays = [(); 3].map(|()| SPREAD.mul_f64(self.random.random()));
        let (world, sides) = (self.world, [self.nodes(), self.world.nodes.reserves().collect()]);
        sides[1].iter().for_each(|node| world.nodes.provide_compiled(*node));

        let is_over = Cell::new(false);
        let racing = async {
            let creations = sides.iter().zip(delays).map(|(side, delay)| self.create_kv(name, side, delay));
            let outcomes = tokio::join!(join_all(creations), self.fail_after(delays[2], failure, &sides));
            // The writers get some turns with the winner.
            sleep(10 * PACE).await;
            is_over.set(true);
            outcomes
        };
        let writers = world.nodes.all().map(|node| self.write_by_name(name, node, &is_over));
        let ((results, failed), written) = tokio::join!(racing, join_all(writers));
        failed?;

        let written: Vec<_> = written.into_iter().collect::<Result<_, _>>()?;
        let is_taken = self.check_rivals(name, &sides, &results, &written.concat()).await?;
        self.delete_named(name).await?;
        Ok(is_taken)
    }

    pub(super) async fn create_kv(&self, name: &str, nodes: &[usize], delay: Duration) -> Result<Created, CreateError> {
        let World { admin, clusters, .. } = self.world;
        let kv = clusters.iter().find(|cluster| cluster.name == "kv").expect("a workload uses it");
        let peers = nodes.iter().map(|node| admin.peer_on(name, *node)).collect();
        sleep(delay).await;
        admin.client().create(NewCluster::new(peers, kv.builds[0].clone())).await
    }

    async fn fail_after(&self, delay: Duration, failure: Failure, sides: &[Vec<usize>; 2]) -> Result<(), String> {
        sleep(delay).await;
        match failure {
            Failure::None => {}
            Failure::Partition => {
                let _cut = self.begin(Effect::Cut, both_ways(&sides[0], &sides[1]));
                sleep(PARTITION).await;
            }
            Failure::Kill(node) => {
                self.world.nodes.kill(node)?;
                self.world.nodes.start(node)?;
                self.world.admin.until_answers(node).await?;
            }
        }
        Ok(())
    }

    /// Writes to whichever cluster a node finds for the name. Returns the keys whose writes were acknowledged.
    async fn write_by_name(&self, name: &str, node: usize, is_over: &Cell<bool>) -> Result<Vec<String>, String> {
        let (kv, mut written) = (Kv::new(self.world.stranger(name, node)?), Vec::new());
        while !is_over.get() {
            let key = format!("{node}/{}", written.len());
            if kv.put(key.as_str(), "").await.is_ok() {
                written.push(key);
            }
            sleep(PACE).await;
        }
        Ok(written)
    }

    /// Checks that at most one cluster exists, that its creator was not told otherwise, and that it has all writes.
    async fn check_rivals(
        &self,
        name: &str,
        sides: &[Vec<usize>; 2],
        results: &[Result<Created, CreateError>],
        written: &[String],
    ) -> Result<bool, String> {
        let peers = self.peers_named(name).await?;
        let clusters: BTreeSet<_> = peers.iter().map(|(_, peer)| peer.cluster).collect();
        if clusters.len() > 1 || results.iter().all(Result::is_ok) {
            return Err(format!("{name} was created twice: {results:?}"));
        }
        for (side, result) in sides.iter().zip(results) {
            let exists = peers.iter().any(|(node, _)| side.contains(node));
            if exists != result.is_ok() && !matches!(result, Err(CreateError::Unknown(_))) {
                return Err(format!("{name} has peers on nodes {side:?}: {exists}; its creator was told {result:?}"));
            }
        }

        let kv = Kv::new(self.world.admin.session(name));
        for key in written {
            if until_some("the winner answers", async || kv.get(key.as_str()).await.ok()).await?.is_none() {
                return Err(format!("the write of {key} has reached another cluster named {name}"));
            }
        }
        Ok(!peers.is_empty())
    }

    pub(super) async fn delete_named(&self, name: &str) -> Result<(), String> {
        let admin = &self.world.admin;
        until_some(&format!("{name} is deleted"), async || {
            let peers = self.peers_named(name).await.ok()?;
            let Some((_, first)) = peers.first() else { return Some(()) };
            // The next round shows whether this has worked.
            let _ = admin.client().delete_by_force(&first.peer, DELETE_TIMEOUT).await;
            None
        })
        .await
    }

    /// Returns the peers of that name, with their nodes. All nodes have answered, and have started their peers.
    async fn peers_named(&self, name: &str) -> Result<Vec<(usize, PeerStatus)>, String> {
        let mut peers = Vec::new();
        for node in self.world.nodes.all() {
            let started = async || self.world.admin.status(node).await.filter(|status| status.starting == 0);
            let status = until_some(&format!("node {node} has started its peers"), started).await?;
            peers.extend(status.peers.into_iter().filter(|peer| peer.peer.name() == name).map(|peer| (node, peer)));
        }
        Ok(peers)
    }
}
