//! Replaces the disks of all nodes like an orchestrator that knows nothing but their probes.

use std::fs;

use rand::seq::SliceRandom as _;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::world::World;

impl FaultContext<'_> {
    pub(super) async fn replace_disks(mut self) -> FaultResult {
        let World { nodes, admin, .. } = self.world;
        let before = self.memberships().await?;
        let mut order = self.nodes();
        order.shuffle(&mut self.random);

        // Peers might still be recovering from earlier faults. Asking again later would mask a premature `/readyz`.
        for node in &order {
            admin.until_probe(*node, "/maystopz").await?;
        }

        for &node in &order {
            nodes.kill(node)?;
            let data = nodes.data(node);
            fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
            nodes.start(node)?;
            admin.until_probe(node, "/livez").await?;
            nodes.provide_compiled(node);
            admin.until_probe(node, "/readyz").await?;
        }

        let after = self.memberships().await.map_err(|error| format!("a cluster is lost: {error}"))?;
        if after != before {
            return Err(format!("the members of the clusters changed from {before:?} to {after:?}"));
        }
        let proof = format!("nodes {order:?} got empty disks in turn, and all clusters kept their members");
        AppliedFault::of(order, proof)
    }
}
