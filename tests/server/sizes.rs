//! Tests a backend on nodes of the sizes that `docs/operating/sizing.md` advises, and on smaller ones.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind, JsonApi};
use zraft_test_support::accounts::{ACCOUNTS, Action, Command, Query, Reply, View, next_build};

use crate::harness::{MAX_WORK, Nodes, runtime, until};
use crate::http::metric;
use crate::upgrade::write_component;

/// The manual's advice for memory and for disk: a fixed part, and a multiple of the state.
const FIXED_BYTES: u64 = 256 << 20;
const MULTIPLE: u64 = 6;

const NAME: &str = "shop";
const NOTE_BYTES: u32 = 1_000;
const LARGE_NOTE_BYTES: usize = 500_000;
const LOG_BYTES: usize = 150_000_000;
/// What one command adds, in accounts.
const FILL_STEP: u32 = 200;

struct Shop {
    nodes: Nodes,
    runtime: Runtime,
    cluster: Cluster<JsonApi<Command, Query, Reply>>,
    accounts: u32,
}

impl Shop {
    fn create(nodes: Nodes) -> Self {
        nodes.create(NAME, &write_component(&nodes, "first.wasm", ACCOUNTS), &[]);
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let runtime = runtime();
        let cluster = runtime.block_on(async {
            let zraft = zraft::connect(nodes.address_list(), credentials).await.unwrap();
            zraft.with_timeout(MAX_WORK).cluster(NAME).await.unwrap()
        });
        Self { nodes, runtime, cluster, accounts: 0 }
    }

    fn write(&self, action: Action) -> zraft::Result<Reply> {
        self.runtime.block_on(async { self.cluster.write(&Command::new(action)).await })
    }

    fn read(&self) -> zraft::Result<Reply> {
        self.runtime.block_on(async { self.cluster.read(&Query::new(View::Balance(0))).await })
    }

    /// Adds accounts until the backend's memory has this size.
    fn fill(&mut self, size_bytes: u64) {
        let leader = &self.nodes.peers(NAME)[self.nodes.leader(NAME)];
        loop {
            let used_bytes = self.nodes.status_of(leader)["memory_bytes"].as_u64().unwrap();
            let Some(missing_bytes) = size_bytes.checked_sub(used_bytes).filter(|bytes| *bytes > 0) else { return };
            let count = (missing_bytes / u64::from(2 * NOTE_BYTES)).clamp(100, 10_000);
            self.accounts += count as u32;
            self.write(Action::Fill { accounts: self.accounts, note_bytes: NOTE_BYTES }).unwrap();
        }
    }

    /// Like [`run`](Self::run), for a hand-over. It also waits for the snapshots that follow one.
    fn hand_over(&self, command: &str, arguments: &[&str]) -> String {
        let peers = self.nodes.peers(NAME);
        let of_peers = |key| peers.iter().map(move |peer| self.nodes.status(peer).and_then(|it| it[key].as_u64()));
        let before = of_peers("applied").max().flatten();

        let text = self.run(command, arguments);
        until("all peers have a later snapshot", || of_peers("snapshot").all(|index| index > before));
        text
    }

    /// Runs a command on the cluster, and returns all that it has printed.
    fn run(&self, command: &str, arguments: &[&str]) -> String {
        let peers = self.nodes.peers(NAME).iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let timeout_ms = MAX_WORK.as_millis().to_string();
        let output = self.nodes.zraft(&[&[command, &peers, "--timeout-ms", &timeout_ms], arguments].concat());
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "zraft {command} {arguments:?}: {text}");
        text
    }
}

#[test]
fn a_follower_without_room_for_a_hand_over_takes_the_snapshot_from_after_it() {
    let mut nodes = Nodes::prepare(3);
    // The small node must not win an election while the machine is busy.
    let patient = "election_timeout_ms = 3000";
    (0..2).for_each(|number| nodes.start_node_with(number, patient));
    nodes.start_node_with(2, &format!("{patient}\nmemory_limit_bytes = '200MiB'"));
    let mut shop = Shop::create(nodes);
    let peers = shop.nodes.peers(NAME);
    shop.run("transfer", &["--to", &peers[0].to_string()]);
    shop.fill(90 << 20);

    shop.run("settings", &["--memory-bytes", "900MiB"]);
    shop.nodes.until_logged(2, "takes the leader's snapshot");
    shop.write(Action::Nothing).unwrap();
    shop.nodes.until_equal(NAME);
    until("the follower has its machine again", || {
        shop.nodes.status(&peers[2]).is_some_and(|status| status["has_machine"] == true && status["stopped"].is_null())
    });
}

