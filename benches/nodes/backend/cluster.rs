//! Three nodes of any binary, with a filled cluster of the backend `accounts`.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use zraft::settings::Settings;
use zraft_test_support::shell;
use zraft_test_support::usage::Process;
use zraft_test_support::waiting::until_some;

use super::client::{Call, Client};
use crate::harness::{MAX_WAIT, Nodes, until};
use crate::load::start_with_binary;

pub const NODES: usize = 3;
const NAME: &str = "accounts";
/// About 2 MiB.
const FILL_STEP: u32 = 10_000;
/// Enough for the slow query.
const QUERY_FUEL: &str = "100000000000";

/// The nodes are at rest once they together use at most `REST_CPU_TIME` within `REST_TIME`.
const REST_TIME: Duration = Duration::from_secs(1);
const REST_CPU_TIME: Duration = Duration::from_millis(350);
/// How long writes run before an action.
const LEAD_TIME: Duration = Duration::from_millis(200);

pub struct Accounts {
    nodes: Nodes,
    binary: String,
    state_bytes: u64,
}

impl Accounts {
    /// Starts the nodes, and opens accounts until the backend's linear memory has this size. Sends no query.
    pub fn fill(dir: &Path, binary: &str, build: &[u8], state_mib: u64) -> Self {
        let mut nodes = Nodes::prepare(NODES);
        nodes.keep_data_in(dir);
        let mut accounts = Self { nodes, binary: binary.to_owned(), state_bytes: 0 };
        accounts.start();
        accounts.deploy("create", build, &["--query-fuel", QUERY_FUEL]);

        let client = accounts.connect();
        let leader = accounts.nodes.leader(NAME);
        let mut count = 0;
        while accounts.state_bytes < state_mib << 20 {
            count += FILL_STEP;
            client.call(Call::Fill(count));
            accounts.state_bytes = accounts.status(leader, "memory_bytes");
        }
        accounts.until_at_rest();
        println!("{binary}: {count} accounts take {} MiB", accounts.state_bytes >> 20);
        accounts
    }

    /// The backend's linear memory after filling.
    pub fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    pub fn connect(&self) -> Client {
        Client::connect(&self.nodes, NAME)
    }

    /// Returns the seconds of each steady write, during an action and the background work that it causes.
    pub fn writes_during(&self, action: impl FnOnce()) -> Vec<f64> {
        let writes = self.connect().repeat(Call::Write);
        sleep(LEAD_TIME);
        action();
        self.until_at_rest();
        writes.finish()
    }

    /// Makes a periodic snapshot due on each peer, and waits for it. Writes must be running.
    pub fn take_snapshots(&self) {
        let before = self.highest("applied");
        // A peer misses the request while it writes an earlier snapshot.
        until("all peers have a new snapshot", || {
            self.request_snapshots();
            self.until_at_rest();
            (0..NODES).all(|number| self.status(number, "snapshot") > before)
        });
    }

    fn request_snapshots(&self) {
        self.run("settings", &["--max-log-count", "1", "--min-log-percent", "0"]);
        self.until_applied_past(self.highest("applied"));

        let Settings { max_log_count, min_log_percent, .. } = Settings::default();
        let (count, percent) = (max_log_count.to_string(), min_log_percent.to_string());
        self.run("settings", &["--max-log-count", &count, "--min-log-percent", &percent]);
    }

    pub fn kill(&mut self) {
        (0..NODES).for_each(|number| self.nodes.kill(number));
    }

    pub fn restart(&mut self) {
        self.kill();
        self.start();
        self.nodes.until_equal(NAME);
        self.until_at_rest();
    }

    /// Runs a command that uploads a build. The nodes compile it, since their engine might not be the harness's.
    pub fn deploy(&self, command: &str, build: &[u8], options: &[&str]) {
        let path = self.nodes.folder().join("accounts.wasm");
        std::fs::write(&path, build).unwrap();
        self.run(command, &[&["--backend", path.to_str().unwrap()], options].concat());
    }

    /// Runs a command of the nodes' binary on the cluster.
    pub fn run(&self, command: &str, arguments: &[&str]) {
        let output = std::process::Command::new(&self.binary)
            .args([command, &self.nodes.list(NAME, &[0, 1, 2]), "--as", "admin"])
            .args(arguments)
            .env("ZRAFT_CERTS", self.nodes.certs())
            .env("XDG_CACHE_HOME", self.nodes.folder().join("cache"))
            .output()
            .unwrap();
        assert!(output.status.success(), "zraft {command}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn term(&self) -> u64 {
        self.highest("term")
    }

    pub fn processes(&self) -> impl Iterator<Item = Process> {
        (0..NODES).map(|number| Process(self.nodes.process_id(number)))
    }

    /// The space that the files of the first node occupy.
    pub fn disk_bytes(&self) -> u64 {
        let usage = shell::run("du", &["--summarize", "--block-size=1", self.nodes.data(0).to_str().unwrap()]).unwrap();
        usage.split_whitespace().next().unwrap().parse().unwrap()
    }

    pub fn start(&mut self) {
        (0..NODES).for_each(|number| start_with_binary(&mut self.nodes, number, &self.binary));
    }

    pub fn until_at_rest(&self) {
        self.until_applied_past(self.highest("applied") - 1);

        let cpu_time = || self.processes().map(Process::time).sum::<Duration>();
        let deadline = Instant::now() + 2 * MAX_WAIT;
        while Instant::now() < deadline {
            let before = cpu_time();
            sleep(REST_TIME);
            if cpu_time() - before <= REST_CPU_TIME {
                return;
            }
        }
        println!("the nodes are still busy, which distorts the next results");
    }

    fn until_applied_past(&self, index: u64) {
        until("all peers have caught up", || (0..NODES).all(|number| self.status(number, "applied") > index));
    }

    fn highest(&self, key: &str) -> u64 {
        (0..NODES).map(|number| self.status(number, key)).max().unwrap()
    }

    fn status(&self, number: usize, key: &str) -> u64 {
        let peer = &self.nodes.peers(NAME)[number];
        until_some(&format!("the status has `{key}`"), || self.nodes.status(peer)?[key].as_u64())
    }
}
