//! Network faults: partitions, and lost, delayed, reordered or duplicated packets.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;
use zraft_test_support::chaos::rules::{Disturbance, Effect, Path, Rules};

use super::{AppliedFault, FaultContext, FaultResult};

/// If an isolated leader is not replaced within this time, the fault counts as having had no effect.
const MAX_REPLACEMENT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

/// Ends a disturbance when dropped.
pub(super) struct DisturbanceGuard {
    rules: Arc<Rules>,
    disturbance: Arc<Disturbance>,
}

impl DisturbanceGuard {
    /// Returns the number of packets affected so far.
    pub(super) fn affected(&self) -> u64 {
        self.disturbance.affected()
    }
}

impl Drop for DisturbanceGuard {
    fn drop(&mut self) {
        self.rules.stop(&self.disturbance);
    }
}

impl FaultContext<'_> {
    pub(super) fn nodes(&self) -> Vec<usize> {
        (0..self.world.nodes.count()).collect()
    }

    pub(super) fn begin(&self, effect: Effect, paths: Vec<Path>) -> DisturbanceGuard {
        let rules = Arc::clone(self.world.network.rules());
        DisturbanceGuard { disturbance: rules.begin(effect, paths), rules }
    }

    /// Disturbs `paths` for the duration of the fault. Returns the number of affected packets.
    async fn disturb(&self, effect: Effect, paths: Vec<Path>) -> u64 {
        let disturbed = self.begin(effect, paths);
        tokio::time::sleep(self.duration).await;
        disturbed.affected()
    }

    /// Returns all nodes in random order, and the number of nodes on the first side.
    fn split(&mut self) -> (Vec<usize>, usize) {
        let mut nodes = self.nodes();
        nodes.shuffle(&mut self.random);
        let side = self.random.random_range(1..nodes.len());
        (nodes, side)
    }

    pub(super) async fn partition_halves(mut self) -> FaultResult {
        let (nodes, side) = self.split();
        let (left, right) = nodes.split_at(side);
        let mut paths = both_ways(left, right);
        // Clients reach either all nodes or only those on the right.
        let suffix = if self.random.random_bool(0.5) {
            paths.extend(both_ways(&[self.world.network.rules().clients()], left));
            ", with clients on the right"
        } else {
            ""
        };
        let dropped = self.disturb(Effect::Cut, paths).await;
        let proof = dropped_packets(dropped, &format!("between {left:?} and {right:?}{suffix}"));
        AppliedFault::of(nodes, proof)
    }

    pub(super) async fn partition_one_way(mut self) -> FaultResult {
        let (nodes, _) = self.split();
        let (one, others) = (&nodes[..1], &nodes[1..]);
        let is_deaf = self.random.random_bool(0.5);
        let (from, to, what) = if is_deaf { (others, one, "does not hear") } else { (one, others, "is not heard") };
        let dropped = self.disturb(Effect::Cut, one_way(from, to)).await;
        AppliedFault::on(one[0], dropped_packets(dropped, &format!("node {} {what}", one[0])))
    }

    pub(super) async fn leader_alone(mut self) -> FaultResult {
        let cluster = &self.world.some_cluster(&mut self.random).name;
        let Some((leader, term)) = self.world.admin.leader(cluster).await else { return Ok(None) };
        let others: Vec<_> = self.nodes().into_iter().filter(|node| *node != leader).collect();
        let begin = Instant::now();
        let disturbed = self.begin(Effect::Cut, both_ways(&[leader], &others));
        let mut proof = String::new();
        while proof.is_empty() && begin.elapsed() < MAX_REPLACEMENT {
            tokio::time::sleep(POLL).await;
            if let Some((successor, _)) = self.world.admin.leader(cluster).await.filter(|(_, new)| *new > term) {
                let after = begin.elapsed().as_secs_f32();
                let dropped = disturbed.affected();
                let what = format!("node {successor} replaced leader {leader} of {cluster} after {after:.1} s");
                proof = dropped_packets(dropped, &what);
            }
        }
        tokio::time::sleep_until(begin + self.duration).await;
        AppliedFault::on(leader, proof)
    }

    pub(super) async fn bridge(mut self) -> FaultResult {
        let (nodes, _) = self.split();
        let (bridge, rest) = (nodes[0], &nodes[1..]);
        let (left, right) = rest.split_at(rest.len() / 2);
        let dropped = self.disturb(Effect::Cut, both_ways(left, right)).await;
        let proof = dropped_packets(dropped, &format!("{left:?} and {right:?} have only node {bridge} in common"));
        AppliedFault::of(nodes, proof)
    }

    pub(super) async fn clients_cut(mut self) -> FaultResult {
        let cluster = &self.world.some_cluster(&mut self.random).name;
        let Some((leader, _)) = self.world.admin.leader(cluster).await else { return Ok(None) };
        let clients = [self.world.network.rules().clients()];
        let (paths, what) = match self.random.random_range(0..3) {
            0 => (one_way(&clients, &[leader]), "do not reach"),
            1 => (one_way(&[leader], &clients), "do not hear"),
            _ => (both_ways(&clients, &[leader]), "are cut from"),
        };
        let dropped = self.disturb(Effect::Cut, paths).await;
        AppliedFault::on(leader, dropped_packets(dropped, &format!("the clients {what} leader {leader} of {cluster}")))
    }

    pub(super) async fn loss(mut self) -> FaultResult {
        let percent = self.random.random_range(3..30);
        let lost = self.disturb(Effect::Lose { percent }, self.world.network.rules().everywhere()).await;
        AppliedFault::of(self.nodes(), counted(lost, &format!("packets lost, {percent}% of all")))
    }

    pub(super) async fn delay(mut self) -> FaultResult {
        let (by_ms, jitter_ms) = (self.random.random_range(10..150), self.random.random_range(5..100));
        let effect = Effect::Delay { by: Duration::from_millis(by_ms), jitter: Duration::from_millis(jitter_ms) };
        let delayed = self.disturb(effect, self.world.network.rules().everywhere()).await;
        let proof = counted(delayed, &format!("packets delayed by {by_ms} to {} ms", by_ms + jitter_ms));
        AppliedFault::of(self.nodes(), proof)
    }

    pub(super) async fn reorder(mut self) -> FaultResult {
        let (percent, by_ms) = (self.random.random_range(5..40), self.random.random_range(5..80));
        let effect = Effect::HoldBack { percent, by: Duration::from_millis(by_ms) };
        let overtaken = self.disturb(effect, self.world.network.rules().everywhere()).await;
        let proof = counted(overtaken, &format!("packets overtaken, {percent}% held back for {by_ms} ms"));
        AppliedFault::of(self.nodes(), proof)
    }

    pub(super) async fn duplicate(mut self) -> FaultResult {
        let percent = self.random.random_range(10..60);
        let effect = Effect::Repeat { percent, within: Duration::from_millis(300) };
        let repeated = self.disturb(effect, self.world.network.rules().everywhere()).await;
        AppliedFault::of(self.nodes(), counted(repeated, &format!("packets duplicated, {percent}% of all")))
    }
}

pub(super) fn one_way(from: &[usize], to: &[usize]) -> Vec<Path> {
    from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))).collect()
}

pub(super) fn both_ways(left: &[usize], right: &[usize]) -> Vec<Path> {
    [one_way(left, right), one_way(right, left)].concat()
}

fn dropped_packets(count: u64, what: &str) -> String {
    counted(count, &format!("packets dropped: {what}"))
}

/// Formats a count, or returns an empty string if it is zero.
fn counted(count: u64, what: &str) -> String {
    if count == 0 { String::new() } else { format!("{count} {what}") }
}
