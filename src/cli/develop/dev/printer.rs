//! Shows on standard error what components print, and why their calls fail:
//!
//! ```text
//! shop | warn: only 3 left
//! shop ! place-order failed at entry 7 for alice: src/lib.rs:212: attempt to divide by zero
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use crate::cli::common::output::complain;
use crate::cli::common::printable::{for_terminal, in_line};
use crate::client::Client;
use crate::sys::clock::wall_clock_ms;
use crate::tools::local::Replays;
use crate::types::{ClusterId, NodeAddr};
use crate::wasm::{OutputLine, observe_output};

/// Maximum number of lines shown in each [`PERIOD`], which is also the size of the queue. Further lines are only
/// counted.
const MAX_LINES_PER_PERIOD: usize = 200;

/// The pause after showing the queued lines.
const PERIOD: Duration = Duration::from_millis(200);

/// How many periods to wait for the name of a cluster. A backend can print while its cluster is still being created.
const MAX_NAME_PERIODS: usize = 10;

/// Collects the output of all components in this process, and prints it.
pub(super) struct Printer {
    shared: Arc<Shared>,
    names: BTreeMap<ClusterId, String>,
}

struct Shared {
    queue: Mutex<Queue>,
    has_lines: Notify,
}

struct Queue {
    replays: Replays,
    /// Escaped lines that lack only the name of their cluster.
    lines: Vec<(ClusterId, String)>,
    dropped: u64,
}

impl Printer {
    /// Starts collecting. Call this once, before any node starts.
    pub(super) fn install() -> Self {
        let queue = Queue { replays: Replays::new(wall_clock_ms()), lines: Vec::new(), dropped: 0 };
        let shared = Arc::new(Shared { queue: Mutex::new(queue), has_lines: Notify::new() });
        let observer = Arc::clone(&shared);
        observe_output(move |line| {
            if observer.lock().add(line) {
                observer.has_lines.notify_one();
            }
        });
        Self { shared, names: BTreeMap::new() }
    }

    /// Prints lines as they arrive, and asks `nodes` for the names of their clusters. Cancelling this loses no lines.
    pub(super) async fn run(&mut self, client: &Client, nodes: &[NodeAddr]) -> ! {
        loop {
            self.shared.has_lines.notified().await;
            for _ in 0..MAX_NAME_PERIODS {
                if self.knows_all_names() {
                    break;
                }
                self.fetch_names(client, nodes).await;
                if !self.knows_all_names() {
                    tokio::time::sleep(PERIOD).await;
                }
            }
            self.flush();
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Prints the queued lines. A cluster whose name is unknown is shown by the start of its ID.
    pub(super) fn flush(&self) {
        let mut queue = self.shared.lock();
        let lines = std::mem::take(&mut queue.lines);
        let dropped = std::mem::take(&mut queue.dropped);
        // Components must not wait for a slow terminal.
        drop(queue);
        for (cluster, line) in lines {
            match self.names.get(&cluster) {
                Some(name) => complain(format_args!("{name} {line}")),
                None => complain(format_args!("{:.8} {line}", cluster.to_string())),
            }
        }
        if dropped > 0 {
            complain(format_args!("({dropped} lines were dropped, because the components print too fast)"));
        }
    }

    fn knows_all_names(&self) -> bool {
        let clusters: BTreeSet<_> = self.shared.lock().lines.iter().map(|(cluster, _)| *cluster).collect();
        clusters.iter().all(|cluster| self.names.contains_key(cluster))
    }

    /// Names each cluster after its first peer.
    async fn fetch_names(&mut self, client: &Client, nodes: &[NodeAddr]) {
        for node in nodes {
            let Ok(status) = client.status(node).await else { continue };
            for peer in status.peers {
                self.names.entry(peer.cluster).or_insert_with(|| peer.peer.name().to_owned());
            }
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Queues or counts a line. Returns false for those that are ignored: blank lines, replays, and the failures of
    /// loading a component or of converting rows, which the builder, the upgrade or the import reports.
    fn add(&mut self, line: &OutputLine<'_>) -> bool {
        let is_reported = line.cluster == ClusterId(0) || line.is_failure && line.function == "description.convert";
        if line.text.is_empty() || is_reported || !self.replays.is_new(line) {
            return false;
        }
        if self.lines.len() < MAX_LINES_PER_PERIOD {
            self.lines.push((line.cluster, describe(line)));
        } else {
            self.dropped += 1;
        }
        true
    }
}

/// Formats a line so that it contains no control characters other than tabs.
fn describe(line: &OutputLine<'_>) -> String {
    let text = for_terminal(line.text).replace('\n', "\\n");
    if !line.is_failure {
        return line.level.map_or_else(|| format!("| {text}"), |level| format!("| {}: {text}", level.name()));
    }
    let OutputLine { function, caller, at, .. } = line;
    let caller = caller.map(|caller| format!(" for {}", in_line(caller.to_string().as_bytes()))).unwrap_or_default();
    format!("! {function} failed at entry {}{caller}: {text}", at.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Moment;
    use crate::wasm::InstanceId;

    #[test]
    fn lines_are_escaped_and_those_beyond_the_limit_are_counted() {
        let line = OutputLine {
            cluster: ClusterId(1),
            instance: InstanceId::unique(),
            call: "query",
            call_key: &[],
            function: "query",
            caller: None,
            at: Moment::default(),
            level: None,
            is_failure: false,
            text: "\u{1b}[2J\ra\nb",
        };
        let mut queue = Queue { replays: Replays::new(0), lines: Vec::new(), dropped: 0 };
        assert!(!queue.add(&OutputLine { function: "description.convert", is_failure: true, ..line }));
        assert!((0..MAX_LINES_PER_PERIOD + 3).all(|_| queue.add(&line)));
        assert_eq!((queue.lines.len(), queue.dropped), (MAX_LINES_PER_PERIOD, 3));
        assert_eq!(queue.lines[0].1, r"| \x1b[2J\ra\nb");
    }
}
