//! Moves all clusters to nodes that their clients were never given, and checks that the clients follow.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep};
use zraft_test_support::chaos::rules::Effect;

use super::network::both_ways;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::MAX_WAIT;

/// How long the old nodes keep running after the clusters have left. Clients must learn the new members in this time.
const LINGER: Duration = Duration::from_secs(10);
/// Each poll scans the whole history.
const POLL: Duration = Duration::from_secs(1);

impl FaultContext<'_> {
    pub(super) async fn move_clusters(mut self) -> FaultResult {
        let world = self.world;
        let nodes = &world.nodes;
        let homes = self.memberships().await?;
        let reserves = vec![nodes.reserves().collect(); homes.len()];

        self.relocate(&homes, &reserves).await?;
        world.http_nodes.send_replace(nodes.addresses(nodes.reserves()));
        sleep(LINGER).await;

        // Unlike a killed process, a machine that is off does not even refuse connections.
        let old = self.nodes();
        let others: Vec<_> = nodes.reserves().chain([world.network.rules().clients()]).collect();
        let silence = self.begin(Effect::Cut, both_ways(&old, &others));
        old.iter().try_for_each(|node| nodes.kill(*node))?;
        let off_since = Instant::now();
        self.until_clients_succeed().await?;
        let seconds = off_since.elapsed().as_secs_f32();
        drop(silence);

        // The other faults expect the clusters on the regular nodes.
        old.iter().try_for_each(|node| nodes.start(*node))?;
        for node in &old {
            world.admin.until_answers(*node).await?;
        }
        self.relocate(&reserves, &homes).await?;
        world.http_nodes.send_replace(nodes.addresses(0..nodes.count()));
        let proof = format!("all clients followed their clusters, whose old nodes were off for {seconds:.0} s");
        AppliedFault::of(nodes.all().collect(), proof)
    }

    /// Returns the member nodes of each cluster, in ascending order.
    pub(super) async fn memberships(&self) -> Result<Vec<Vec<usize>>, String> {
        let world = self.world;
        let mut all = try_join_all(world.clusters.iter().map(|cluster| world.admin.members(&cluster.name))).await?;
        all.iter_mut().for_each(|members| members.sort_unstable());
        Ok(all)
    }

    /// Moves all clusters concurrently. Each replaces its peers either all at once, or one by one in a random order.
    async fn relocate(&mut self, from: &[Vec<usize>], to: &[Vec<usize>]) -> Result<(), String> {
        let world = self.world;
        world.http_nodes.send_replace(world.nodes.addresses(world.nodes.all()));

        let moves = world.clusters.iter().zip(from).zip(to).map(|((cluster, old), new)| {
            let mut old = old.clone();
            old.shuffle(&mut self.random);
            let first_step = if self.random.random() { new.len() } else { 1 };
            async move {
                for moved in first_step..=new.len() {
                    world.admin.set_members(&cluster.name, &[&new[..moved], &old[moved..]].concat()).await?;
                }
                Ok(())
            }
        });

        // A node deletes all compiled code that it does not use whenever it discards a peer.
        let targets: BTreeSet<_> = to.iter().flatten().collect();
        let provide_compiled = async {
            loop {
                targets.iter().for_each(|node| world.nodes.provide_compiled(**node));
                sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            never = provide_compiled => never,
            moved = try_join_all(moves) => moved.map(drop),
        }
    }

    /// Waits for the duration of the fault, and until each client has completed a new operation.
    async fn until_clients_succeed(&self) -> Result<(), String> {
        let since_ns = self.world.recorder.now_ns();
        let deadline = Instant::now() + MAX_WAIT;
        sleep(self.duration).await;
        loop {
            let stalled = self.world.recorder.stalled_clients(since_ns);
            if stalled.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("these clients are stranded since their clusters moved: {stalled:?}"));
            }
            sleep(POLL).await;
        }
    }
}
