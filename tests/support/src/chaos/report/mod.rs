//! Writes the report of a run as Markdown, JSON and an SVG timeline.

mod page;
mod stats;
mod summary;
mod timeline;

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::chaos::check::{Outcome, Verdict};
use crate::chaos::history::History;
use crate::chaos::timeline::FaultRecord;

pub use summary::summary;

/// Metadata about a run.
#[derive(Clone, Debug)]
pub struct RunInfo {
    pub seed: u64,
    pub nodes: usize,
    pub took: Duration,
    /// Settings and versions to show in the report.
    pub facts: Vec<(String, String)>,
    /// Failures other than the checkers' verdicts.
    pub failures: Vec<String>,
}

impl RunInfo {
    /// Returns whether there were no failures and every verdict is valid.
    #[must_use]
    pub fn is_pass(&self, verdicts: &[Verdict]) -> bool {
        let is_valid = |verdict: &Verdict| matches!(verdict.outcome, Outcome::Valid { .. });
        self.failures.is_empty() && verdicts.iter().all(is_valid)
    }
}

/// Writes `report.md`, `report.json`, `timeline.svg` and `history.jsonl` to `dir`, creating it if necessary.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn write(
    dir: &Path,
    run: &RunInfo,
    history: &History,
    faults: &[FaultRecord],
    verdicts: &[Verdict],
) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    history.write(&dir.join("history.jsonl"))?;
    let numbers = stats::of(history);
    fs::write(dir.join("report.md"), page::markdown(run, &numbers, faults, verdicts))?;
    fs::write(dir.join("report.json"), page::json(run, &numbers, faults, verdicts))?;
    fs::write(dir.join("timeline.svg"), timeline::draw(run, history, faults))
}
