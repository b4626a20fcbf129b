//! Recognizes the output that components repeat. Every replica runs every command, a backend runs it again in the
//! instance that answers queries, and a restarted or rebuilt instance replays the log.
//!
//! Components are deterministic, so all these runs print the same lines. A line is a replay if another instance printed
//! the same text for the same entry. Each earlier line accounts for at most one line of each instance, so a component that
//! prints the same text twice is shown twice.
//!
//! `zraft dev` cannot follow the peers' logs as a client instead. They lack the output of a component that fails to
//! start, do not tell printed lines from logged ones, and end with the nodes, before their last lines are fetched.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};

use crate::types::ClusterId;
use crate::wasm::{InstanceId, OutputLine};

/// Maximum number of remembered lines. Output from entries before the remembered ones counts as a replay.
const MAX_LINES: usize = 1024;

/// Maximum number of instances remembered for each line. The oldest, which have long moved on, are forgotten first.
const MAX_INSTANCES: usize = 32;

/// The recent output of all clusters.
pub(crate) struct Replays {
    /// Entries from before this time were already shown by an earlier process. Milliseconds since the Unix epoch.
    started_ms: u64,
    hasher: RandomState,
    recent: VecDeque<SeenLine>,
    /// For each cluster, the highest entry of which a line was evicted from `recent`.
    evicted_through: BTreeMap<ClusterId, u64>,
}

struct SeenLine {
    cluster: ClusterId,
    /// The hash of the cluster, the call and the text.
    hash: u64,
    index: u64,
    printed_by: VecDeque<InstanceId>,
}

impl Replays {
    pub(crate) fn new(started_ms: u64) -> Self {
        Self { started_ms, hasher: RandomState::new(), recent: VecDeque::new(), evicted_through: BTreeMap::new() }
    }

    /// Records a line, and returns whether this is its first occurrence.
    pub(crate) fn is_new(&mut self, line: &OutputLine<'_>) -> bool {
        // A query runs on one replica and is never replayed.
        if line.call == "query" {
            return true;
        }
        let OutputLine { cluster, instance, at, .. } = *line;
        // Calls before the first entry, such as `init`, have no time.
        let is_from_earlier_process = (1..self.started_ms).contains(&at.time_ms);
        if is_from_earlier_process {
            return false;
        }
        let hash = self.hasher.hash_one((cluster.0, line.call, line.call_key, line.is_failure, line.text));
        let original = self
            .recent
            .iter_mut()
            .find(|seen| seen.hash == hash && seen.index == at.index && !seen.printed_by.contains(&instance));
        if let Some(SeenLine { printed_by, .. }) = original {
            if printed_by.len() == MAX_INSTANCES {
                printed_by.pop_front();
            }
            printed_by.push_back(instance);
            return false;
        }
        if self.evicted_through.get(&cluster).is_some_and(|index| at.index <= *index) {
            return false;
        }
        let printed_by = VecDeque::from([instance]);
        self.remember(SeenLine { cluster, hash, index: at.index, printed_by });
        true
    }

    fn remember(&mut self, line: SeenLine) {
        if self.recent.len() == MAX_LINES
            && let Some(oldest) = self.recent.pop_front()
        {
            let index = self.evicted_through.entry(oldest.cluster).or_default();
            *index = oldest.index.max(*index);
        }
        self.recent.push_back(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Moment;

    const NOW_MS: u64 = 1_000;

    fn line(instance: InstanceId, index: u64) -> OutputLine<'static> {
        OutputLine {
            cluster: ClusterId(1),
            instance,
            call: "apply",
            call_key: &[],
            function: "apply",
            caller: None,
            at: Moment { index, time_ms: NOW_MS },
            level: None,
            is_failure: false,
            text: "hello",
        }
    }

    #[test]
    fn each_line_is_new_once_whichever_replica_is_ahead() {
        let mut replays = Replays::new(NOW_MS);
        let [a, b] = [(); 2].map(|()| InstanceId::unique());
        // Each entry prints the same line.
        let calls = [(a, 1), (b, 1), (b, 2), (b, 3), (a, 2), (a, 3)];
        let new = calls.map(|(instance, index)| replays.is_new(&line(instance, index)));
        assert_eq!(new, [true, false, true, true, false, false]);
    }

    #[test]
    fn other_clusters_other_timers_and_queries_are_not_replays() {
        let mut replays = Replays::new(NOW_MS);
        let fresh = || line(InstanceId::unique(), 1);
        assert!(replays.is_new(&fresh()));
        assert!(!replays.is_new(&fresh()));
        assert!(replays.is_new(&OutputLine { cluster: ClusterId(2), ..fresh() }));
        assert!(replays.is_new(&OutputLine { call_key: b"timer a", ..fresh() }));
        assert!((0..2).all(|_| replays.is_new(&OutputLine { call: "query", ..fresh() })));
    }

    #[test]
    fn entries_from_before_the_process_or_before_the_remembered_lines_are_replays() {
        assert!(!Replays::new(NOW_MS + 1).is_new(&line(InstanceId::unique(), 1)));
        let mut replays = Replays::new(NOW_MS);
        for is_first_run in [true, false] {
            let instance = InstanceId::unique();
            for index in 1..=2 * MAX_LINES as u64 {
                assert_eq!(replays.is_new(&line(instance, index)), is_first_run, "{index}");
            }
        }
        assert_eq!(replays.recent.len(), MAX_LINES);
    }
}
