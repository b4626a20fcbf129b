//! Checks a component for each way to break a rule, and the bundled backends, which break none.

use zraft_test_support::components::cache_dir;

use super::*;
use crate::settings::{Budgets, Settings};

pub(crate) const BROKEN: &[u8] = include_bytes!("../../../tests/components/broken.wasm");

pub(crate) const COUNTER: &[u8] = include_bytes!("../../../guests/dist/counter.wasm");

/// Small budgets, so that endless calls fail soon.
const SMALL: Budgets =
    Budgets { apply_fuel: 20_000_000, query_fuel: 20_000_000, chunk_fuel: 20_000_000, memory_bytes: 16 << 20 };

pub(crate) fn report_of(component: &'static [u8], config: &str, samples: Option<&str>) -> Report {
    report_of_upgrade(component, None, config, samples)
}

fn report_of_upgrade(
    component: &'static [u8],
    earlier: Option<&'static [u8]>,
    config: &str,
    samples: Option<&str>,
) -> Report {
    report_of_plan(component, &plan(earlier, config, samples))
}

pub(crate) fn report_with_seed(component: &'static [u8], seed: u64) -> Report {
    report_of_plan(component, &Plan { seed, ..plan(None, "", None) })
}

fn plan(earlier: Option<&'static [u8]>, config: &str, samples: Option<&str>) -> Plan {
    Plan {
        config: Bytes::copy_from_slice(config.as_bytes()),
        settings: Settings { budgets: SMALL, ..Settings::default() },
        samples: samples.map(|text| samples::parse(text).unwrap()),
        earlier: earlier.map(|component| Earlier { component: Bytes::from_static(component), migration: None }),
        steps: 200,
        seed: 1,
    }
}

fn report_of_plan(component: &'static [u8], plan: &Plan) -> Report {
    run_on(Wasm::in_process(cache_dir()).unwrap(), &Bytes::from_static(component), plan).unwrap()
}

fn broken_promises(report: &Report) -> Vec<Promise> {
    Promise::ALL.into_iter().filter(|promise| report.findings.iter().any(|found| found.promise == *promise)).collect()
}

#[test]
fn each_breach_is_reported_under_its_rule_only() {
    use Promise::{Budgets, Contract, Queries, Restore, Snapshots, Survival};
    let cases: [(&str, &[Promise], &str); 22] = [
        ("", &[], ""),
        ("nameless", &[Contract], "version is empty"),
        ("no such breach", &[Contract], "no breach is called"),
        ("short", &[Contract], "0 outcomes for one command"),
        ("traps", &[Survival], "trap"),
        ("end-traps", &[Survival], "end "),
        ("query-traps", &[Survival], "query "),
        ("init-traps", &[Survival], "starting: trap"),
        ("snapshot-traps", &[Survival], "writing a snapshot"),
        ("loops", &[Budgets], "out of fuel"),
        ("hungry", &[Budgets], "out of memory"),
        ("init-loops", &[Budgets], "starting: out of fuel"),
        ("init-hungry", &[Budgets], "starting: out of memory"),
        ("query-loops", &[Budgets], "query "),
        ("snapshot-loops", &[Budgets], "writing a snapshot"),
        ("snapshot-endless", &[Contract], "does not end"),
        ("queries", &[Queries], " queries"),
        ("counted-queries", &[Queries], " queries: "),
        ("moods", &[Queries], "different answer the second time"),
        ("cuts", &[Snapshots], "in chunks of at most"),
        ("snapshot-empty", &[Restore], "an empty snapshot"),
        ("refuses", &[Restore], "no snapshot is good enough"),
    ];
    for (config, promises, expected) in cases {
        let report = report_of(BROKEN, config, None);
        assert_eq!(broken_promises(&report), promises, "{config}: {:?}", report.findings);
        let is_reported = report.findings.iter().any(|found| found.message.contains(expected));
        assert!(is_reported || promises.is_empty(), "{config}: {:?}", report.findings);
    }
}

#[test]
fn a_state_that_cannot_be_restored_is_traced_to_its_command() {
    // The restores are at random places, and this component refuses all of them.
    let report = report_of(BROKEN, "refuses", None);
    assert!(
        report.findings.iter().any(|found| found.message.contains("snapshot at the start")),
        "{:?}",
        report.findings
    );
}

