//! Tests that a backend which is filled to the SDK's `max_state_bytes` can still write its state.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use zraft::feature_level::FeatureLevel;
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::Digest;
use zraft::{Cluster, ErrorKind, JsonApi};
use zraft_test_support::accounts::{ACCOUNTS, ACCOUNTS_0_4_0, Action, Command, Query, Reply, View, next_build};

use super::damage::find_snapshot_file;
use crate::harness::{MAX_WORK, Nodes, runtime, until};
use crate::upgrade::write_component;

const SMALL_BUDGET_BYTES: u64 = 40 << 20;
const LARGE_BUDGET_BYTES: u64 = 1 << 30;
/// The lengths of the notes.
const SMALL_ROWS: u32 = 20;
const LARGE_ROWS: u32 = 100_000;
/// What the backend counts for an account, beside its note.
const ACCOUNT_BYTES: u32 = 128;
const FILL_STEP_BYTES: u32 = 8 << 20;

const WARNING: &str = "to write its state";
const POLL: Duration = Duration::from_millis(200);

#[test]
fn a_full_backend_of_an_earlier_sdk_is_upgraded_restored_and_healed() {
    check_all(ACCOUNTS_0_4_0, SMALL_BUDGET_BYTES, LARGE_ROWS);
}

#[test]
#[ignore = "long: writes and restores each state many times"]
fn a_full_backend_of_any_sdk_with_any_rows_is_upgraded_restored_and_healed() {
    for (build, note_bytes) in [(ACCOUNTS, SMALL_ROWS), (ACCOUNTS, LARGE_ROWS), (ACCOUNTS_0_4_0, SMALL_ROWS)] {
        check_all(build, SMALL_BUDGET_BYTES, note_bytes);
    }
}

#[test]
#[ignore = "long: fills four backends"]
fn a_full_backend_takes_snapshots_with_shared_isolation_and_accepts_less_fuel() {
    for build in [ACCOUNTS, ACCOUNTS_0_4_0] {
        for note_bytes in [SMALL_ROWS, LARGE_ROWS] {
            let mut backend = Backend::create(1, "isolation = 'shared'", build, SMALL_BUDGET_BYTES);
            backend.until_level(FeatureLevel::NEWEST);
            backend.fill(note_bytes);
            let contents = backend.contents();

            backend.take_snapshots();
            backend.run(&["settings", &backend.peers(), "--apply-fuel", "500000000"]);
            backend.restart(0);
            assert_eq!(backend.contents(), contents);
        }
    }
}

/// Below level 9, an upgrade has only the memory of commands.
#[test]
fn the_status_warns_of_a_state_that_is_too_large_for_an_upgrade() {
    let backend = Backend::create(1, "feature_level = 8", ACCOUNTS_0_4_0, SMALL_BUDGET_BYTES);
    backend.until_level(FeatureLevel(8));
    backend.take_snapshots();
    assert!(!backend.warns());

    backend.fill(LARGE_ROWS);
    backend.take_snapshots();
    until("the status warns", || backend.warns());
}

mod gibibyte {
    use std::sync::Mutex;

    use super::*;

    fn check_alone(build: &[u8], note_bytes: u32) {
        static MEMORY: Mutex<()> = Mutex::new(());
        let _turn = MEMORY.lock();
        check_all(build, LARGE_BUDGET_BYTES, note_bytes);
    }

    #[test]
    #[ignore = "long: needs minutes, and gigabytes of memory"]
    fn current_sdk_with_small_rows() {
        check_alone(ACCOUNTS, SMALL_ROWS);
    }

    #[test]
    #[ignore = "long: needs minutes, and gigabytes of memory"]
    fn current_sdk_with_large_rows() {
        check_alone(ACCOUNTS, LARGE_ROWS);
    }

    #[test]
    #[ignore = "long: needs minutes, and gigabytes of memory"]
    fn earlier_sdk_with_small_rows() {
        check_alone(ACCOUNTS_0_4_0, SMALL_ROWS);
    }

