//! The summary that is printed after a run.

use super::RunInfo;
use super::page::by_kind;
use crate::chaos::check::{Outcome, Verdict};
use crate::chaos::timeline::FaultRecord;

/// Maximum length of a failure line, in characters. The report has the full message.
const MAX_CHARS: usize = 300;

/// Summarizes a run in a few lines: seed and duration, faults by kind, the number of operations, and all failures.
#[must_use]
pub fn summary(run: &RunInfo, operations: usize, faults: &[FaultRecord], verdicts: &[Verdict]) -> String {
    let result = if run.is_pass(verdicts) { "PASS" } else { "FAIL" };
    let kinds = by_kind(faults);
    let effective: usize = kinds.values().map(|(_, effective)| effective).sum();
    let counts: Vec<_> = kinds.iter().map(|(kind, (_, effective))| format!("{kind} {effective}")).collect();
    let mut lines = vec![
        format!("{result}: seed {}, {} nodes, {:.0} s", run.seed, run.nodes, run.took.as_secs_f64()),
        format!("faults with an effect: {effective} ({})", counts.join(", ")),
        format!("operations checked: {operations}"),
    ];
    let violations = verdicts.iter().filter_map(|verdict| match &verdict.outcome {
        Outcome::Valid { .. } => None,
        Outcome::Violation(what) => Some(format!("violation: {}: {what}", verdict.workload)),
        Outcome::Unknown(why) => Some(format!("no verdict: {}: {why}", verdict.workload)),
    });
    let wrong: Vec<_> = violations.chain(run.failures.iter().map(|failure| format!("failure: {failure}"))).collect();
    lines.extend(wrong.iter().map(|line| line.chars().take(MAX_CHARS).collect()));
    if wrong.is_empty() {
        lines.push("violations: none".to_owned());
    }
    lines.join("\n")
}
