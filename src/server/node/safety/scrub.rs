//! Scrubs states and snapshots for damage, slowly and in the background. Any damage found on this node is reported to
//! the peer's machine (`workers::service::lost_state`, `workers::backend::damage`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::server::workers::job::MachineJob;
use crate::server::workers::pool::WorkerPool;
use crate::store::{Scrub, Snapshots};
use crate::util::task;

/// The scrub's read rate, across all states. Most reads are 4 KiB.
const BYTES_PER_SECOND: u32 = 2 << 20;

/// A step counts as at least this many bytes, since it opens a file.
const MIN_STEP_BYTES: u64 = 64 << 10;

/// The pause after a pass is this multiple of the pass's duration, within the bounds below.
const PAUSE_FACTOR: u32 = 9;
const MIN_PAUSE: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

/// Scrubs until the task is aborted. Also notifies a peer's machine whenever any reader finds its state damaged.
pub(in crate::server::node) async fn run(snapshots: Snapshots, workers: WorkerPool) {
    // The machines in the pool own the store, so the store must not own the pool.
    let workers = Arc::new(workers);
    let listening = Arc::downgrade(&workers);
    snapshots.on_damage(move |peer| {
        if let Some(pool) = listening.upgrade() {
            pool.give(peer, MachineJob::CheckDamage);
        }
    });
    loop {
        let began = Instant::now();
        if let Err(error) = pass(snapshots.clone()).await {
            tracing::warn!(%error, "the states and snapshots could not be checked for damage");
        }
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

async fn pass(snapshots: Snapshots) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut scrub = task::spawn_blocking(move || Scrub::begin(snapshots)).await??;
    loop {
        let read_bytes;
        (read_bytes, scrub) = task::spawn_blocking(move || (scrub.step(), scrub)).await?;
        let Some(read_bytes) = read_bytes else { return Ok(()) };
        sleep(Duration::from_secs(read_bytes.max(MIN_STEP_BYTES)) / BYTES_PER_SECOND).await;
    }
}
