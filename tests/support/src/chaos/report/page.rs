//! Renders the report as Markdown and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Value, json};

use super::RunInfo;
use super::stats::WorkloadStats;
use crate::chaos::check::{Outcome, Verdict};
use crate::chaos::timeline::FaultRecord;

/// Counts how many times each kind of fault was applied and how many times it had an effect.
pub(super) fn by_kind(faults: &[FaultRecord]) -> BTreeMap<&'static str, (usize, usize)> {
    let mut kinds = BTreeMap::<_, (usize, usize)>::new();
    for fault in faults {
        let (applied, effective) = kinds.entry(fault.kind).or_default();
        *applied += 1;
        *effective += usize::from(!fault.proof.is_empty());
    }
    kinds
}

fn outcome(verdict: &Verdict) -> (&'static str, String) {
    match &verdict.outcome {
        Outcome::Valid { operations } => ("valid", format!("{operations} operations")),
        Outcome::Violation(why) => ("VIOLATION", why.clone()),
        Outcome::Unknown(why) => ("unknown", why.clone()),
    }
}

/// Escapes a string for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('\\', "\\\\").replace('|', "\\|").replace('<', "&lt;").replace(['\r', '\n'], " ")
}

pub fn markdown(run: &RunInfo, numbers: &[WorkloadStats], faults: &[FaultRecord], verdicts: &[Verdict]) -> String {
    let mut page = String::new();
    // Writing to a string does not fail.
    let _ = write_page(&mut page, run, numbers, faults, verdicts);
    page
}

fn write_page(
    page: &mut String,
    run: &RunInfo,
    numbers: &[WorkloadStats],
    faults: &[FaultRecord],
    verdicts: &[Verdict],
) -> std::fmt::Result {
    let result = if run.is_pass(verdicts) { "pass" } else { "FAIL" };
    writeln!(page, "# Chaos: {result}, seed {}\n", run.seed)?;
    writeln!(page, "{} nodes, {:.0} s.\n", run.nodes, run.took.as_secs_f64())?;
    for failure in &run.failures {
        writeln!(page, "- failure: {}", cell(failure))?;
    }
    writeln!(page, "\n![operations and faults](timeline.svg)\n\n## Verdicts\n")?;
    writeln!(page, "| workload | verdict | |\n|---|---|---|")?;
    for verdict in verdicts {
        let (outcome, why) = outcome(verdict);
        writeln!(page, "| {} | {outcome} | {} |", cell(&verdict.workload), cell(&why))?;
    }
    writeln!(page, "\n## Operations\n")?;
    writeln!(page, "| workload | ok | failed | unknown | p50 ms | p99 ms | max ms | longest without a success |")?;
    writeln!(page, "|---|---|---|---|---|---|---|---|")?;
    for numbers in numbers {
        let WorkloadStats { workload, ok, failed, unknown, p50_ms, p99_ms, max_ms, longest_gap_ms, gap_from_s } =
            numbers;
        write!(page, "| {workload} | {ok} | {failed} | {unknown} | {p50_ms:.1} | {p99_ms:.1} | {max_ms:.1} ")?;
        writeln!(page, "| {:.1} s, from {gap_from_s:.1} s on |", longest_gap_ms / 1e3)?;
    }
    writeln!(page, "\n## Faults\n\n| fault | applied | with an effect |\n|---|---|---|")?;
    for (kind, (applied, effective)) in by_kind(faults) {
        writeln!(page, "| {} | {applied} | {effective} |", cell(kind))?;
    }
    writeln!(page, "\n| from | to | fault | nodes | effect |\n|---|---|---|---|---|")?;
    for FaultRecord { kind, nodes, from, to, proof } in faults {
        let (from, to) = (from.as_secs_f64(), to.as_secs_f64());
        let proof = if proof.is_empty() { "none".to_owned() } else { cell(proof) };
        writeln!(page, "| {from:.1} s | {to:.1} s | {} | {nodes:?} | {proof} |", cell(kind))?;
    }
    writeln!(page, "\n## Settings and versions\n\n| what | |\n|---|---|")?;
    run.facts.iter().try_for_each(|(what, is)| writeln!(page, "| {} | {} |", cell(what), cell(is)))
}

pub fn json(run: &RunInfo, numbers: &[WorkloadStats], faults: &[FaultRecord], verdicts: &[Verdict]) -> String {
    let verdicts_json: Vec<Value> = verdicts
        .iter()
        .map(|verdict| {
            let (outcome, why) = outcome(verdict);
            json!({ "workload": verdict.workload, "outcome": outcome.to_lowercase(), "why": why })
        })
        .collect();
    let numbers: Vec<Value> = numbers
        .iter()
        .map(|numbers| {
            json!({
                "workload": numbers.workload,
                "ok": numbers.ok,
                "failed": numbers.failed,
                "unknown": numbers.unknown,
                "p50_ms": numbers.p50_ms,
                "p99_ms": numbers.p99_ms,
                "max_ms": numbers.max_ms,
                "longest_gap_ms": numbers.longest_gap_ms,
                "gap_from_s": numbers.gap_from_s,
            })
        })
        .collect();
    let kinds: BTreeMap<_, _> = by_kind(faults)
        .into_iter()
        .map(|(kind, (applied, effective))| (kind, json!({ "applied": applied, "bit": effective })))
        .collect();
    let faults: Vec<Value> = faults
        .iter()
        .map(|fault| {
            json!({
                "kind": fault.kind,
                "nodes": fault.nodes,
                "from_s": fault.from.as_secs_f64(),
                "to_s": fault.to.as_secs_f64(),
                "bite": fault.proof,
            })
        })
        .collect();
    let report = json!({
        "pass": run.is_pass(verdicts),
        "seed": run.seed,
        "nodes": run.nodes,
        "seconds": run.took.as_secs_f64(),
        "facts": run.facts.iter().cloned().collect::<BTreeMap<String, String>>(),
        "failures": run.failures,
        "verdicts": verdicts_json,
        "workloads": numbers,
        "fault_kinds": kinds,
        "faults": faults,
    });
    format!("{report:#}\n")
}