#[test]
fn a_backend_that_outgrows_its_node_is_refused_cleanly_until_there_is_room() {
    let mut nodes = Nodes::prepare(1);
    let address = nodes.address(0).to_string();
    nodes.start_node_with(0, &format!("memory_limit_bytes = '256MiB'\nready_grace_ms = 0\nhttp_addr = '{address}'"));
    let mut shop = Shop::create(nodes);
    let peer = shop.nodes.list(NAME, &[0]);

    // A second backend takes most of the room, which the first one gets back in the end. The node measures its memory
    // only once in a tick, so the first one grows beyond the threshold, and must still fit when it is alone.
    shop.nodes.create("other", &write_component(&shop.nodes, "other.wasm", ACCOUNTS), &[]);
    let other = shop.nodes.list("other", &[0]);
    let fill = Command::new(Action::Fill { accounts: 48_000, note_bytes: NOTE_BYTES });
    shop.nodes.run_ok(&["write", &other, &serde_json::to_string(&fill).unwrap()]);

    // A refused write is retried until its deadline.
    let impatient = shop.runtime.block_on(async {
        let credentials = Credentials::load(&TlsFiles::in_folder(&shop.nodes.certs(), "admin")).unwrap();
        let zraft = zraft::connect(&*address, credentials).await.unwrap();
        zraft.with_timeout(Duration::from_secs(5)).cluster(NAME).await.unwrap()
    });
    let patient = std::mem::replace(&mut shop.cluster, impatient);
    let error = loop {
        assert!(shop.accounts < 256_000, "no write was refused");
        match shop.write(Action::Fill { accounts: shop.accounts + FILL_STEP, note_bytes: NOTE_BYTES }) {
            Ok(_) => shop.accounts += FILL_STEP,
            Err(error) => break error,
        }
    };
    let cause = format!("the memory of {address} is full");
    assert!(error.kind() == ErrorKind::Unavailable && !error.may_be_applied(), "{error}");
    assert!(error.to_string().contains(&cause) && !error.to_string().contains("disk"), "{error}");

    // The node now tries whether the other backend has shrunk, which can take the room that this query needs.
    shop.cluster = patient;
    shop.read().unwrap();
    for check in [&["health", &peer][..], &["health", &address, "--ready"]] {
        let complaint = shop.nodes.run_err(1, &[check, &["--timeout-ms", "30000"]].concat());
        assert!(complaint.contains(&cause), "{complaint}");
    }
    assert!(shop.nodes.run_ok(&["status", "--json", &address]).contains(&cause));

    shop.nodes.run_ok(&["delete", &other, "--yes"]);
    until("the node has room", || metric(&address, "memory_full") == Some(0.0));
    shop.write(Action::Nothing).unwrap();
    let summary = shop.runtime.block_on(async { shop.cluster.read(&Query::new(View::Summary)).await });
    assert!(matches!(summary, Ok(Reply::Summary(it)) if it.accounts == shop.accounts), "the refused write has run");
}

#[test]
#[ignore = "long: three states, on disks of their own"]
fn all_operations_work_at_the_advised_sizes() {
    for state_mib in [4, 50, 300] {
        operate(state_mib << 20);
    }
}

fn operate(state_bytes: u64) {
    let size_bytes = FIXED_BYTES + MULTIPLE * state_bytes;
    let mut nodes = Nodes::prepare(3);
    for number in 0..3 {
        let mount = format!(r#"mkdir -p "$0" && mount -t tmpfs -o size={size_bytes} tmpfs "$0" && exec "$@""#);
        let data = nodes.data(number).display().to_string();
        let program = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", &mount, &data];
        nodes.start_node_under(&program, number, &format!("memory_limit_bytes = {size_bytes}"));
    }
    let mut shop = Shop::create(nodes);
    shop.fill(state_bytes);
    // The log passes through a snapshot, and fills the caches.
    for _ in 0..LOG_BYTES / LARGE_NOTE_BYTES {
        shop.write(Action::Edit { account: 0, note: "x".repeat(LARGE_NOTE_BYTES), rate: None }).unwrap();
    }

    let is_done = AtomicBool::new(false);
    let edit = || Action::Edit { account: 0, note: "x".repeat(NOTE_BYTES as usize), rate: None };
    std::thread::scope(|scope| {
        scope.spawn(|| repeat(&is_done, || drop(shop.read().unwrap())));
        scope.spawn(|| repeat(&is_done, || drop(shop.write(edit()).unwrap())));

        let result = scope.spawn(|| run_operations(&shop)).join();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });

    shop.nodes.until_equal(NAME);
    for log in (0..3).map(|number| shop.nodes.log(number)) {
        let complaint = log.lines().find(|line| line.contains(" ERROR ") || line.contains(" is full"));
        assert_eq!(complaint, None, "with {} MiB", state_bytes >> 20);
        assert_no_write_waits_for_a_restore(&log);
    }
}

/// A leader's image gives way to full caches and a backup. If its machine dies then, it must pass the lead on.
fn assert_no_write_waits_for_a_restore(log: &str) {
    for until_next_loss in log.split("has no image").skip(1) {
        assert!(until_next_loss.contains("handing over to a healthier peer"), "a leader has kept the lead");
    }
}

fn run_operations(shop: &Shop) {
    let mut build = ACCOUNTS.to_vec();
    let write = || (0..20).for_each(|_| drop(shop.write(Action::Nothing).unwrap()));
    let panic = || {
        write();
        assert_eq!(shop.write(Action::Panic).unwrap_err().kind(), ErrorKind::Crashed);
        write();
    };

    for round in 0..2 {
        panic();
        shop.run("backup", &[shop.nodes.folder().join(format!("backup-{round}")).to_str().unwrap()]);
        panic();

        build = next_build(&build);
        let file = write_component(&shop.nodes, &format!("build-{round}.wasm"), &build);
        let tried = shop.run("upgrade", &["--backend", &file, "--dry-run"]);
        let upgraded = shop.hand_over("upgrade", &["--backend", &file]);
        assert!(!tried.contains("warning") && !upgraded.contains("warning"), "{tried}{upgraded}");
        panic();
        shop.hand_over("settings", &["--memory-bytes", &format!("{}MiB", 900 + round)]);
    }
}

/// A steady client, with at most 100 calls a second.
fn repeat(is_done: &AtomicBool, call: impl Fn()) {
    while !is_done.load(Ordering::Relaxed) {
        call();
        std::thread::sleep(Duration::from_millis(10));
    }
}