#[test]
fn a_different_order_is_named_as_the_likely_cause() {
    let difference = |other: &[u8]| context::state_difference(b"a1b2", other).unwrap();
    assert!(difference(b"b2a1").contains("hash table"));
    assert!(!difference(b"b2a2").contains("hash table"));
}

#[test]
fn an_upgrade_must_take_over_the_state() {
    const BANK: &[u8] = include_bytes!("../../../tests/components/bank.wasm");
    const BANK_2: &[u8] = include_bytes!("../../../tests/components/bank-2.wasm");
    let good = report_of_upgrade(BANK_2, Some(BANK), "3 100", None);
    assert_eq!(good.findings, []);
    assert!(good.is_tried(Promise::Upgrade) && good.rules().any(|rule| rule == Promise::Upgrade));
    let refused = report_of_upgrade(include_bytes!("../../../guests/dist/kv.wasm"), Some(COUNTER), "", None);
    assert_eq!(refused.findings.len(), 1, "{:?}", refused.findings);
    assert!(refused.findings[0].message.contains("refuses the state of the earlier component at the start"));
    assert_eq!((refused.broken(), refused.findings[0].promise), (1, Promise::Upgrade));
}

#[test]
fn a_check_reports_whether_going_back_works() {
    let [first, third] = ["changes", "changes-3"].map(|name| {
        &*std::fs::read(format!("{}/tests/components/{name}.wasm", env!("CARGO_MANIFEST_DIR"))).unwrap().leak()
    });
    let way_back = |new, old, config| report_of_upgrade(new, Some(old), config, None).upgrades.unwrap().way_back;
    assert_eq!(way_back(COUNTER, COUNTER, ""), Some(Ok(())));
    assert!(way_back(third, first, "spoiled").unwrap().unwrap_err().contains("missing field"));
}

#[test]
fn an_incomplete_snapshot_breaks_no_rule_and_is_reported_for_upgrades() {
    for config in ["forgets", "restores"] {
        let report = report_of(BROKEN, config, None);
        assert_eq!(report.findings, [], "{config}");
        assert_ne!(report.hand_overs, HandOverSummary::default(), "{config}");
    }
}

#[test]
fn what_an_upgrade_would_lose_is_told_from_what_is_harmless_and_from_what_is_wrong() {
    const CHANGES: &[u8] = include_bytes!("../../../tests/components/changes.wasm");
    let check = |case| report_of(CHANGES, case, Some("write null\nquery null"));
    for case in ["cache", "global"] {
        let report = check(case);
        assert!(report.findings.is_empty() && report.hand_overs.loss.unwrap().contains("the query `null`"), "{case}");
    }

    let hash_set = check("set");
    assert_eq!((hash_set.findings, hash_set.hand_overs), (Vec::new(), HandOverSummary::default()));
    assert_eq!(broken_promises(&check("unreadable")), [Promise::Restore]);

    let random = report_of(include_bytes!("../../../tests/components/hidden.wasm"), "", Some("write use\nquery no"));
    assert!(random.findings.is_empty() && random.hand_overs.loss.is_none(), "{random:?}");
    assert!(random.hand_overs.difference.unwrap().contains("(write use)"));
}

#[test]
fn a_wait_runs_timers_in_entries_of_their_own() {
    const CALLS: &[u8] = include_bytes!("../../../tests/components/calls.wasm");
    const FAULTY: &[u8] = include_bytes!("../../../tests/components/calls-2.wasm");
    let submit = r#"write {"submit":{"delay_ms":50,"after_ms":50}}"#;
    let check =
        |component, samples: &str| report_of_plan(component, &Plan { steps: 0, ..plan(None, "", Some(samples)) });

    // The second job has the ID 3 only if a timer has run before it.
    let refused =
        |step| check(CALLS, &format!("{submit}\n{step}\n{submit}\nwrite {{\"cancel\":3}}")).run.unwrap().refused;
    assert_eq!(["wait 50", "wait 49", "skip 50"].map(refused), [0, 1, 1]);

    let report = check(FAULTY, &format!("{submit}\nwait 50"));
    assert_eq!(broken_promises(&report), [Promise::Survival]);
    assert!(report.findings[0].message.contains("entry 2 (a timer)"), "{:?}", report.findings);
}

