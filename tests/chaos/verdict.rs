//! The conditions, other than the checkers' verdicts, that a run must meet to pass.

use std::collections::BTreeMap;

use zraft_test_support::chaos::check::{Outcome, Verdict};
use zraft_test_support::chaos::plan::Kind;
use zraft_test_support::chaos::timeline::FaultRecord;

use crate::world::World;

/// Reports the kinds of faults that never had an effect and therefore tested nothing.
pub fn without_effect(kinds: &[Kind], records: &[FaultRecord]) -> Option<String> {
    let had_effect = |kind: &Kind| records.iter().any(|record| record.kind == kind.name() && !record.proof.is_empty());
    let never: Vec<_> = kinds.iter().filter(|kind| !had_effect(kind)).map(|kind| kind.name()).collect();
    (!never.is_empty()).then(|| format!("without effect: {}", never.join(", ")))
}

/// Reports log lines that must never appear.
pub fn wrong_in_logs(world: &World) -> Vec<String> {
    let mut wrong = Vec::new();
    for node in world.nodes.all() {
        match world.nodes.log(node) {
            Ok(log) => {
                let find = |word: &str| log.lines().find(|line| line.contains(word)).map(str::to_owned);
                wrong.extend(find(" panicked").map(|line| format!("node {node}: {line}")));
                // All backends here are correct.
                let defects = ["do not reproduce its backend", "the backend's memory differs"].map(find);
                wrong.extend(defects.into_iter().flatten().map(|line| format!("node {node}: {line}")));
                // Only a deliberately damaged node is allowed to diverge from the majority.
                let in_quarantine = find("in quarantine: ").filter(|_| !world.damaged().contains(&node));
                wrong.extend(in_quarantine.map(|line| format!("node {node}, which was not damaged: {line}")));
            }
            Err(error) => wrong.push(error),
        }
    }
    wrong
}

/// Checks that the replicas of each cluster converge, and that none has stopped or is in quarantine.
pub async fn unequal(world: &World) -> Vec<String> {
    let mut wrong = Vec::new();
    for cluster in &world.clusters {
        wrong.extend(world.admin.until_equal(&cluster.name).await.err());
    }
    wrong
}

/// Reports workloads that had no successful operation after all faults were over.
pub fn without_success(successes: &BTreeMap<String, usize>) -> Vec<String> {
    let none = successes.iter().filter(|(_, count)| **count == 0);
    none.map(|(workload, _)| format!("{workload}: no operation succeeded after all faults were over")).collect()
}

/// Reports workloads that had no operations to check.
pub fn without_operations(verdicts: &[Verdict]) -> Vec<String> {
    let empty = verdicts.iter().filter(|verdict| verdict.outcome == Outcome::Valid { operations: 0 });
    empty.map(|verdict| format!("{}: there was nothing to check", verdict.workload)).collect()
}