    #[test]
    #[ignore = "long: needs minutes, and gigabytes of memory"]
    fn earlier_sdk_with_large_rows() {
        check_alone(ACCOUNTS_0_4_0, LARGE_ROWS);
    }
}

fn check_all(build: &[u8], budget_bytes: u64, note_bytes: u32) {
    let mut backend = Backend::create(2, "", build, budget_bytes);
    backend.until_level(FeatureLevel::NEWEST);
    backend.fill(note_bytes);
    let contents = backend.contents();

    backend.take_snapshots();
    backend.heal_follower();
    let backup = backend.nodes.folder().join("backup").display().to_string();
    backend.run(&["backup", &backend.peers(), &backup]);

    // The buffers of the earlier SDK might not fit into the address space of an instance.
    let may_fail = build == ACCOUNTS_0_4_0 && budget_bytes == LARGE_BUDGET_BYTES && backend.warns();
    if let Err(error) = backend.upgrade(&next_build(ACCOUNTS)) {
        assert!(may_fail && error.contains("memory"), "{error}");
        println!("the upgrade has failed, after a warning: {error}");
    }
    assert_eq!(backend.contents(), contents);

    backend.run(&["delete", "--yes", &backend.peers()]);
    let mut restored = Backend { name: "restored", members: vec![0], ..backend };
    restored.nodes.provide_compiled(build);
    restored.nodes.run_ok(&["create", "--from", &backup, &restored.peers()]);
    restored.heal_lone_peer();
    restored.restart(0);
    assert_eq!(restored.contents(), contents);
}

/// A cluster of the backend `accounts`, and its nodes.
struct Backend {
    nodes: Nodes,
    settings: &'static str,
    name: &'static str,
    members: Vec<usize>,
    budget_bytes: u64,
    runtime: Runtime,
}

impl Backend {
    fn create(node_count: usize, settings: &'static str, build: &[u8], budget_bytes: u64) -> Self {
        let name = "accounts";
        let mut nodes = Nodes::prepare(node_count);
        (0..node_count).for_each(|number| nodes.start_node_with(number, settings));
        let file = write_component(&nodes, "first.wasm", build);
        nodes.create(name, &file, &["--memory-bytes", &budget_bytes.to_string()]);
        Self { nodes, settings, name, members: (0..node_count).collect(), budget_bytes, runtime: runtime() }
    }

    /// A backend learns its budget only after the cluster has raised its level.
    fn until_level(&self, level: FeatureLevel) {
        self.until_all("the level is raised", |status| status["feature_level"] == level.0);
    }

    /// Adds accounts until the backend refuses a single one.
    fn fill(&self, note_bytes: u32) {
        let cluster = self.connect();
        let mut accounts = 0;
        let mut step = FILL_STEP_BYTES / (ACCOUNT_BYTES + note_bytes);
        while step > 0 {
            let fill = Command::new(Action::Fill { accounts: accounts + step, note_bytes });
            match self.runtime.block_on(async { cluster.write(&fill).await }) {
                Ok(_) => accounts += step,
                Err(error) if error.kind() == ErrorKind::Refused => step /= 2,
                Err(error) => panic!("with {accounts} accounts: {error}"),
            }
        }
        assert!(u64::from(accounts * (ACCOUNT_BYTES + note_bytes)) > self.budget_bytes / 2);
    }

    /// The totals, and the last account.
    fn contents(&self) -> [Reply; 2] {
        let cluster = self.connect();
        let read = |view| self.runtime.block_on(async { cluster.read(&Query::new(view)).await }).unwrap();
        let Reply::Summary(summary) = read(View::Summary) else { panic!("the reply is no summary") };
        [Reply::Summary(summary), read(View::Account(summary.accounts - 1))]
    }

    /// Also appends an entry, since the snapshot of a repair must be at a later one.
    fn take_snapshots(&self) {
        self.run(&["erase", "--yes", &self.peers()]);
        self.run(&["rotate-seed", &self.peers()]);
    }

