//! Cluster faults: membership changes, leadership transfers, upgrades, and a follower that needs a snapshot.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::Instant;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::work::{accounts, counter};

/// Maximum time to keep a follower paused while waiting for it to need a snapshot.
const MAX_AWAY: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(200);

impl FaultContext<'_> {
    /// Removes a peer, possibly the leader, and adds a new one on the same node or on a node that had none.
    pub(super) async fn members(mut self) -> FaultResult {
        let admin = &self.world.admin;
        let cluster = &self.world.some_cluster(&mut self.random).name;
        let members = admin.members(cluster).await?;
        let mut spare = (0..self.world.nodes.count()).filter(|node| !members.contains(node));
        let Some(leaves) = members.choose(&mut self.random).copied().filter(|_| members.len() > 1) else {
            return Ok(None);
        };
        let others: Vec<_> = members.iter().copied().filter(|member| *member != leaves).collect();
        if let Some(joins) = spare.next().filter(|_| self.random.random_bool(0.6)) {
            admin.set_members(cluster, &[&others[..], &[joins]].concat()).await?;
            let proof = format!("the peer of {cluster} on node {joins} replaced that on node {leaves}");
            return AppliedFault::of(vec![leaves, joins], proof);
        }
        admin.set_members(cluster, &others).await?;
        tokio::time::sleep(self.duration.mul_f64(0.5)).await;
        admin.set_members(cluster, &members).await?;
        AppliedFault::on(leaves, format!("the peer of {cluster} on node {leaves} left, and a new one joined"))
    }

    /// Transfers leadership of random clusters to random peers.
    pub(super) async fn transfer(mut self) -> FaultResult {
        let admin = &self.world.admin;
        let begin = Instant::now();
        let (mut nodes, mut count) = (Vec::new(), 0);
        while begin.elapsed() < self.duration {
            let cluster = &self.world.some_cluster(&mut self.random).name;
            let Some((leader, _)) = admin.leader(cluster).await else { continue };
            let members = admin.members(cluster).await?;
            let to = members.into_iter().filter(|member| *member != leader).choose(&mut self.random);
            // The transfer can fail if the target is down or another peer wins an election first.
            if let Some(to) = to
                && admin.transfer(cluster, leader, to).await.is_ok()
            {
                count += 1;
                nodes.extend([leader, to].iter().filter(|node| !nodes.contains(*node)).copied().collect::<Vec<_>>());
            }
            tokio::time::sleep(POLL).await;
        }
        let proof = if count == 0 { String::new() } else { format!("leadership transferred {count} times") };
        AppliedFault::of(nodes, proof)
    }

    /// Upgrades a running cluster to another build of its component. The one that is most like an application gets
    /// the most upgrades.
    pub(super) async fn upgrade(mut self) -> FaultResult {
        let cluster = match self.world.clusters.iter().find(|cluster| cluster.name == accounts::CLUSTER) {
            Some(accounts) if self.random.random_bool(0.3) => accounts,
            _ => self.world.some_cluster(&mut self.random),
        };
        let admin = &self.world.admin;
        let (leader, _) = admin.until_leader(&cluster.name).await?;
        if cluster.name == counter::HIDDEN.cluster {
            let is_refused = admin.is_upgrade_refused(&cluster.name, leader, &cluster.builds[1]).await;
            let proof = if is_refused { format!("{} refused an upgrade", cluster.name) } else { String::new() };
            return AppliedFault::of(admin.members(&cluster.name).await?, proof);
        }

        let runs = admin.peer(&cluster.name, leader).await.map(|peer| peer.component);
        let others = cluster.builds.iter().filter(|build| runs != Some(zraft::types::Digest::of(build)));
        let Some(build) = others.choose(&mut self.random) else { return Ok(None) };
        let entry = admin.upgrade(&cluster.name, build).await?;
        // `None` means that an earlier attempt succeeded but its response was lost.
        let entry = entry.map_or(String::new(), |entry| format!(" at entry {entry}"));
        let proof = format!("{} upgraded to another build{entry}", cluster.name);
        AppliedFault::of(admin.members(&cluster.name).await?, proof)
    }

    /// Pauses a follower until the leader has compacted the entries that the follower needs next.
    pub(super) async fn snapshot(mut self) -> FaultResult {
        let world = self.world;
        let cluster = if self.random.random_bool(0.7) {
            world.busiest_cluster().await
        } else {
            &world.some_cluster(&mut self.random).name
        };
        let (leader, _) = world.admin.until_leader(cluster).await?;
        let members = world.admin.members(cluster).await?;
        let followers = members.into_iter().filter(|member| *member != leader);
        let Some(claim) = followers.choose(&mut self.random).and_then(|node| world.claim(node)) else {
            return Ok(None);
        };
        let node = claim.node;
        let Some(before) = world.admin.peer(cluster, node).await else { return Ok(None) };
        let begin = Instant::now();
        world.nodes.pause(node)?;
        let mut first = 0;
        while first <= before.last.0 + 1 && begin.elapsed() < MAX_AWAY {
            tokio::time::sleep(POLL).await;
            if let Some((leader, _)) = world.admin.leader(cluster).await {
                first = world.admin.peer(cluster, leader).await.map_or(first, |peer| peer.first.0);
            }
        }
        world.nodes.resume(node)?;
        world.admin.until_answers(node).await?;
        if first <= before.last.0 + 1 {
            return AppliedFault::on(node, String::new());
        }
        let what = format!("the peer of {cluster} on node {node} has a snapshot up to {first} or later");
        let has_snapshot = async || world.admin.peer(cluster, node).await.filter(|peer| peer.snapshot.0 + 1 >= first);
        let peer = until_some(&what, has_snapshot).await?;
        let away = begin.elapsed().as_secs_f32();
        let (last, snapshot) = (before.last, peer.snapshot);
        let proof =
            format!("node {node} was paused for {away:.0} s at entry {last} of {cluster}, and got snapshot {snapshot}");
        AppliedFault::on(node, proof)
    }
}
