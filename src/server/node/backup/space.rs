//! Keeps a slow backup from filling the node's disks.
//!
//! A backup pins the peer's snapshot and its log. The store limits the growth of a service's file, and this module
//! releases the log. If a disk still runs low on space, the backup is aborted, which frees what it has pinned.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::store::{HeldLog, Store};
use crate::util::task;

/// How often the free space is measured.
const INTERVAL: Duration = Duration::from_millis(250);

/// A backup that takes longer than this releases the log.
const RELEASE_LOG_AFTER: Duration = Duration::from_secs(2);

/// However full a disk is, a backup continues until the free space has dropped by this many bytes: a full node must
/// allow backups.
const MIN_LOST_BYTES: u64 = 8 << 20;

/// Maximum margin above `min_free_bytes` at which a backup is aborted. A checkpoint can write this much between two
/// measurements.
const MAX_MARGIN_BYTES: u64 = 256 << 20;

/// Monitors a backup that has just started. Returns the reason when it must be aborted.
pub(super) async fn watch(store: Store, log: Arc<HeldLog>, min_free_bytes: u64) -> String {
    let mut release_at = Some(Instant::now() + RELEASE_LOG_AFTER);
    let at_start = free_bytes(&store).await;
    loop {
        sleep(INTERVAL).await;
        if release_at.take_if(|at| *at <= Instant::now()).is_some() {
            let log = Arc::clone(&log);
            if let Ok(Err(error)) = task::spawn_blocking(move || log.release(min_free_bytes)).await {
                tracing::warn!(%error, "the log is kept until a backup has ended, since its entries cannot be copied");
            }
        }
        let mut disks = at_start.into_iter().zip(free_bytes(&store).await);
        if disks.any(|(before, now)| before.zip(now).is_some_and(|free| is_running_out(free, min_free_bytes))) {
            return "the node's disk is filling up with what is written during the backup: make room there, raise \
                    --max-rate, or ask another peer"
                .to_owned();
        }
    }
}

/// The free bytes on the disks of the log and of the snapshots, where they can be measured.
async fn free_bytes(store: &Store) -> [Option<u64>; 2] {
    let store = store.clone();
    let measure = move || [store.space().ok().map(|space| space.free_bytes), store.snapshots().free_bytes().ok()];
    task::spawn_blocking(measure).await.unwrap_or_default()
}

/// Whether a disk has less free space left than it has lost since the backup started.
fn is_running_out((before_bytes, now_bytes): (u64, u64), min_free_bytes: u64) -> bool {
    let lost_bytes = before_bytes.saturating_sub(now_bytes);
    lost_bytes >= MIN_LOST_BYTES && now_bytes.saturating_sub(min_free_bytes) < lost_bytes.min(MAX_MARGIN_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_ends_before_writes_are_refused_but_not_on_a_disk_that_was_full_already() {
        let ends = |before: u64, now: u64| is_running_out((before << 20, now << 20), 64 << 20);
        assert!(!ends(100_000, 400) && ends(100_000, 300));
        assert!(!ends(200, 140) && ends(200, 120));
        assert!(!ends(10, 9) && !ends(10, 500));
    }
}
