//! The report of a check, as text for people and as JSON for programs.

use std::path::Path;

use serde_json::{Value, json};

use crate::cli::common::units::size;
use crate::protocol::pending_work::TIMERS_LOST;
use crate::settings::Budgets;
use crate::tools::check::{
    AuditSummary, HandOverSummary, InstanceUse, Promise, RandomMessages, Report, RunSummary, UpgradeSummary,
};
use crate::wasm::Usage;

/// Maximum number of findings printed for each rule. Further ones usually have the same cause.
const MAX_FINDINGS: usize = 5;

pub(super) fn as_text(report: &Report, file: &Path) -> String {
    let mut lines = vec![format!("{}: {}, sha256 {}", file.display(), size(report.size_bytes as u64), report.digest)];
    if let Some(run) = &report.run {
        lines.extend(run_as_text(run, report.seed));
    }

    for promise in report.rules() {
        lines.push(format!("{:9}  {:9}  {}", verdict(report, promise), promise.name(), promise.text()));
        let count = report.findings_of(promise).count();
        for finding in report.findings_of(promise).take(MAX_FINDINGS) {
            lines.push(format!("                      - {}", finding.message));
        }
        if count > MAX_FINDINGS {
            lines.push(format!("                      - and {} more", count - MAX_FINDINGS));
        }
    }

    lines.extend(report.audit.iter().flat_map(|audit| audit_as_text(audit, report.is_strict)));
    lines.extend(hand_overs_as_text(&report.hand_overs));
    if let Some(InstanceUse { rolled_back, fresh }) = report.instances.filter(|used| used.fresh > used.rolled_back) {
        lines.push(format!(
            "note: {fresh} of {} calls needed a fresh instance, which is slower. That happens after a call that \
             panics, prints, sleeps, grows its memory or touches much of it, and always if `zraft component inspect` \
             or this host rules out rollback",
            fresh + rolled_back
        ));
    }

    if let Some(UpgradeSummary { calls, other_answers, other_writes, .. }) = &report.upgrades {
        let kinds = [("have another answer", other_answers), ("write something else", other_writes)];
        for (what, differences) in kinds.into_iter().filter(|(_, differences)| !differences.is_empty()) {
            let count = differences.len();
            lines.push(format!("note: {count} of {calls} calls {what} after an upgrade. Is that meant?"));
            lines.extend(differences.iter().take(MAX_FINDINGS).map(|difference| format!("  - {difference}")));
        }
    }
    lines.extend(way_back(report).map(|way_back| match way_back {
        Ok(()) => {
            "note: going back works: the earlier component takes the state again, as far as it reads it".to_owned()
        }
        Err(reason) => format!("note: going back fails, because the earlier component refuses the state: {reason}"),
    }));
    if report.loses_timers() {
        lines.push(format!("warning: {TIMERS_LOST}"));
    }

    if let Some(run) = &report.run {
        lines.extend(usage_as_text(run, &report.effective_budgets()));
    }
    lines.join("\n")
}

pub(super) fn as_json(report: &Report, file: &Path) -> Value {
    let promise = |promise: Promise| {
        let findings: Vec<_> = report.findings_of(promise).map(|finding| &finding.message).collect();
        json!({ "promise": promise.name(), "verdict": verdict(report, promise), "findings": findings })
    };
    json!({
        "file": file,
        "size_bytes": report.size_bytes,
        "digest": report.digest.to_string(),
        "seed": report.seed,
        "passed": report.findings.is_empty(),
        "promises": report.rules().map(promise).collect::<Vec<_>>(),
        "mistakes": report.audit.as_ref().map(|audit| &audit.mistakes),
        "loss_in_hand_over": report.hand_overs.loss,
        "difference_after_hand_over": report.hand_overs.difference,
        "other_answers_after_upgrade": report.upgrades.as_ref().map(|upgrades| &upgrades.other_answers),
        "other_writes_after_upgrade": report.upgrades.as_ref().map(|upgrades| &upgrades.other_writes),
        "loses_timers": report.upgrades.as_ref().map(|upgrades| upgrades.loses_timers),
        "can_go_back": way_back(report).map(Result::is_ok),
        "rolled_back_calls": report.instances.map(|instances| instances.rolled_back),
        "fresh_calls": report.instances.map(|instances| instances.fresh),
        "run": report.run.as_ref().map(|run| run_as_json(run, &report.effective_budgets())),
    })
}

/// The mistakes of a strict backend stand with their rule.
fn audit_as_text(AuditSummary { mistakes, keyless_query }: &AuditSummary, is_strict: bool) -> Vec<String> {
    let warnings =
        mistakes.iter().filter(|_| !is_strict).take(MAX_FINDINGS).map(|mistake| format!("warning: {mistake}"));
    let note = keyless_query.iter().map(|query| {
        format!("note: unlike most queries, {query} watches no key, so its followers ask again after every write")
    });
    warnings.chain(note).collect()
}

fn hand_overs_as_text(HandOverSummary { loss, difference }: &HandOverSummary) -> Option<String> {
    let loss = loss.as_ref().map(|loss| {
        format!(
            "warning: replicas and restarts keep the whole state, but an upgrade or an erasure would lose data: {loss}. \
             Keep what must last in fields that are written and read"
        )
    });
    loss.or_else(|| {
        Some(format!(
            "note: an upgrade shows no loss, but the backend can continue differently after it: {}. \
             That is harmless for random numbers, the next key or the order of ties, but not for a counter in a skipped \
             field or a global variable",
            difference.as_ref()?
        ))
    })
}

