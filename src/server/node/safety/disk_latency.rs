//! Notices a disk that is slow or does not answer.
//!
//! The node's own writes would be a poor measure. A large checkpoint takes seconds on a good disk, the next one can be
//! hours away, and a peer that has been relieved of its work would never be seen to recover. So a thread syncs one block of
//! an unnamed file: while the node writes to its log, and until the disk is good again. An idle node leaves its disks alone.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::replica::{DiskTrouble, DiskTroubles};
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;

/// The time between two looks at the probes.
const INTERVAL: Duration = Duration::from_millis(500);

/// A disk is slow once all probes have taken this long for this many intervals.
const SLOW_INTERVALS: u32 = 8;
const SLOW_SYNC: Duration = Duration::from_millis(200);

/// It is good again once they have taken less than half of that for this many.
const GOOD_INTERVALS: u32 = 4;

/// It hangs once a probe is unanswered for this many intervals. They are counted, since the process might have been paused.
const HUNG_INTERVALS: u32 = 8;

/// What the node shares with the watcher.
#[derive(Clone)]
pub(in crate::server::node) struct DiskWatch {
    log_dir: PathBuf,
    snapshot_dir: PathBuf,
    has_written: Arc<AtomicBool>,
    hangs: Arc<AtomicBool>,
}

impl DiskWatch {
    pub(in crate::server::node) fn new(log_dir: PathBuf, snapshot_dir: PathBuf) -> Self {
        Self { log_dir, snapshot_dir, has_written: Arc::default(), hangs: Arc::default() }
    }

    pub(in crate::server::node) fn note_log_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    /// Whether either disk does not answer.
    pub(in crate::server::node) fn hangs(&self) -> bool {
        self.hangs.load(Ordering::Relaxed)
    }

    /// Starts the threads. The future notifies the event loop of each change, and the threads end with it.
    pub(in crate::server::node) fn start(self, events: LoopHandle) -> io::Result<impl Future<Output = ()>> {
        let mut log = Prober::start(self.log_dir)?;
        let mut state = Prober::start(self.snapshot_dir)?;
        Ok(async move {
            let mut reported = DiskTroubles::default();
            loop {
                tokio::time::sleep(INTERVAL).await;
                let is_in_use = self.has_written.swap(false, Ordering::Relaxed);
                let troubles = DiskTroubles { log: log.poll(is_in_use), state: state.poll(is_in_use) };
                self.hangs.store([troubles.log, troubles.state].contains(&Some(DiskTrouble::Hung)), Ordering::Relaxed);
                if troubles != reported && events.send(LocalEvent::DiskLatency(troubles)).await.is_err() {
                    return;
                }
                reported = troubles;
            }
        })
    }

    /// Describes each disk that is slow or hangs.
    pub(in crate::server::node) fn warnings(&self, troubles: DiskTroubles) -> Vec<String> {
        let disks = [("log_dir", &self.log_dir, troubles.log), ("snapshot_dir", &self.snapshot_dir, troubles.state)];
        let describe = |(setting, dir, trouble): (&str, &PathBuf, Option<DiskTrouble>)| {
            let symptom = match trouble? {
                DiskTrouble::Slow => format!("takes more than {} ms for a sync", SLOW_SYNC.as_millis()),
                DiskTrouble::Hung => "does not answer".to_owned(),
                DiskTrouble::Full => return None,
            };
            Some(format!(
                "the disk of {setting} ({}) {symptom}: check the device, and what else uses it",
                dir.display()
            ))
        };
        disks.into_iter().filter_map(describe).collect()
    }
}

/// Probes one directory. It has a thread of its own, because a runtime that stops waits for its blocking tasks.
struct Prober {
    orders: mpsc::Sender<()>,
    latencies: mpsc::Receiver<Duration>,
    record: DiskRecord,
}