    fn upgrade(&self, build: &[u8]) -> Result<(), String> {
        self.nodes.provide_compiled(build);
        self.try_run(&["upgrade", &self.peers(), "--backend", &write_component(&self.nodes, "next.wasm", build)])?;
        let digest = Digest::of(build).to_string();
        self.until_all("all peers are upgraded", |status| status["backend"] == digest);
        self.nodes.until_equal(self.name);
        Ok(())
    }

    fn heal_follower(&mut self) {
        let follower = 1 - self.nodes.leader(self.name);
        let path = self.snapshot_file(follower);
        self.nodes.kill(follower);
        flip_bit(&path);
        self.nodes.start_node_with(follower, self.settings);
        self.until_replaced(follower, &path);
        self.nodes.until_equal(self.name);
    }

    /// The running instance has the last good copy of the state.
    fn heal_lone_peer(&self) {
        self.until_level(FeatureLevel::NEWEST);
        self.take_snapshots();
        let path = self.snapshot_file(0);
        flip_bit(&path);

        // A backup finds the damage. Whether it then succeeds depends on how soon the repair ends.
        let _ = self.try_run(&["backup", &self.peers(), self.nodes.folder().join("probe").to_str().unwrap()]);
        self.until_replaced(0, &path);
    }

    fn until_replaced(&self, number: usize, path: &Path) {
        self.wait("the damaged snapshot is replaced", || self.snapshot_file(number) != path && !path.exists());
    }

    fn snapshot_file(&self, number: usize) -> PathBuf {
        let mut path = None;
        self.wait("the peer runs and has a snapshot", || {
            path = find_snapshot_file(&self.nodes, self.name, number);
            path.is_some()
        });
        path.unwrap()
    }

    fn restart(&mut self, number: usize) {
        self.nodes.kill(number);
        self.nodes.start_node_with(number, self.settings);
    }

    fn warns(&self) -> bool {
        self.nodes.run_ok(&["status", self.nodes.address(0).as_str()]).contains(WARNING)
    }

    fn connect(&self) -> Cluster<JsonApi<Command, Query, Reply>> {
        let credentials = Credentials::load(&TlsFiles::in_folder(&self.nodes.certs(), "admin")).unwrap();
        self.runtime.block_on(async {
            let zraft = zraft::connect(self.nodes.address_list(), credentials).await.unwrap();
            zraft.with_timeout(self.timeout()).cluster(self.name).await.unwrap()
        })
    }

    fn peers(&self) -> String {
        self.nodes.list(self.name, &self.members)
    }

    fn run(&self, arguments: &[&str]) {
        self.try_run(arguments).unwrap_or_else(|error| panic!("zraft {arguments:?}: {error}"));
    }

    fn try_run(&self, arguments: &[&str]) -> Result<(), String> {
        let timeout_ms = self.timeout().as_millis().to_string();
        let output = self.nodes.zraft(&[arguments, &["--timeout-ms", &timeout_ms]].concat());
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(text) }
    }

    fn until_all(&self, what: &str, holds: impl Fn(serde_json::Value) -> bool) {
        let peers = self.nodes.peers(self.name);
        self.wait(what, || self.members.iter().all(|number| self.nodes.status(&peers[*number]).is_some_and(&holds)));
    }

    fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let deadline = Instant::now() + self.timeout();
        while !holds() {
            assert!(Instant::now() < deadline, "gave up waiting until {what}");
            std::thread::sleep(POLL);
        }
    }

    fn timeout(&self) -> Duration {
        if self.budget_bytes == LARGE_BUDGET_BYTES { 3 * MAX_WORK } else { MAX_WORK }
    }
}

fn flip_bit(path: &Path) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let middle = file.metadata().unwrap().len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle).unwrap();
    file.write_all_at(&[byte[0] ^ 1], middle).unwrap();
}
