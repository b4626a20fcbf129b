//! Kills a node in the middle of each command that acts on many clusters.

use serde_json::Value;
use zraft::types::Digest;

use super::Fleet;
use crate::harness::{KV, until};

/// The node that dies.
const VICTIM: usize = 2;

/// More than a command works on at a time.
const NAMES: [&str; 7] = ["t-1", "t-2", "t-3", "t-4", "t-5", "t-6", "t-7"];

struct Trial {
    fleet: Fleet,
    settings: String,
}

impl Trial {
    fn start(zones: &'static str) -> Self {
        let mut fleet = Fleet::prepare(zones);
        let vault = fleet.nodes.folder().join("vault");
        std::fs::create_dir(&vault).unwrap();
        let settings = format!("archive_targets.vault = '{}'", vault.display());
        (0..zones.len()).for_each(|number| fleet.start_node(number, &settings));
        fleet.until_up(zones.len());
        Self { fleet, settings }
    }

    /// Kills the victim once the command has printed `cue`. Then runs the command again, without the victim and with it.
    /// Its work must need the victim.
    fn check(&mut self, line: &str, cue: &str, is_done: impl Fn(&Fleet) -> bool) {
        let first = self.fleet.interrupt(line, cue, |fleet| fleet.nodes.kill(VICTIM));
        println!("{line}: {first:?}");
        if first.status.success() {
            self.revive();
            assert!(is_done(&self.fleet), "{line} has left work undone");
        } else {
            let second = self.fleet.attempt(line);
            println!("again: {second:?}");
            assert!(!second.status.success(), "{line} overlooks the node that is down");
            self.revive();
        }

        until(line, || {
            let output = self.fleet.attempt(line);
            // The victim can die between its last move and the answer. `replace` then finds nothing to do, which is an error.
            output.status.success() || String::from_utf8_lossy(&output.stderr).contains("no cluster that can be found")
        });
        assert!(is_done(&self.fleet), "{line} has left work undone");
    }

    fn revive(&mut self) {
        self.fleet.start_node(VICTIM, &self.settings);
        self.fleet.until_up(self.fleet.zones.len());
    }
}

/// Whether a command prints `expected` for each cluster, to either stream.
fn all_show(fleet: &Fleet, command: &str, expected: &str) -> bool {
    NAMES.iter().all(|name| {
        let output = fleet.attempt(&format!("{command} {name}"));
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains(expected)
    })
}

/// How many clusters have a member on a node.
fn members_on(fleet: &Fleet, number: usize) -> usize {
    let listed: Value = serde_json::from_str(&fleet.run("list --json")).unwrap();
    let peers = listed["clusters"].as_array().unwrap().iter().flat_map(|cluster| cluster["peers"].as_array().unwrap());
    peers.filter(|peer| peer.as_str().unwrap().ends_with(fleet.address(number))).count()
}

#[test]
#[ignore = "long: each command waits for a dead node twice"]
fn commands_with_a_pattern_succeed_only_if_their_work_is_done() {
    let mut trial = Trial::start("abc");
    let (last, others) = NAMES.split_last().unwrap();
    others.iter().for_each(|name| trial.fleet.nodes.create_kv_on(name, &[0, 1, VICTIM], &[]));
    trial.fleet.nodes.create_kv_on(last, &[VICTIM], &[]);
    let dir = trial.fleet.nodes.folder().join("backups");
    let next = trial.fleet.variant_of(KV, b'x');
    let digest = Digest::of(&std::fs::read(&next).unwrap()).to_string();

    let mut check = |command: &str, is_done: &dyn Fn(&Fleet) -> bool| {
        trial.check(&format!("{command} --match t-* --timeout-ms 5s"), "t-", is_done);
    };
    check("settings --max-sessions 77", &|fleet| all_show(fleet, "settings", " 77"));
    check(&format!("backup --dir {}", dir.display()), &|fleet| {
        NAMES
            .iter()
            .all(|name| fleet.attempt(&format!("backup check {}/{name}.backup", dir.display())).status.success())
    });
    for command in ["archive on", "archive base", "archive status --wait"] {
        check(command, &|fleet| all_show(fleet, "archive status --wait", "last base  entry"));
    }
    check("outbound --pause", &|fleet| all_show(fleet, "outbound --json", r#""paused":true"#));
    check("archive off", &|fleet| all_show(fleet, "archive status", "has no archive"));

    // Its timeout includes the compilation.
    trial.check(&format!("upgrade --backend {next} --pause-ms 0 --match t-* --timeout-ms 60s"), "t-", |fleet| {
        fleet.run("list").matches(&digest).count() == NAMES.len()
    });
}

#[test]
#[ignore = "long: each command waits for a dead node twice"]
fn moves_succeed_only_if_their_work_is_done_when_their_target_dies() {
    let mut trial = Trial::start("abbc");
    NAMES.iter().for_each(|name| trial.fleet.nodes.create_kv_on(name, &[0, 1, 3], &[]));

    trial.check("rebalance", "the plan has", |fleet| members_on(fleet, VICTIM) == NAMES.len() / 2);
    let drain = format!("drain {}", trial.fleet.address(1));
    trial.check(&drain, "has moved", |fleet| members_on(fleet, 1) == 0);
}

#[test]
#[ignore = "long: each command waits for a dead node twice"]
fn moves_succeed_only_if_their_work_is_done_when_their_source_dies() {
    let mut trial = Trial::start("abc");
    let [via, spare, victim] = [0, 1, VICTIM].map(|number| trial.fleet.address(number).to_owned());
    let replace = format!("replace {victim} --via {via} --with {spare} --timeout-ms 10s");

    // `replace` changes eight clusters at a time.
    for (prefix, count, line, cue) in [("r", 9, replace, "replaced"), ("d", 3, format!("drain {victim}"), "has moved")]
    {
        (0..count).for_each(|number| trial.fleet.nodes.create_kv_on(&format!("{prefix}-{number}"), &[VICTIM], &[]));
        trial.check(&line, cue, |fleet| members_on(fleet, VICTIM) == 0);
    }
}
