//! Deletes clusters by force while some of their nodes are down. The clusters are on the reserve nodes.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;
use zraft::client::fleet::Nodes;
use zraft::client::{Kv, MembershipError};
use zraft::protocol::RequestError;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::{MAX_WAIT, until_some};

/// The longest pause between the starts of two nodes. It is enough for an election.
const MAX_START_PAUSE: Duration = Duration::from_secs(4);

/// Each cluster has this key from its beginning.
const FIRST_KEY: &str = "first";

impl FaultContext<'_> {
    pub(super) async fn missed_deletion(mut self) -> FaultResult {
        let world = self.world;
        let (name, members) = self.create_on_reserves().await?;
        let backup = world.scratch.path().join("deleted.backup").display().to_string();
        let peer_on = |node| world.admin.peer_on(&name, node).to_string();
        world.nodes.zraft_async(&["backup", &peer_on(members[0]), &backup]).await?;

        let missed = if self.random.random_bool(0.75) { &members[1..] } else { &members[2..] };
        self.kill_nodes(missed)?;
        self.delete_partly(&name, members[0]).await?;
        let home = self.random.random_range(0..world.nodes.count());
        let restore = ["create", &peer_on(home), "--from", &backup, "--skip-silent", "--if-absent"];
        world.nodes.zraft_async(&restore).await?;

        // Sometimes no node that knows of the deletion runs when the others return.
        let restarted = match self.random.random_range(0..3) {
            0 => Vec::new(),
            1 => vec![members[0]],
            _ => world.nodes.all().filter(|node| !missed.contains(node)).collect(),
        };
        self.kill_nodes(&restarted)?;
        let order = self.start_in_any_order([missed, &restarted].concat()).await?;

        for node in missed {
            self.until_reached(*node, home).await?;
        }
        self.check_one_cluster(&name, home).await?;
        for node in missed {
            world.nodes.zraft_async(&["delete", &peer_on(*node), "--leftover", "--yes"]).await?;
        }
        self.check_key(&name, home, FIRST_KEY).await?;
        self.delete_named(&name).await?;

        let proof =
            format!("nodes {missed:?} missed a deletion; after starts of {order:?} its successor got all writes");
        AppliedFault::of(order, proof)
    }

    pub(super) async fn stale_deletion(mut self) -> FaultResult {
        let world = self.world;
        let (name, members) = self.create_on_reserves().await?;
        let (stale, others) = (members[0], &members[1..]);
        world.nodes.kill(stale)?;

        let what = if self.random.random() {
            world.admin.set_members(&name, others).await?;
            self.kill_nodes(others)?;
            "a removed peer"
        } else {
            self.kill_nodes(others)?;
            let data = world.nodes.data(others[0]).display().to_string();
            world.nodes.zraft_async(&["store", "recover", &data, "--peer", &name, "--yes"]).await?;
            "the stale side of a recovery"
        };

        // Nothing can tell this peer that its cluster has continued without it.
        self.start_in_any_order(vec![stale]).await?;
        self.delete_partly(&name, stale).await?;
        let order = self.start_in_any_order(others.to_vec()).await?;
        for node in others {
            self.until_reached(*node, stale).await?;
        }
        self.check_one_cluster(&name, others[0]).await?;
        self.delete_named(&name).await?;
        AppliedFault::of(members, format!("{what} was deleted; after starts of {order:?} the live cluster served"))
    }

    /// Returns the name of a new cluster, and its nodes in a random order.
    async fn create_on_reserves(&mut self) -> Result<(String, Vec<usize>), String> {
        let world = self.world;
        let name = format!("deleted-{}", self.random.random::<u32>());
        let mut members: Vec<_> = world.nodes.reserves().collect();
        members.shuffle(&mut self.random);
        members.iter().for_each(|node| world.nodes.provide_compiled(*node));

        for node in world.nodes.all() {
            self.until_reached(members[0], node).await?;
        }
        self.create_kv(&name, &members, Duration::ZERO).await.map_err(|error| format!("{name}: {error}"))?;
        self.write_key(&name, members[0], FIRST_KEY).await?;
        world.admin.until_equal(&name).await?;
        Ok((name, members))
    }

    async fn delete_partly(&self, name: &str, node: usize) -> Result<(), String> {
        let peer = self.world.admin.peer_on(name, node);
        let delete = async || self.world.admin.client().delete_by_force(&peer, MAX_WAIT).await;
        match delete().await {
            Err(MembershipError::Failed(RequestError::PartlyDeleted { .. })) => Ok(()),
            // The client reaches a node that was just down through another one, which a second fault can cut off. The
            // retry then fails whether or not the first attempt has worked, and the caller's checks judge the result.
            Err(MembershipError::Unknown(_)) => {
                drop(delete().await);
                Ok(())
            }
            other => Err(format!("the deletion of {peer} should have missed a node: {other:?}")),
        }
    }

    fn kill_nodes(&self, nodes: &[usize]) -> Result<(), String> {
        nodes.iter().try_for_each(|node| self.world.nodes.kill(*node))
    }

    /// Returns the order.
    async fn start_in_any_order(&mut self, mut nodes: Vec<usize>) -> Result<Vec<usize>, String> {
        nodes.shuffle(&mut self.random);
        for node in &nodes {
            if self.random.random() {
                sleep(MAX_START_PAUSE.mul_f64(self.random.random())).await;
            }
            self.world.nodes.start(*node)?;
        }
        for node in &nodes {
            self.world.admin.until_answers(*node).await?;
        }
        Ok(nodes)
    }

    /// Waits until `other` has answered a poll of `node`.
    async fn until_reached(&self, node: usize, other: usize) -> Result<(), String> {
        let addresses = self.world.nodes.addresses(self.world.nodes.all());
        let fleet = self.world.admin.client().fleet(Nodes::from(addresses[node].clone()));
        until_some(&format!("node {node} reaches node {other}"), async || {
            let listed = fleet.nodes().await.ok()?;
            listed.iter().any(|it| it.node == addresses[other] && it.silence.is_none()).then_some(())
        })
        .await
    }

    /// Checks that each node takes writes for the name, and that they reach the cluster on `home`.
    async fn check_one_cluster(&self, name: &str, home: usize) -> Result<(), String> {
        // The reserve nodes come first, since they have just returned.
        for node in self.world.nodes.all().rev() {
            let key = format!("through node {node}");
            self.write_key(name, node, &key).await?;
            self.check_key(name, home, &key).await?;
        }
        self.check_key(name, home, FIRST_KEY).await
    }

    async fn write_key(&self, name: &str, node: usize, key: &str) -> Result<(), String> {
        let kv = Kv::new(self.world.stranger(name, node)?);
        until_some(&format!("node {node} takes a write for {name}"), async || kv.put(key, "").await.ok().map(drop))
            .await
    }

    async fn check_key(&self, name: &str, node: usize, key: &str) -> Result<(), String> {
        let kv = Kv::new(self.world.stranger(name, node)?);
        let value = until_some(&format!("{name} answers on node {node}"), async || kv.get(key).await.ok()).await?;
        value.map(drop).ok_or_else(|| format!("the write of '{key}' was acknowledged, but the live {name} lacks it"))
    }
}
