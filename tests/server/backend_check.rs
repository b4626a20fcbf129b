//! Tests `zraft component check` the way people and scripts use it.

use std::process::{Command, Output};

use serde_json::Value;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn check(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    command.current_dir(ROOT).args(["backend", "check"]).args(arguments).output().unwrap()
}

fn printed(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn a_good_backend_passes_and_the_report_names_its_inputs() {
    let output = check(&["kv", "--samples", "guests/bundled/kv/samples.txt", "--steps", "100"]);
    let text = printed(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("'kv 1'") && text.contains("kept       restore"), "{text}");
    assert!(text.contains("highest usage"), "{text}");
    let output = check(&["guests/dist/counter.wasm", "--steps", "100"]);
    assert!(output.status.success() && printed(&output).contains("random bytes"), "{}", printed(&output));
}

#[test]
fn a_bad_backend_fails_with_reasons_that_programs_can_read() {
    let output = check(&["tests/components/broken.wasm", "--config", "refuses", "--steps", "100", "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let text = printed(&output);
    let report: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(report["passed"], false);
    let verdict = |name: &str| {
        let promises = report["promises"].as_array().unwrap();
        promises.iter().find(|promise| promise["promise"] == name).unwrap()["verdict"].clone()
    };
    assert_eq!((verdict("restore"), verdict("batches")), ("broken".into(), "kept".into()));
}

#[test]
fn what_an_upgrade_would_lose_is_a_warning_unless_it_is_denied() {
    let samples = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&samples, "write null\nquery null\n").unwrap();
    let lossy = ["tests/components/changes.wasm", "--config", "global", "--samples", samples.path().to_str().unwrap()];

    let output = check(&lossy);
    assert!(output.status.success() && printed(&output).contains("would lose data"), "{output:?}");
    assert_eq!(check(&[&lossy[..], &["--deny-differences"]].concat()).status.code(), Some(6));
}

#[test]
fn wrong_arguments_and_broken_promises_have_different_exit_codes() {
    for (arguments, expected) in [
        (&["no/such/file.wasm"][..], "no/such/file.wasm"),
        (&["kv", "--samples", "no/such/samples"], "no/such/samples"),
        (&["kv", "--samples", "README.md"], "line 3"),
        (&["kv", "--apply-fuel", "1"], "apply_fuel"),
    ] {
        let output = check(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        let complaint = String::from_utf8(output.stderr).unwrap();
        assert!(complaint.contains(expected), "{complaint}");
    }
}

#[test]
fn a_described_service_is_checked_by_its_rules_and_inspected_whole() {
    let output = check(&["tests/components/shop.wasm", "--steps", "100"]);
    assert!(output.status.success(), "{output:?}");
    let mut inspect = Command::new(env!("CARGO_BIN_EXE_zraft"));
    inspect.current_dir(ROOT).args(["component", "inspect", "tests/components/shop.wasm"]);
    let text = printed(&inspect.output().unwrap());
    assert!(text.contains("table    orders") && text.contains("-> u64  // query for administrators"), "{text}");
    let json: Value = serde_json::from_str(&printed(&inspect.arg("--json").output().unwrap())).unwrap();
    assert_eq!(json["description"]["timers"][0]["name"], "reservation");
}

#[test]
fn an_upgrade_that_the_host_refuses_fails_with_the_reason_until_it_has_consent() {
    let upgrade = ["tests/components/seats-plain.wasm", "--from", "seats", "--steps", "20"];
    let refused = check(&upgrade);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(printed(&refused).contains("--drop"), "{refused:?}");
    let allowed = check(&[&upgrade[..], &["--drop", "description"]].concat());
    assert!(allowed.status.success(), "{allowed:?}");
}
