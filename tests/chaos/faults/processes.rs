//! Process faults: nodes are killed, paused, or given a wrong wall clock.

use std::time::Duration;

use futures_util::future::try_join_all;
use rand::RngExt as _;
use tokio::time::Instant;
use zraft_test_support::chaos::clock::{Clock, has_time, seconds_now};
use zraft_test_support::chaos::rules::Effect;

use super::network::both_ways;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// If a paused leader is not replaced within this time, the fault counts as having had no effect.
const MAX_REPLACEMENT: Duration = Duration::from_secs(10);
/// How long a resumed leader can hear only from clients. It steps down by itself within two election timeouts.
const CUT_AFTER_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for a wrong clock to show in the node's log.
const NOTICE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);
const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
const MONTH_SECONDS: i64 = 31 * DAY_SECONDS;
/// Maximum error allowed in a cluster's time. Clock jumps are at most 20 days.
const MAX_WRONG_SECONDS: i64 = 25 * DAY_SECONDS;

impl FaultContext<'_> {
    pub(super) async fn kill(mut self) -> FaultResult {
        let Some(claim) = self.world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let (node, nodes) = (claim.node, &self.world.nodes);
        let process = nodes.process(node)?;
        nodes.kill(node)?;
        tokio::time::sleep(self.duration.mul_f64(self.random.random())).await;
        nodes.start(node)?;
        self.world.admin.until_answers(node).await?;
        AppliedFault::on(node, format!("process {process} was killed, and process {} goes on", nodes.process(node)?))
    }

    pub(super) async fn stop_leader(mut self) -> FaultResult {
        let world = self.world;
        let cluster = &world.some_cluster(&mut self.random).name;
        let Some((leader, term)) = world.admin.leader(cluster).await else { return Ok(None) };
        let Some(_claim) = world.claim(leader) else { return Ok(None) };
        let begin = Instant::now();
        world.nodes.pause(leader)?;
        // Unless it is cut off too, it finds its successor's messages in its socket, and steps down before it sees a read.
        let others: Vec<_> = self.nodes().into_iter().filter(|node| *node != leader).collect();
        let cut =
            if self.random.random() { Some(self.begin(Effect::Cut, both_ways(&[leader], &others))) } else { None };

        let mut proof = String::new();
        while proof.is_empty() && begin.elapsed() < MAX_REPLACEMENT {
            tokio::time::sleep(POLL).await;
            if let Some((successor, _)) = world.admin.leader(cluster).await.filter(|(_, new)| *new > term) {
                let after = begin.elapsed().as_secs_f32();
                proof = format!("node {successor} replaced leader {leader} of {cluster} after {after:.1} s");
            }
        }
        tokio::time::sleep_until(begin + self.duration).await;
        world.nodes.resume(leader)?;
        if let Some(_cut) = cut {
            tokio::time::sleep(CUT_AFTER_PAUSE).await;
        }
        world.admin.until_answers(leader).await?;
        AppliedFault::on(leader, proof)
    }

    pub(super) async fn restart_all(self) -> FaultResult {
        let nodes = &self.world.nodes;
        let kill = async |all: &[usize]| all.iter().try_for_each(|node| nodes.kill(*node));
        self.all_down(kill, "were killed at once, and went on").await
    }

    /// Cuts the power to all disks, losing all unsynced data.
    pub(super) async fn power_cut(self) -> FaultResult {
        let nodes = &self.world.nodes;
        let cut = async |all: &[usize]| {
            all.iter().for_each(|node| nodes.may_end(*node));
            all.iter().try_for_each(|node| nodes.disk(*node).cut_power())?;
            all.iter().try_for_each(|node| nodes.end(*node))?;
            for node in all {
                nodes.disk(*node).mount_again().await?;
            }
            Ok(())
        };
        self.all_down(cut, "lost power at once, and all data that was not synced, and went on").await
    }

    async fn all_down(mut self, down: impl AsyncFnOnce(&[usize]) -> Result<(), String>, what: &str) -> FaultResult {
        let nodes = &self.world.nodes;
        let all: Vec<_> = (0..nodes.count()).collect();
        let claims: Vec<_> = all.iter().filter_map(|node| self.world.claim(*node)).collect();
        if claims.len() < all.len() {
            return Ok(None);
        }
        down(&all).await?;
        tokio::time::sleep(self.duration.mul_f64(self.random.random::<f64>() * 0.5)).await;
        all.iter().try_for_each(|node| nodes.start(*node))?;
        for node in &all {
            self.world.admin.until_answers(*node).await?;
        }
        let proof = format!("all {} nodes {what}", all.len());
        AppliedFault::of(all, proof)
    }

    /// Makes a node's clock jump, either while the node runs or before it starts. Then makes the node leader, since log
    /// time comes from the leader's clock.
    pub(super) async fn clock_jump(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        let offset = self.offset_seconds();
        let before = world.nodes.log(node)?.len();
        world.nodes.clock(node).set(offset)?;
        let how = if self.random.random_bool(0.3) {
            world.nodes.kill(node)?;
            world.nodes.start(node)?;
            world.admin.until_answers(node).await?;
            "was started with a clock that is wrong by"
        } else {
            "has a clock that jumped by"
        };
        let begin = Instant::now();
        let is_seen = self.lead_until_logged(node, before, offset).await?;
        tokio::time::sleep_until(begin + self.duration).await;
        // Either correct the clock or leave it wrong until its next jump.
        if self.random.random_bool(0.6) {
            world.nodes.clock(node).set(0)?;
        }
        let proof = format!("node {node} {how} {offset} s, as its log shows");
        AppliedFault::on(node, if is_seen { proof } else { String::new() })
    }

    /// Sets a clock far off for a while: a month ahead, or to 1970 as after a dead battery. Cluster time must not
    /// follow it.
    pub(super) async fn far_clock(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        let (offset, time) = if self.random.random_bool(0.5) {
            (MONTH_SECONDS, "a month ahead")
        } else {
            (HOUR_SECONDS - seconds_now(), "at 1970")
        };
        let before = world.nodes.log(node)?.len();
        let begin = Instant::now();
        let wrong = WrongClock::set(world.nodes.clock(node), offset)?;
        let how = if self.random.random_bool(0.5) {
            world.nodes.kill(node)?;
            world.nodes.start(node)?;
            "was started with its clock"
        } else {
            "had its clock"
        };
        let is_seen = self.lead_until_logged(node, before, offset).await?;
        tokio::time::sleep_until(begin + self.duration).await;
        drop(wrong);
        world.admin.until_answers(node).await?;
        try_join_all(world.clusters.iter().map(|cluster| self.check_time(&cluster.name))).await?;
        let proof = format!("node {node} {how} {time} for {:.0} s, as its log shows", begin.elapsed().as_secs_f32());
        AppliedFault::on(node, if is_seen { proof } else { String::new() })
    }

    /// Checks that a cluster's log time is roughly correct, using the time of its next snapshot.
    async fn check_time(&self, cluster: &str) -> Result<(), String> {
        let admin = &self.world.admin;
        let (leader, _) = admin.until_leader(cluster).await?;
        let last = admin.peer(cluster, leader).await.map_or(0, |peer| peer.last.0);
        let next_snapshot = async || {
            let (leader, _) = admin.leader(cluster).await?;
            admin.peer(cluster, leader).await.filter(|peer| peer.snapshot.0 > last)?.snapshot_time_ms
        };
        let time_ms = until_some(&format!("{cluster} has a snapshot beyond entry {last}"), next_snapshot).await?;
        let ahead_seconds = time_ms.cast_signed() / 1000 - seconds_now();
        if ahead_seconds.abs() > MAX_WRONG_SECONDS {
            return Err(format!(
                "the time of {cluster} is wrong by {ahead_seconds} s, though its nodes' clocks are not"
            ));
        }
        Ok(())
    }

    /// Transfers leadership back and forth until the node logs a line with this clock offset. Returns false on timeout.
    async fn lead_until_logged(&mut self, node: usize, before: usize, offset: i64) -> Result<bool, String> {
        let (world, begin) = (self.world, Instant::now());
        let mut is_seen = false;
        while begin.elapsed() < NOTICE && !is_seen {
            // Roles change whether or not the transfer succeeds, and the node logs that.
            let cluster = &world.some_cluster(&mut self.random).name;
            if let Some((leader, _)) = world.admin.leader(cluster).await {
                let (from, to) = if leader == node {
                    (node, self.random.random_range(0..world.nodes.count()))
                } else {
                    (leader, node)
                };
                // The target might be down or not a member. The next iteration tries another one.
                let _ = world.admin.transfer(cluster, from, to).await;
            }
            tokio::time::sleep(POLL).await;
            is_seen = world.nodes.log(node)?.get(before..).is_some_and(|log| has_time(log, seconds_now() + offset));
        }
        Ok(is_seen)
    }

    fn offset_seconds(&mut self) -> i64 {
        // Certificates are valid for longer than this in both directions. See `nodes`.
        let size = match self.random.random_range(0..3) {
            0 => self.random.random_range(2 * DAY_SECONDS..20 * DAY_SECONDS),
            1 => self.random.random_range(HOUR_SECONDS..DAY_SECONDS),
            _ => self.random.random_range(60..HOUR_SECONDS),
        };
        if self.random.random_bool(0.5) { size } else { -size }
    }
}

/// A wrong clock that is corrected when dropped.
struct WrongClock<'a>(&'a Clock);

impl<'a> WrongClock<'a> {
    fn set(clock: &'a Clock, offset_seconds: i64) -> Result<Self, String> {
        clock.set(offset_seconds).map(|()| Self(clock))
    }
}

impl Drop for WrongClock<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.set(0) {
            eprintln!("a clock stays wrong: {error}");
        }
    }
}
