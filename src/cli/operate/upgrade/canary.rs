//! Prints the report of a canary.

use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::protocol::{CanaryEnd, CanaryReport};
use crate::types::PeerId;

/// Prints a canary's report. Succeeds only if the canary has run commands and all results were equal.
pub(super) fn show(report: &CanaryReport, peer: &PeerId, output: Output) -> Result<(), Failure> {
    let CanaryReport { from, commands, differing, differences, end } = report;
    for difference in differences {
        output.say(format_args!("entry {}", difference.index));
        output.say(format_args!("  current: {}", difference.present));
        output.say(format_args!("  new:     {}", difference.canary));
    }
    let more = differing.saturating_sub(differences.len() as u64);
    if more > 0 {
        output.say(format_args!("and {more} more"));
    }
    let problem = match end {
        CanaryEnd::Done if *commands == 0 => Some("no command came, so nothing was compared".to_owned()),
        CanaryEnd::Done if *differing > 0 => Some(format!("{differing} of {commands} commands had a different result")),
        CanaryEnd::Done => None,
        CanaryEnd::NotUpgraded(refusal) => Some(format!("an upgrade would fail: {refusal}")),
        CanaryEnd::Died { on, fault } => Some(format!(
            "the new component failed at entry {on}, after {commands} commands, {differing} with another result: {fault}"
        )),
        CanaryEnd::FellBehind => Some(format!(
            "the canary fell behind: commands arrive faster than it can run them on this node; it ran {commands} \
             commands, {differing} with another result"
        )),
        CanaryEnd::Interrupted(reason) => Some(format!(
            "the canary ended early, after {commands} commands, {differing} with another result: {reason}"
        )),
    };
    let text = format!(
        "the new component took the state of {peer} at entry {from} and ran {commands} commands, all with the same result"
    );
    let differences: Vec<_> = differences
        .iter()
        .map(|difference| {
            json!({ "index": difference.index.0, "present": difference.present, "new": difference.canary })
        })
        .collect();
    let json = json!({
        "from": from.0, "commands": commands, "differing": differing, "differences": differences,
        "is_good": problem.is_none(), "problem": problem,
    });
    let Some(problem) = problem else {
        output.result(text, &json);
        return Ok(());
    };
    if output.is_json() {
        // The JSON includes the problem.
        output.result("", &json);
        return Err(Failure::failed(problem).shown());
    }
    Err(Failure::failed(problem))
}