impl Prober {
    fn start(dir: PathBuf) -> io::Result<Self> {
        let (orders, mut ordered) = mpsc::channel(1);
        let (measured, latencies) = mpsc::channel(1);
        std::thread::Builder::new().name("zraft-disk-probe".to_owned()).spawn(move || {
            let mut file = None;
            while ordered.blocking_recv().is_some() {
                let began = Instant::now();
                // An error is an answer too. The store deals with full and broken disks.
                file = probe(&dir, file).ok();
                if measured.blocking_send(began.elapsed()).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { orders, latencies, record: DiskRecord::default() })
    }

    fn poll(&mut self, is_in_use: bool) -> Option<DiskTrouble> {
        if self.record.advance(self.latencies.try_recv().ok(), is_in_use) {
            self.orders.try_send(()).expect("the thread runs one probe at a time");
        }
        self.record.trouble
    }
}

/// Overwrites a block in place, which needs no commit of the file system's journal.
fn probe(dir: &Path, file: Option<File>) -> io::Result<File> {
    let mut file = file.map_or_else(|| tempfile::tempfile_in(dir), Ok)?;
    file.rewind()?;
    file.write_all(&[1; 4096])?;
    file.sync_data()?;
    Ok(file)
}

/// Judges a disk by its probes.
#[derive(Default)]
struct DiskRecord {
    trouble: Option<DiskTrouble>,
    /// For how many intervals the probes have contradicted that.
    streak: u32,
    /// For how many intervals the current probe has run.
    running: Option<u32>,
}

impl DiskRecord {
    /// Counts an interval, in which a probe might have ended with this latency. Returns whether to begin another.
    fn advance(&mut self, latency: Option<Duration>, is_in_use: bool) -> bool {
        if let Some(intervals) = self.running.take().map(|intervals| intervals.saturating_add(1)) {
            let Some(latency) = latency else {
                self.running = Some(intervals);
                if intervals >= HUNG_INTERVALS {
                    self.conclude(Some(DiskTrouble::Hung));
                }
                return false;
            };
            self.answered(latency, intervals);
        }

        let is_due = is_in_use || self.trouble.is_some() || self.streak > 0;
        self.running = is_due.then_some(0);
        is_due
    }

    fn answered(&mut self, latency: Duration, intervals: u32) {
        let contradicts = if self.trouble.is_some() { latency < SLOW_SYNC / 2 } else { latency >= SLOW_SYNC };
        self.streak = if contradicts { self.streak.saturating_add(intervals) } else { 0 };
        match self.trouble {
            // If every sync takes that long, equal disks would otherwise seem better than each other in turn.
            Some(DiskTrouble::Hung) if intervals >= HUNG_INTERVALS => {}
            Some(DiskTrouble::Hung) => self.conclude(Some(DiskTrouble::Slow)),
            Some(_) if self.streak >= GOOD_INTERVALS => self.conclude(None),
            None if self.streak >= SLOW_INTERVALS => self.conclude(Some(DiskTrouble::Slow)),
            Some(_) | None => {}
        }
    }

    fn conclude(&mut self, trouble: Option<DiskTrouble>) {
        self.trouble = trouble;
        self.streak = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is an interval in which a probe is fast, middling or slow, or does not end. The node writes only
    /// before the first. Returns the verdict after each.
    fn verdicts(probes: &str) -> String {
        let mut record = DiskRecord::default();
        assert!(!record.advance(None, false) && record.advance(None, true));
        let verdict = |probe| {
            assert!(record.running.is_some(), "no probe runs");
            let latency = "fms".find(probe).map(|halves| SLOW_SYNC / 2 * halves as u32);
            record.advance(latency, false);
            match record.trouble {
                None => '.',
                Some(DiskTrouble::Hung) => 'H',
                Some(_) => 'S',
            }
        };
        let verdicts = probes.chars().map(verdict).collect();
        assert!(record.running.is_none(), "an idle node keeps probing");
        verdicts
    }

    #[test]
    fn a_disk_is_slow_only_if_it_stays_so_and_is_probed_until_it_has_recovered() {
        assert_eq!(verdicts("sssssssm"), "........");
        assert_eq!(verdicts("ssssssssfffmffff"), ".......SSSSSSSS.");
        assert_eq!(verdicts("---s---sffff"), ".......SSSS.");
    }

    #[test]
    fn a_disk_hangs_until_it_answers_in_time() {
        assert_eq!(verdicts("---------sfffff"), ".......HHHSSSS.");
        assert_eq!(verdicts("--------s--------ssffff"), ".......HHHHHHHHHHHSSSS.");
    }
}
