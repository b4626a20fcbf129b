//! Tests `zraft demo` and `zraft dev`, which introduce zraft to new users.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use zraft_test_support::launch::ChildProcess;

use crate::harness::{free_port, until};

#[test]
fn the_demo_succeeds_and_reports_what_it_measured() {
    let output = Command::new(env!("CARGO_BIN_EXE_zraft")).args(["demo", "--json"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(summary["writes"], 1000);
    assert_eq!(summary["counted"], 1000);
    assert!(summary["failover_ms"].as_u64().unwrap() > 0);
    assert_eq!(summary["chain"].as_str().unwrap().len(), 32);
}

/// The command with these words, in the environment of a `zraft dev` with one node.
fn zraft(dir: &Path, port: u16, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    command.args(line.split(' ')).current_dir(dir);
    command.env("ZRAFT_CERTS", "zraft-dev/certs").env("ZRAFT_NODES", format!("127.0.0.1:{port}"));
    command
}

#[test]
fn a_script_can_wait_for_dev_which_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let zraft = |line: &str| zraft(dir.path(), port, line);
    let printed = dir.path().join("printed");

    for (line, expected) in [("kv put kv a kept", ""), ("kv get kv a", "kept")] {
        let mut wait = zraft("health --wait=2min").stdout(Stdio::null()).spawn().unwrap();
        let stdout = File::create(&printed).unwrap();
        let mut dev = zraft(&format!("dev --nodes 1 --port {port}")).stdout(stdout).spawn().unwrap();
        let waited = wait.wait().unwrap();
        let advice = fs::read_to_string(&printed).unwrap();
        let output = zraft(line).output().unwrap();
        assert!(Command::new("kill").args(["-TERM", &dev.id().to_string()]).status().unwrap().success());
        assert!(dev.wait().unwrap().success());

        assert!(waited.success());
        assert!(advice.contains(&format!(" ZRAFT_NODES=127.0.0.1:{port}\n")), "{advice}");
        assert!(output.status.success() && output.stdout.ends_with(expected.as_bytes()), "{output:?}");
    }
}

#[test]
fn dev_is_not_ready_while_its_project_does_not_build() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let zraft = |line: &str| zraft(dir.path(), port, line);
    assert!(zraft("component new broken --lang c").output().unwrap().status.success());
    fs::write(dir.path().join("broken/machine.c"), "#error").unwrap();

    let printed = dir.path().join("printed");
    let mut dev = zraft(&format!("dev broken --nodes 1 --port {port}"));
    let _dev = ChildProcess::spawn(dev.stdout(File::create(&printed).unwrap()).stderr(Stdio::null())).unwrap();
    until("the first build has ended", || fs::read_to_string(&printed).unwrap().contains("ZRAFT_NODES"));

    until("the wait ends with the reason", || {
        let output = zraft("health --wait=1ms").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("gave up waiting after 1ms"), "{output:?}");
        error.contains("has not deployed")
    });
}
