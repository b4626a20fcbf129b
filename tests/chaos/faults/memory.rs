//! Gives a node too little memory for a backend. That cluster must serve, and all must once the node has room.

use std::time::Duration;

use rand::RngExt as _;
use zraft::client::Kv;

use super::liveness::{until_served, within_limit};
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// The lowest limit that a node accepts. The node itself needs more.
const LIMIT: &str = r#"memory_limit_bytes = "16MiB""#;

/// Together they exceed what the limit leaves.
const VALUES: usize = 12;
const VALUE_BYTES: usize = 512 << 10;

impl FaultContext<'_> {
    pub(super) async fn no_memory(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        let name = format!("large-{}", self.random.random::<u32>());
        if self.create_kv(&name, &self.nodes(), Duration::ZERO).await.is_err() {
            self.delete_named(&name).await?;
            return Ok(None);
        }

        world.nodes.kill(node)?;
        let logged = world.nodes.log(node)?.len();
        world.nodes.start_with(node, LIMIT)?;
        let served = async {
            self.fill(&name).await?;
            let has_warned = async || world.nodes.log(node).ok()?.get(logged..)?.find("its machine is unloaded");
            until_some("the node unloads a machine", has_warned).await?;
            until_served(world, &name).await
        };
        let what = format!("{name} was served while it did not fit into node {node}");
        let result = within_limit(&what, served).await;

        world.nodes.kill(node)?;
        world.nodes.start(node)?;
        result?;
        for cluster in &world.clusters {
            if world.admin.members(&cluster.name).await?.len() >= 3 {
                until_served(world, &cluster.name).await?;
            }
        }
        world.admin.until_equal(&name).await?;
        self.delete_named(&name).await?;
        AppliedFault::on(node, what)
    }

    async fn fill(&self, cluster: &str) -> Result<(), String> {
        let kv = Kv::new(self.world.admin.session(cluster));
        for key in 0..VALUES {
            let put = async || kv.put(key.to_string(), vec![0; VALUE_BYTES]).await.ok();
            until_some("a large value is stored", put).await?;
        }
        Ok(())
    }
}
