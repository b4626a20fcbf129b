//! A cluster whose backend keeps crashing on commands, so that its log has verdicts under every kind of fault.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use zraft::client::SessionError;
use zraft::protocol::RequestError;

use crate::admin::Admin;
use crate::background::Stop;
use crate::work::{ClusterInfo, Target};
use crate::world::World;

/// The name of the cluster's peers.
pub const CLUSTER: &str = "poison";
/// The backend exits on this command. A panic would look like one of the node in the node's log.
const POISON: &str = "exit";
/// One of this many commands is poison.
const POISON_ONE_IN: u32 = 30;
/// Some faults wait for a snapshot, so the cluster must be about as busy as the others.
const PACE: Duration = Duration::from_millis(60);

/// Creates the cluster.
pub async fn create(admin: &Admin, target: &Target) -> Result<ClusterInfo, String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/components/hostile.wasm");
    let backend = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let cluster = target.cluster(CLUSTER, backend.into(), Vec::new());
    admin.create(&cluster).await.map_err(|why| format!("{CLUSTER}: {why}"))?;
    Ok(cluster)
}

/// Writes until it is stopped. Returns the entries that the cluster reported as skipped.
pub async fn write(world: Rc<World>, seed: u64, stop: Stop) -> BTreeSet<u64> {
    let (session, mut random) = (world.admin.session(CLUSTER), ChaCha8Rng::seed_from_u64(seed));
    let mut skipped = BTreeSet::new();
    while !stop.is_due() {
        let command =
            if random.random_ratio(1, POISON_ONE_IN) { POISON.to_owned() } else { random.random::<u64>().to_string() };
        if let Err(SessionError::Failed(RequestError::Skipped { index, .. })) = session.write(command).await {
            skipped.insert(index.0);
        }
        tokio::time::sleep(PACE).await;
    }
    skipped
}
