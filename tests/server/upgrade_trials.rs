//! Tests that an upgrade keeps a backend's data, or names what it drops, or is refused while the old build serves.

use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::process::Command;

use serde_json::Value;
use tokio::runtime::Runtime;
use zraft::client::MembershipError;
use zraft::description::UpgradeArgument;
use zraft::protocol::RequestError;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, JsonApi};

use crate::harness::{MAX_WORK, Nodes, runtime};
use crate::upgrade::{kv_with, write_component};

use Outcome::{Keeps, Names, Refuses};

/// The builds of `tests/guests/changes`. The second asks for strict upgrades.
pub const FIRST: &[u8] = include_bytes!("../components/changes.wasm");
pub const SECOND: &[u8] = include_bytes!("../components/changes-2.wasm");

/// What an upgrade does. The last string is a part of the state afterwards, or of the refusal.
#[derive(Clone, Copy)]
enum Outcome {
    Keeps(&'static str),
    Names(&'static [&'static str], &'static str),
    Refuses(&'static str),
}

const ROW: Outcome = Keeps(r#"id: 300, note: Some("paid")"#);
const NO_NOTE: &str = "id: 300, note: None";
const UNSAVED: &[&str] = &["unsaved-state"];

/// Each case, with the outcome of the upgrade to the second build, and of the one back if the first has succeeded.
const CASES: &[(&str, Outcome, Option<Outcome>)] = &[
    ("field-added", ROW, Some(Names(&["tier"], r#"id: 300, note: Some("paid") }"#))),
    ("field-added-without-default", Refuses("missing field `tier`"), None),
    ("field-added-but-not-read", Names(&["tier"], "tier: 0"), Some(Names(&["tier"], "id: 300"))),
    ("field-no-longer-read", Names(&["id"], "id: 0"), Some(Keeps("id: 0"))),
    ("field-removed", Names(&["note"], "id: 300 }"), Some(Keeps(NO_NOTE))),
    ("field-renamed", Names(&["note"], "remark: None"), Some(Keeps(NO_NOTE))),
    ("field-renamed-without-default", Refuses("missing field `number`"), None),
    ("field-renamed-with-alias", Keeps(r#"remark: Some("paid")"#), Some(Names(&["remark"], NO_NOTE))),
    ("field-reordered", Keeps(r#"note: Some("paid"), id: 300"#), Some(ROW)),
    ("field-widened", ROW, Some(ROW)),
    ("field-narrowed", ROW, Some(ROW)),
    ("field-narrowed-too-far", Refuses("expected u8"), None),
    ("field-made-optional", Keeps("id: Some(300)"), Some(Refuses("expected u32"))),
    ("float-narrowed", Names(&["rate"], "rate: 0.12345679 }"), Some(Keeps("rate: 0.12345679"))),
    ("variant-added", Keeps("Closed"), Some(Keeps("Closed"))),
    ("variant-removed", Refuses("unknown variant `Closed`"), None),
    ("variant-removed-with-fallback", Names(&["status.Closed"], "Unknown"), Some(Refuses("variant `Unknown`"))),
    ("variant-renamed", Refuses("unknown variant `Closed`"), None),
    ("variant-renamed-with-alias", Keeps("Done"), Some(Refuses("unknown variant `Done`"))),
    ("key-widened", Keeps("{1: 5, 300: 6}"), Some(Keeps("{1: 5, 300: 6}"))),
    ("key-narrowed-too-far", Refuses("expected u8"), None),
    ("key-made-text", Refuses("expected a string"), None),
    ("item-without-size", Names(&["stock", "stock.size"], "{ model: 1 }: 6"), Some(Refuses("missing field `size`"))),
    ("list-made-set", Names(&["tags"], "{0}"), Some(Keeps("[0]"))),
    ("spoiled", Refuses("cannot write and restore a snapshot of its own"), None),
    ("field-skipped", Names(&["note"], NO_NOTE), Some(Keeps(NO_NOTE))),
    ("field-not-written", Names(&["note"], "paid"), Some(Names(UNSAVED, NO_NOTE))),
    ("field-not-always-written", Names(&["note"], "paid"), Some(Names(UNSAVED, NO_NOTE))),
    ("field-flattened", Keeps("paid"), Some(ROW)),
    ("sparse-blanks-omitted", Keeps("is_done: false"), Some(Refuses("missing field `title`"))),
    ("sparse-none-omitted-despite-default", Names(&["limit"], "limit: None"), Some(Names(UNSAVED, "limit: None"))),
    ("sparse-none-removed", Keeps("Closed"), Some(Keeps("limit: None"))),
    ("sparse-text-made-variant", Keeps("status: Closed"), Some(Keeps(r#"status: "Closed""#))),
    ("queue-made-set", Names(&["tags"], "{1, 2, 3}"), Some(Keeps("[1, 2, 3]"))),
    ("set-kept", Keeps("39"), Some(Keeps("39"))),
    ("set-sorted", Keeps("38, 39}"), Some(Keeps("39"))),
    ("rates-renamed-with-alias", Keeps("0.123456789012"), Some(Refuses("missing field `rates`"))),
    ("rates-renamed-with-alias-and-narrowed", Names(&["rates.rate"], "0.12345679 }"), Some(Refuses("`rates`"))),
    ("cache-skipped", Names(UNSAVED, "square: 0"), Some(Keeps("square: 0"))),
    ("cache-derived", Keeps("square: 9"), Some(Keeps("id: 3"))),
    ("global-shown", Names(UNSAVED, "visits: 0"), Some(Keeps("visits: 0"))),
    ("flat-field-added", Keeps("paid"), Some(Names(&["tier"], "paid"))),
    ("flat-field-renamed", Names(&["note"], "remark: None"), Some(Keeps("note: None"))),
    ("flat-field-renamed-with-alias", Keeps(r#"remark: Some("paid")"#), Some(Names(&["remark"], "note: None"))),
    ("flat-made-plain", ROW, Some(Keeps("paid"))),
    ("tagged-field-added", Keeps("amount: 5, tip: 1"), Some(Names(&["entry.tax"], "tip: 1 }"))),
    ("tagged-field-removed", Names(&["entry.tip"], "amount: 5 }"), Some(Refuses("missing field `tip`"))),
    ("tagged-renamed-with-alias", Keeps("Settled { amount: 5"), Some(Refuses("unknown variant `Settled`"))),
    (
        "tagged-removed-with-fallback",
        Names(&["entry.amount", "entry.tip", "entry.type"], "Other"),
        Some(Refuses("unknown variant `Other`")),
    ),
    (
        "shared-field-renamed-in-one-variant",
        Names(&["notes.note"], "remark: None"),
        Some(Refuses("missing field `note`")),
    ),
    ("usual-value-omitted", Keeps("Some(30)"), Some(Keeps("Some(30)"))),
    ("flat-made-optional-with-field", Keeps("id: 300"), Some(Names(&["tier"], "id: 300"))),
    ("unreadable-made-readable", Keeps("amount: 5"), Some(Refuses("u128 is not supported"))),
];

#[test]
fn each_change_of_a_state_keeps_its_data_or_names_the_loss_or_is_refused() {
    check_cases("", "");
}

#[test]
fn so_does_each_change_within_a_state() {
    check_cases("/nested", "rows.");
}

/// `prefix` is the path to the changed type.
fn check_cases(suffix: &str, prefix: &str) {
    let mut node = Node::start();
    for (case, ..) in CASES {
        node.create(case, &format!("{case}{suffix}"));
    }

    let forward = CASES.iter().map(|(case, outcome, _)| (*case, *outcome)).collect();
    let back = CASES.iter().filter_map(|(case, _, outcome)| Some((*case, (*outcome)?))).collect();
    let rounds: [(&[u8], Vec<_>); 2] = [(SECOND, forward), (FIRST, back)];
    for (round, (build, cases)) in rounds.into_iter().enumerate() {
        let mut states = Vec::new();
        for (case, outcome) in cases {
            let state = node.upgrade(case, build, outcome, prefix);
            if !matches!(outcome, Refuses(_)) {
                assert_eq!(node.restored_state(case, &format!("{case}-{round}")), state, "{case}, restored");
            }
            states.push((case, state));
        }

        node.nodes.kill(0);
        node.nodes.start_node(0);
        for (case, state) in states {
            assert_eq!(node.state(case), state, "{case}, after a restart");
            node.erase(case, &state);
        }
    }
}

#[test]
fn the_command_needs_consent_for_a_strict_build_and_warns_for_another() {
    let node = Node::start();
    let peer = node.create("rows", "field-renamed");
    let aliased = node.create("aliased", "field-renamed-with-alias");
    let [first, second] =
        [("first", FIRST), ("second", SECOND)].map(|(name, it)| write_component(&node.nodes, name, it));
    let upgrade = ["upgrade", &peer, "--backend", &second];

    for options in [&[][..], &["--dry-run"], &["--drop", "id"]] {
        let said = node.nodes.run_err(1, &[&upgrade, options].concat());
        assert!(
            said.contains("does not read note, which drops all that it holds") && said.contains("--drop note"),
            "{said}"
        );
    }
    let said = node.nodes.run_ok(&[&upgrade[..], &["--drop", "note", "--drop", "nota", "--dry-run"]].concat());
    assert!(said.contains("--drop nota matches nothing") && !said.contains("--drop note matches"), "{said}");
    assert!(said.contains("--drop note allows that") && said.contains("restores its own snapshot"), "{said}");
    assert!(node.state("rows").contains("paid"));

    node.nodes.run_ok(&[&upgrade[..], &["--drop", "note"]].concat());
    assert!(node.state("rows").contains("remark"));

    node.nodes.run_ok(&["upgrade", &aliased, "--backend", &second]);
    let output = node.nodes.zraft(&["upgrade", &aliased, "--backend", &first, "--json"]);
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success() && result["warnings"][0].as_str().unwrap().contains("remark"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("does not read remark"), "{output:?}");

    let untried = node.create("untried", "field-renamed");
    node.nodes.run_ok(&["upgrade", &untried, "--backend", &second, "--skip-trial"]);
    assert!(node.state("untried").contains("remark"));
}

#[test]
fn a_migration_cannot_hide_a_field_that_is_skipped_or_no_longer_written() {
    let node = Node::start();
    let second = write_component(&node.nodes, "second", SECOND);
    for (case, path) in [("shared-field-renamed-in-one-variant", "notes.note"), ("field-not-written", "note")] {
        let peer = node.create(case, case);
        let said = node.nodes.run_err(1, &["upgrade", &peer, "--backend", &second, "--migrate", "anything"]);
        assert!(said.contains(&format!("--drop {path}")), "{said}");
    }
}

#[test]
fn a_trial_says_what_it_could_not_judge() {
    let node = Node::start();
    let peer = node.create("rows", "sparse-none-removed");
    let upgrade = ["upgrade", &peer, "--dry-run", "--backend", &write_component(&node.nodes, "second", SECOND)];

    let said = node.nodes.run_ok(&upgrade);
    assert!(said.contains("which are empty now: limit") && said.contains("sampled no query"), "{said}");
    node.state("rows");
    assert!(!node.nodes.run_ok(&upgrade).contains("sampled no query"));
}

#[test]
fn an_upgrade_says_that_it_cannot_check_a_state_without_names() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let next = write_component(&nodes, "next.wasm", &kv_with(2));
    let said = nodes.run_ok(&["upgrade", &nodes.list("kv", &[0]), "--backend", &next]);
    assert!(said.contains("could not check whether the new build keeps all of the state"), "{said}");
}

#[test]
#[ignore = "needs `script` of util-linux"]
fn a_loss_needs_consent_on_a_terminal() {
    let node = Node::start();
    let peer = node.create("rows", "field-added");
    node.upgrade("rows", SECOND, ROW, "");
    let first = write_component(&node.nodes, "first", FIRST);

    let answer = |answer: &str| {
        let typed = node.nodes.folder().join("typed");
        fs::write(&typed, answer).unwrap();
        let line = format!("{} upgrade {peer} --backend {first}", env!("CARGO_BIN_EXE_zraft"));
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("ZRAFT_CERTS", node.nodes.certs());

        let output = terminal.stdin(File::open(typed).unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("anyway? [y/N]"), "{output:?}");
        (output.status.code(), node.state("rows").contains("tier"))
    };
    assert_eq!(answer("\n"), (Some(1), true));
    assert_eq!(answer("y\n"), (Some(0), false));
}

/// A node with clusters of `changes`.
struct Node {
    nodes: Nodes,
    runtime: Runtime,
}

impl Node {
    fn start() -> Self {
        let nodes = Nodes::start(1);
        nodes.provide_compiled(SECOND);
        Self { nodes, runtime: runtime() }
    }

    /// Creates a cluster of the first build, fills its state, and returns its peer.
    fn create(&self, name: &str, config: &str) -> String {
        self.nodes.create(name, &write_component(&self.nodes, "first", FIRST), &["--config", config]);
        let cluster = self.connect(name);
        self.runtime.block_on(async { cluster.write(&()).await }).unwrap();
        self.nodes.list(name, &[0])
    }

    /// Checks the outcome of an upgrade through the Rust client, and returns the state afterwards.
    fn upgrade(&self, name: &str, build: &'static [u8], outcome: Outcome, prefix: &str) -> String {
        let before = self.state(name);
        let admin = self.connect(name).admin();
        let upgrade = |drop| {
            let argument = UpgradeArgument { drop, migration: None }.encode();
            self.runtime.block_on(async { admin.upgrade(build.into(), argument, MAX_WORK).await })
        };
        let check_refused = |part: &str| {
            let error = upgrade(Vec::new()).expect_err(name);
            let is_refusal = matches!(error, MembershipError::Failed(RequestError::NotUpgraded(_)));
            assert!(is_refusal && error.to_string().contains(part), "{name}: {error}");
            assert_eq!(self.state(name), before, "{name}");
        };

        let (paths, part) = match outcome {
            Refuses(part) => {
                check_refused(part);
                return before;
            }
            Keeps(part) => (Vec::new(), part),
            Names(paths, part) => {
                let prefix = if paths == UNSAVED { "" } else { prefix };
                (paths.iter().map(|path| format!("{prefix}{path}")).collect(), part)
            }
        };

        let trial = self.runtime.block_on(async { admin.try_upgrade(build.into(), None, MAX_WORK).await }).expect(name);
        let objections = if build == SECOND { &trial.refusals } else { &trial.warnings };
        let named = Vec::from_iter(objections.iter().map(|objection| objection.rsplit_once("--drop ").unwrap().1));
        assert!(trial.has_run && named == paths, "{name}: {trial:?}");
        if !trial.refusals.is_empty() {
            check_refused("--drop");
        }

        assert!(upgrade(paths).expect(name).is_some());
        let state = self.state(name);
        assert!(state.contains(part), "{name}: {state}");
        state
    }

    /// An erasure keeps the state. It keeps the instance too, and says why, if a hand-over would lose anything.
    fn erase(&self, name: &str, state: &str) {
        let output = self.nodes.zraft(&["erase", &self.nodes.list(name, &[0]), "--yes"]);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() || said.contains("that its snapshot omits"), "{name}: {said}");

        // A hash set comes back in another order.
        let sorted = |state: &str| BinaryHeap::from_iter(state.bytes()).into_sorted_vec();
        assert_eq!(sorted(&self.state(name)), sorted(state), "{name}, after an erasure");
    }

    fn restored_state(&self, name: &str, copy: &str) -> String {
        let backup = self.nodes.folder().join(copy).display().to_string();
        self.nodes.run_ok(&["backup", &self.nodes.list(name, &[0]), &backup]);
        self.nodes.run_ok(&["create", "--from", &backup, &self.nodes.list(copy, &[0])]);
        self.state(copy)
    }

    fn state(&self, name: &str) -> String {
        let cluster = self.connect(name);
        self.runtime.block_on(async { cluster.read(&()).await }).unwrap()
    }

    fn connect(&self, name: &str) -> Cluster<JsonApi<(), (), String>> {
        let credentials = Credentials::load(&TlsFiles::in_folder(&self.nodes.certs(), "admin")).unwrap();
        self.runtime.block_on(async {
            let zraft = zraft::connect(self.nodes.address_list(), credentials).await.unwrap();
            zraft.with_timeout(MAX_WORK).cluster(name).await.unwrap()
        })
    }
}