#[test]
fn mistakes_that_no_sample_shows_fail_a_strict_backend_and_are_warnings_for_others() {
    const LENIENT: &[u8] = include_bytes!("../../../tests/components/roster.wasm");
    const STRICT: &[u8] = include_bytes!("../../../tests/components/roster-2.wasm");
    const SAMPLES: &str = r#"write {"add":["a",1]}
        query {"owner":"a0"}
        write {"rename":["a0","b0"]}
        write {"add":["a",1]}
        write {"remove":"b0"}
        ephemeral s {"add":["c",1]}
        query {"has":"b0"}
        end s"#;
    let check =
        |component, variant| report_of_plan(component, &Plan { steps: 0, ..plan(None, variant, Some(SAMPLES)) });

    for (variant, expected) in [
        ("late-refusal", r#"the command {"rename":["a0","b0"]} is refused with 'the name is taken', but changes"#),
        ("forgotten-key", r#"{"remove":"b0"} changes the answer to the query {"has":"b0"}"#),
        ("no-end", r#"{"add":["c",1]}) adds ephemeral data"#),
    ] {
        let (lenient, strict) = (check(LENIENT, variant), check(STRICT, variant));
        assert_eq!((lenient.broken(), strict.broken()), (0, 1), "{variant}");
        let mistakes = lenient.audit.unwrap().mistakes;
        assert!(mistakes.len() == 1 && mistakes[0].contains(expected), "{mistakes:?}");
        assert_eq!(strict.findings, [Finding::new(Promise::Effects, &mistakes[0])]);
    }
    for variant in ["right", "counted-refusals"] {
        assert_eq!(check(STRICT, variant).audit, Some(AuditSummary::default()), "{variant}");
    }

    let message = check(LENIENT, "counted-queries").findings.remove(0).message;
    assert!(message.contains(r#"{"rename":"#) && message.contains(r#"The query {"owner":"a0"} changes"#), "{message}");
}

#[test]
fn a_file_that_is_not_a_component_breaks_the_contract() {
    let report = report_of(b"hello", "", None);
    assert_eq!(broken_promises(&report), [Promise::Contract]);
    assert!(report.findings[0].message.contains("not WebAssembly"));
    assert!(report.run.is_none());
}

#[test]
fn the_check_ends_early_if_many_calls_fail() {
    let run = report_of(BROKEN, "traps", None).run.unwrap();
    assert!(run.is_broken_off);
}

#[test]
fn the_bundled_backends_pass_with_random_bytes_and_with_samples() {
    let bundled: [(&[u8], &str); 4] = [
        (include_bytes!("../../../guests/dist/kv.wasm"), include_str!("../../../guests/bundled/kv/samples.txt")),
        (include_bytes!("../../../guests/dist/counter.wasm"), "write 1\nwrite -7\nephemeral s 3\nend s\nquery null"),
        (include_bytes!("../../../guests/dist/lock.wasm"), include_str!("../../../guests/bundled/lock/samples.txt")),
        (include_bytes!("../../../guests/dist/queue.wasm"), include_str!("../../../guests/bundled/queue/samples.txt")),
    ];
    for (component, samples) in bundled {
        let with_random_bytes = report_of(component, "", None);
        assert_eq!(with_random_bytes.findings, []);
        let run = with_random_bytes.run.unwrap();
        assert!(run.random_messages == RandomMessages::All && run.is_mostly_refused(), "{run:?}");
        let with_samples = report_of(component, "", Some(samples));
        assert_eq!(with_samples.audit, Some(AuditSummary::default()));
        assert_eq!(with_samples.findings, []);
        let run = with_samples.run.unwrap();
        assert!(run.refused < run.commands && run.ephemerals > 0 && run.ends > 0 && run.queries > 0, "{run:?}");
    }
}

#[test]
fn a_component_that_imports_clocks_gets_one_command_per_call() {
    let hostile = include_bytes!("../../../tests/components/hostile.wasm");
    let report = report_of(hostile, "", Some("write look\nquery look"));
    let run = report.run.as_ref().unwrap();
    assert!(run.refused == 0);
    // Its replies show a hash table, whose order depends on how many were created before. That is harmless.
    assert_eq!(broken_promises(&report), [Promise::Snapshots]);
}

#[test]
#[cfg(target_os = "linux")]
fn on_linux_a_service_is_compared_in_rolled_back_and_in_fresh_instances() {
    const SEATS: &[u8] = include_bytes!("../../../guests/dist/seats.wasm");
    let report = report_of(SEATS, "", Some("write hold [\"concert\", 1]\nquery free [\"concert\"]"));
    assert_eq!(report.findings, []);
    assert!(report.instances.is_some_and(|used| used.rolled_back > 10 * used.fresh), "{report:?}");
    assert!(report.is_tried(Promise::Rollback) && report.rules().any(|rule| rule == Promise::Rollback));
    assert!(report_of(COUNTER, "", None).rules().all(|rule| rule != Promise::Rollback));
}

#[test]
fn a_returned_error_counts_as_a_refusal() {
    const SEATS: &[u8] = include_bytes!("../../../guests/dist/seats.wasm");
    let run = report_of(SEATS, "", Some("write hold [\"concert\", 1000]")).run.unwrap();
    assert_eq!(run.refused, run.commands);
}

#[test]
fn an_upgrade_of_a_service_is_compared_across_signatures_and_fails_on_a_new_panic() {
    let halves = |changes: &[(&str, &str)]| {
        let source = include_str!("../../../tests/components/halves.wat").to_owned();
        let source = changes.iter().fold(source, |source, (from, to)| source.replace(from, to));
        &*wat::parse_str(source).unwrap().leak()
    };
    let check = |change, samples| {
        let report = report_of_upgrade(halves(&[("u8", "u32"), change]), Some(halves(&[])), "", Some(samples));
        let findings = report.findings.iter().filter(|found| found.promise == Promise::Upgrade);
        (findings.map(|found| found.message.clone()).collect::<Vec<_>>(), report.upgrades.unwrap().other_answers)
    };
    // The last sample fits only the new version.
    assert_eq!(check(("", ""), "write half [8]\nquery half [4]\nquery half [1000]"), (vec![], vec![]));
    let (findings, differences) = check(("shr_u", "shl"), "write half [8]\nquery half [4]");
    assert!(findings.is_empty(), "{findings:?}");
    assert_eq!(differences[0], "after an upgrade at the start, query half [4]: 8, and 2 before");
    assert_eq!(differences[1], "after an upgrade at the start, entry 1 (write half [8]): 16, and 4 before");

    let panics = (";; checks", "(if (i32.gt_u (local.get $number) (i32.const 7)) (then unreachable))");
    for (samples, expected) in [
        ("query half [8]", "query half [8]: trap: "),
        ("write half [8]\nquery half [4]", "(write half [8]): trap: "),
        ("query half [1000]", "query half [1000]: trap: "),
    ] {
        let (findings, _) = check(panics, samples);
        assert!(findings.len() == 1 && findings[0].contains(expected), "{samples}: {findings:?}");
    }
}

#[test]
fn samples_run_as_their_callers_and_those_that_never_pass_are_named() {
    const BOOK: &[u8] = include_bytes!("../../../tests/components/book.wasm");
    let place = |price: u32| format!(r#"{{"place":{{"size":1,"price":{price},"side":"buy"}}}}"#);
    let [first, second] = [1, 2].map(place);
    let samples = format!(
        "write {first}\nanonymous\nephemeral a {second}\nuser ann\nwrite {first}\nephemeral b {second}\nquery \"mine\""
    );

    let report = report_of(BOOK, "", Some(&samples));
    assert_eq!(report.findings, []);
    let refused = report.run.unwrap().refused_samples;
    assert_eq!(refused.len(), 2, "{refused:?}");
    for (sample, price) in refused.iter().zip([r#""price":1"#, r#""price":2"#]) {
        assert!(sample.contains(price) && sample.contains("only users can trade"), "{sample}");
    }
}

#[test]
fn a_crash_in_the_call_of_a_user_has_its_cause() {
    const SAMPLER: &[u8] = include_bytes!("../../../tests/components/sampler.wasm");
    let findings = report_of(SAMPLER, "", Some("user ann\nwrite write-then [\"crash\"]")).findings;
    let of_ann = findings.iter().find(|finding| finding.message.contains("by ann")).unwrap();
    assert!(of_ann.message.contains("crashed on request"), "{findings:?}");
}

/// The minimal backend, whose commands each emit a digit into the stream `s`. `digit` is the code that computes it.
fn emitting(digit: &str) -> &'static [u8] {
    const PARAMETERS: &str = r#"(param "index" u64) (param "stream-name" string) (param "data" (list u8))"#;
    let apply = format!(
        "(loop $each
          (global.set $seen (i32.add (global.get $seen) (i32.const 1)))
          (call $emit (i64.load (local.get $commands)) (i32.const 10) (i32.const 1)
            (i32.rem_u {digit} (i32.const 10)) (i32.const 1))
          (local.set $commands (i32.add (local.get $commands) (i32.const 40)))
          (local.set $done (i32.add (local.get $done) (i32.const 1)))
          (br_if $each (i32.lt_u (local.get $done) (local.get $count))))"
    );
    // Each edit inserts its code before a part of the source.
    let edits = [
        ("(component $machine", format!(r#"(import "zraft:backend/events@0.1.0" (instance $events (export "emit" (func {PARAMETERS}))))"#)),
        (
            "(type $reader-rep (resource",
            format!(
                r#"(import "emit" (func $emit {PARAMETERS}))
                (core module $texts (memory (export "memory") 1) (data (i32.const 0) "0123456789s"))
                (core instance $texts (instantiate $texts))
                (alias core export $texts "memory" (core memory $texts))
                (core func $emit (canon lower (func $emit) (memory $texts)))"#
            ),
        ),
        (r#"(import "host" "new-reader""#, r#"(import "host" "emit" (func $emit (param i64 i32 i32 i32 i32)))"#.to_owned()),
        (r#"(export "new-reader""#, r#"(export "emit" (func $emit))"#.to_owned()),
        ("(;apply;)", format!("(local $done i32) {apply}")),
        (
            "(;functions;)",
            r#"(global $seen (mut i32) (i32.const 0))
            (data (i32.const 128) "\88\00\00\00\01\00\00\00\94\00\00\00\01\00\00\00\00\00\00\00s")
            (func (export "declare") (result i32) (i32.const 128))"#
                .to_owned(),
        ),
        (
            r#"(export "version" (func $version))"#,
            r#"(type $readers-enum (enum "anybody" "users" "admins"))
            (export $readers "readers" (type $readers-enum))
            (func $declare (result (list (tuple string $readers))) (canon lift (core func $i "declare") (memory $memory)))
            (export "declare" (func $declare))"#
                .to_owned(),
        ),
        (r#"(export "zraft:backend/machine"#, r#"(export "zraft:backend/streams@0.1.0" (instance $exported))"#.to_owned()),
    ];
    let source = include_str!("../../../tests/components/minimal.wat")
        .replace("(instantiate $machine)", r#"(instantiate $machine (with "emit" (func $events "emit")))"#);
    let source = edits.iter().fold(source, |source, (part, code)| source.replace(part, &format!("{code} {part}")));
    wat::parse_str(source).unwrap().leak()
}

const ONE_OF_EACH: Option<&str> = Some("write a\nquery a");

#[test]
fn events_that_depend_on_unsaved_state_are_found() {
    assert_eq!(report_of(emitting("(i32.const 7)"), "", ONE_OF_EACH).findings, []);
    let report = report_of(emitting("(global.get $seen)"), "", ONE_OF_EACH);
    // It has two memories, so its snapshots are not exact.
    assert_eq!(broken_promises(&report), [Promise::Restore], "{:?}", report.findings);
    let message = &report.findings[0].message;
    assert!(message.contains("it emitted '1' into s, but '") && !message.contains("hash table"), "{message}");
}

#[test]
fn other_events_of_a_backend_are_a_difference_after_an_upgrade() {
    let differences = |new, old| report_of_upgrade(new, Some(old), "", ONE_OF_EACH).upgrades.unwrap().other_writes;
    let [seven, eight] = ["(i32.const 7)", "(i32.const 8)"].map(emitting);
    let first = &differences(eight, seven)[0];
    assert!(first.contains(r#"emitted "8" as event 1 into s, and "", emitted "7" as"#), "{first}");

    let without_streams = wat::parse_str(include_str!("../../../tests/components/minimal.wat")).unwrap().leak();
    assert_eq!(differences(seven, without_streams), [""; 0]);
}

#[test]
fn a_service_emits_and_records_requests_in_a_check() {
    const COURIER: &[u8] = include_bytes!("../../../tests/components/courier.wasm");
    let report = report_of(COURIER, "", Some("write ship [1, \"/parcels\", 60000]\nquery outcome [1]"));
    assert_eq!(report.findings, []);
    assert_eq!(report.run.unwrap().refused, 0);
}