fn way_back(report: &Report) -> Option<&Result<(), String>> {
    report.upgrades.as_ref()?.way_back.as_ref()
}

fn verdict(report: &Report, promise: Promise) -> &'static str {
    if report.findings_of(promise).next().is_some() {
        "broken"
    } else if report.is_tried(promise) {
        "kept"
    } else {
        "not tried"
    }
}

fn run_as_text(run: &RunSummary, seed: u64) -> Vec<String> {
    let RunSummary { version, entries, commands, ephemerals, ends, queries, refused, .. } = run;
    let mut lines = vec![format!(
        "'{version}', {entries} entries (seed {seed}): {commands} commands, {refused} refused, {ephemerals} \
         ephemeral, {ends} ends of sessions; {queries} queries"
    )];

    if run.random_messages != RandomMessages::Nothing {
        let random = random_name(run.random_messages);
        lines.push(format!("note: {random} are random bytes, or random arguments for a service; --samples tests more"));
    }
    if run.is_mostly_refused() {
        lines.push(format!("note: it refused {refused} of {commands} commands, so this check has tested little"));
    }
    if !run.refused_samples.is_empty() {
        let count = run.refused_samples.len();
        lines
            .push(format!("note: {count} of the samples were refused every time, so nothing else of them was tested:"));
        lines.extend(run.refused_samples.iter().take(MAX_FINDINGS).map(|sample| format!("  - {sample}")));
    }
    if run.is_broken_off {
        lines.push("note: the check ended early, because too many calls failed".to_owned());
    }
    lines
}

fn usage_as_text(run: &RunSummary, budgets: &Budgets) -> Vec<String> {
    let Usage { apply_fuel, query_fuel, chunk_fuel, memory_bytes } = run.usage;
    let share = |used: u64, budget: u64| format!("{:.3}%", used as f64 * 100.0 / budget as f64);
    let fuel = |what, used, budget| format!("{what}: {used} fuel, {} of the budget", share(used, budget));
    let most_fuel_entry = run.most_fuel_entry.as_ref().map_or_else(String::new, |(_, what)| format!(", {what}"));
    let state = run.state_bytes.map_or_else(String::new, |bytes| format!("; final state: {}", size(bytes as u64)));
    vec![
        "highest usage:".to_owned(),
        fuel("  command", apply_fuel, budgets.apply_fuel) + &most_fuel_entry,
        fuel("  query", query_fuel, budgets.query_fuel),
        fuel("  start or snapshot chunk", chunk_fuel, budgets.chunk_fuel),
        format!("  memory: {}, {} of the budget{state}", size(memory_bytes), share(memory_bytes, budgets.memory_bytes)),
    ]
}

fn run_as_json(run: &RunSummary, budgets: &Budgets) -> Value {
    let used = |used: u64, budget: u64| json!({ "most": used, "budget": budget });
    json!({
        "version": run.version,
        "one_command_a_call": true,
        "made_up": random_name(run.random_messages),
        "entries": run.entries,
        "commands": run.commands,
        "ephemerals": run.ephemerals,
        "session_ends": run.ends,
        "queries": run.queries,
        "refused": run.refused,
        "refused_samples": run.refused_samples,
        "broken_off": run.is_broken_off,
        "state_bytes": run.state_bytes,
        "apply_fuel": used(run.usage.apply_fuel, budgets.apply_fuel),
        "most_apply_fuel_at": run.most_fuel_entry.as_ref().map(|(index, _)| index.0),
        "query_fuel": used(run.usage.query_fuel, budgets.query_fuel),
        "chunk_fuel": used(run.usage.chunk_fuel, budgets.chunk_fuel),
        "memory_bytes": used(run.usage.memory_bytes, budgets.memory_bytes),
    })
}

fn random_name(messages: RandomMessages) -> &'static str {
    match messages {
        RandomMessages::Nothing => "nothing",
        RandomMessages::Queries => "queries",
        RandomMessages::All => "all messages",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::check::tests::{BROKEN, COUNTER, report_of, report_with_seed};

    #[test]
    fn the_text_has_the_verdicts_the_findings_and_what_was_not_tested() {
        let text = as_text(&report_of(b"hello", "", None), Path::new("it"));
        for part in ["\nbroken     contract ", "not WebAssembly", "\nnot tried  survival "] {
            assert!(text.contains(part), "{part}: {text}");
        }

        let text = as_text(&report_of(COUNTER, "", None), Path::new("it"));
        for part in ["\nkept       contract ", "random bytes", "has tested little"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_report_depends_only_on_the_seed_and_includes_the_usage() {
        let json_of = |seed| as_json(&report_with_seed(BROKEN, seed), Path::new("it"));
        let json = json_of(1);
        assert_eq!(json, json_of(1));
        assert_ne!(json["run"], json_of(2)["run"]);

        assert_eq!((&json["passed"], &json["promises"][0]["verdict"]), (&true.into(), &"kept".into()));
        let most = |what: &str| json["run"][what]["most"].as_u64().unwrap();
        for what in ["apply_fuel", "query_fuel", "chunk_fuel", "memory_bytes"] {
            assert!(most(what) > 0, "{what}: {json}");
        }
        // A command takes a few thousand units of fuel. A higher figure would mean that a whole batch was measured.
        assert!(most("apply_fuel") < 20_000, "{json}");
    }
}
