//! Faults that leave a healthy majority. Each lasts until the clusters have served in spite of it.

use std::rc::Rc;
use std::time::Duration;

use rand::RngExt as _;
use tokio::task::JoinSet;
use zraft::client::{LightSession, SessionError};

use super::tracer::Tracer;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::world::World;

/// How long clusters may take to serve. It allows for a machine that is far too busy.
const LIMIT: Duration = Duration::from_secs(60);
const SLOW_SYNC: Duration = Duration::from_millis(300);

/// A command that takes an entry, and that the component of every workload refuses.
const JUNK: &[u8] = b"\xff\xff\xff";
/// The number of concurrent writes in a flood.
const FLOOD: usize = 2_000;

impl FaultContext<'_> {
    pub(super) async fn stuck_disk(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        let mut clusters = Vec::new();
        for cluster in &world.clusters {
            let members = world.admin.members(&cluster.name).await?;
            if members.len() >= 3 && members.contains(&node) {
                clusters.push(cluster.name.as_str());
            }
        }
        if clusters.is_empty() {
            return Ok(None);
        }

        let logged = world.nodes.log(node)?.len();
        let delay = if self.random.random() { SLOW_SYNC } else { LIMIT };
        let injection = format!("delay_enter={}", delay.as_micros());
        let _tracer =
            Tracer::attach(&world.scratch, &world.nodes.process(node)?, "fsync,fdatasync", &injection).await?;
        let relieved = async {
            let has_warned = async || world.nodes.log(node).ok()?.get(logged..)?.find("the disk of log_dir");
            until_some("the node names its disk", has_warned).await?;
            for cluster in &clusters {
                let other = async || world.admin.leader(cluster).await.filter(|(leader, _)| *leader != node);
                until_some("another node leads", other).await?;
                until_served(world, cluster).await?;
            }
            Ok(())
        };

        let what = format!("{} clusters were served without node {node}, whose syncs took {delay:?}", clusters.len());
        within_limit(&what, relieved).await?;
        AppliedFault::on(node, what)
    }

    pub(super) async fn overload(mut self) -> FaultResult {
        let world = self.world;
        let cluster = &world.some_cluster(&mut self.random).name;
        let (leader, _) = world.admin.until_leader(cluster).await?;
        let flooder = Rc::new(world.stranger(cluster, leader)?);
        if !is_served(&flooder).await {
            return Ok(None);
        }

        let mut flood = JoinSet::new();
        for _ in 0..FLOOD {
            let flooder = Rc::clone(&flooder);
            flood.spawn_local(async move {
                loop {
                    is_served(&flooder).await;
                }
            });
        }
        tokio::time::sleep(self.duration / 2).await;

        let what = format!("{cluster} served a client beside {FLOOD} concurrent writes of another");
        within_limit(&what, until_served(world, cluster)).await?;
        AppliedFault::on(leader, what)
    }
}

pub(super) async fn within_limit(what: &str, work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    tokio::time::timeout(LIMIT, work).await.map_err(|_| format!("this did not hold within {LIMIT:?}: {what}"))?
}

pub(super) async fn until_served(world: &World, cluster: &str) -> Result<(), String> {
    let session = world.admin.session(cluster);
    until_some("a write is answered", async || is_served(&session).await.then_some(())).await
}

async fn is_served(session: &LightSession) -> bool {
    matches!(session.write(JUNK).await, Ok(_) | Err(SessionError::Refused(_)))
}
