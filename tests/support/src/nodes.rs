//! The test harness. It runs nodes as processes of the real binary on the loopback interface, with certificates from
//! `zraft cert`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use zraft::client::{Client, Kv, LightSession};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::{Digest, NodeAddr, PeerId};
use zraft::wasm::Wasm;

/// Timeout after which tests consider an operation broken.
pub const MAX_WAIT: Duration = Duration::from_secs(30);
/// Timeout for whatever needs seconds of CPU time: compilations and snapshots, which yield to the other tests, and
/// polling, which spawns processes. On a slow and busy machine, one compilation takes 20 s.
pub const MAX_WORK: Duration = Duration::from_secs(180);
/// The bounds of the polling interval, which grows with the wait. Most checks spawn a process, which costs 25 ms of CPU
/// time, and so delays what the test is waiting for.
const MIN_POLL: Duration = Duration::from_millis(50);
const MAX_POLL: Duration = Duration::from_millis(500);

/// The bundled key-value backend.
#[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
pub const KV: &[u8] = include_bytes!("../../../guests/dist/kv.wasm");

/// A set of nodes and the temporary directory that holds their files.
pub struct Nodes {
    dir: TempDir,
    /// The parent of the nodes' data directories. It is the temporary directory unless it was moved.
    data_dir: PathBuf,
    addresses: Vec<NodeAddr>,
    /// `None` while a node is down.
    processes: Vec<Option<Child>>,
    /// Added to the environment of nodes and commands.
    variables: Vec<(&'static str, &'static str)>,
}

impl Nodes {
    /// Starts `count` nodes and waits until each one responds.
    pub fn start(count: usize) -> Self {
        let mut nodes = Self::prepare(count);
        (0..count).for_each(|number| nodes.start_node(number));
        nodes
    }

    /// Allocates addresses and certificates for `count` nodes without starting them.
    pub fn prepare(count: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().to_owned();
        let address = |port: u16| format!("127.0.0.1:{port}").parse().unwrap();
        let addresses: Vec<NodeAddr> = (0..count).map(|_| address(free_port())).collect();
        let nodes =
            Self { dir, data_dir, addresses, processes: (0..count).map(|_| None).collect(), variables: Vec::new() };
        nodes.run_ok(&["cert", "ca"]);
        nodes.run_ok(&["cert", "client", "admin", "--admin"]);
        nodes.run_ok(&["cert", "client", "alice"]);
        for number in 0..count {
            nodes.run_ok(&["cert", "node", nodes.addresses[number].as_str()]);
        }
        nodes
    }

    /// Stores the nodes' data in `dir`. Call this before the first start.
    #[allow(dead_code, reason = "it is for tests/disk, which shares this harness")]
    pub fn keep_data_in(&mut self, dir: &Path) {
        self.data_dir = dir.to_owned();
    }

    /// Sets environment variables for the nodes and commands that start from now on.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn set_variables(&mut self, variables: &[(&'static str, &'static str)]) {
        self.variables = variables.to_vec();
    }

    /// Starts a node and waits until it responds.
    pub fn start_node(&mut self, number: usize) {
        self.start_node_with(number, "");
    }

    /// Starts a node with additional lines in its configuration file.
    pub fn start_node_with(&mut self, number: usize, settings: &str) {
        self.start_node_under(&[], number, settings);
    }

    /// Starts a node under a wrapper program. The wrapper gets the node's command line after its own arguments, and
    /// must exec it.
    pub fn start_node_under(&mut self, program: &[&str], number: usize, settings: &str) {
        let address = self.addresses[number].clone();
        let certs = self.certs();
        let stem = address.as_str().replace(':', "-");
        let log = File::options().create(true).append(true).open(self.log_file(number)).unwrap();
        let config = self.dir.path().join(format!("node-{number}.toml"));
        let text = format!(
            "node = \"{address}\"\nlog_dir = \"{data}\"\nca = \"certs/ca.pem\"\ncert = \"certs/{stem}.pem\"\n\
             key = \"certs/{stem}-key.pem\"\n{guest_threads}\n{settings}\n",
            data = self.data(number).display(),
            guest_threads = if settings.contains("guest_threads") { "" } else { "guest_threads = 1" },
        );
        std::fs::write(&config, text).unwrap();
        let words = [program, &[env!("CARGO_BIN_EXE_zraft"), "serve", "--config"]].concat();
        let child = Command::new(words[0])
            .args(&words[1..])
            .arg(&config)
            .env("ZRAFT_CERTS", &certs)
            .envs(self.variables.clone())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.processes[number] = Some(child);
        until("the node answers", || self.zraft(&["status", address.as_str()]).status.success());
    }

    /// Gives a stopped node a new address and certificate. Returns the change in the format of `zraft store readdress`.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn move_node(&mut self, number: usize) -> String {
        let new: NodeAddr = format!("127.0.0.1:{}", free_port()).parse().unwrap();
        self.run_ok(&["cert", "node", new.as_str()]);
        let old = std::mem::replace(&mut self.addresses[number], new);
        format!("{old}={}", self.addresses[number])
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        let mut process = self.processes[number].take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Pauses a node with SIGSTOP.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn pause(&self, number: usize) {
        self.signal(number, "-STOP");
    }

    /// Resumes a node with SIGCONT.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn resume(&self, number: usize) {
        self.signal(number, "-CONT");
    }

    /// Stops a node with SIGTERM. Returns whether it exited successfully.
    pub fn terminate(&mut self, number: usize) -> bool {
        self.signal(number, "-TERM");
        self.wait_for_end(number).success()
    }

    /// Sends a node a signal, given as an option of `kill`.
    pub fn signal(&self, number: usize, signal: &str) {
        let id = self.processes[number].as_ref().unwrap().id().to_string();
        assert!(Command::new("kill").args([signal, &id]).status().unwrap().success());
    }

    /// Returns the process ID of a node.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn process_id(&self, number: usize) -> u32 {
        self.processes[number].as_ref().unwrap().id()
    }

    /// Waits until a node exits on its own.
    pub fn wait_for_end(&mut self, number: usize) -> ExitStatus {
        let process = RefCell::new(self.processes[number].take().unwrap());
        until_some("the process has ended", || process.borrow_mut().try_wait().unwrap())
    }

    pub fn address(&self, number: usize) -> &NodeAddr {
        &self.addresses[number]
    }

    /// Returns the ID of the peer called `name` on each node.
    pub fn peers(&self, name: &str) -> Vec<PeerId> {
        self.addresses.iter().map(|node| PeerId::new(name, node.clone()).unwrap()).collect()
    }

    pub fn certs(&self) -> PathBuf {
        self.dir.path().join("certs")
    }

    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    pub fn data(&self, number: usize) -> PathBuf {
        self.data_dir.join(format!("data-{number}"))
    }

    /// Returns the node's log so far.
    pub fn log(&self, number: usize) -> String {
        std::fs::read_to_string(self.log_file(number)).unwrap()
    }

    fn log_file(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("node-{number}.log"))
    }

    /// Runs `zraft` as the admin.
    pub fn zraft(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Prepares to run `zraft` likewise.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
        command
            .args(arguments)
            .env("ZRAFT_CERTS", self.certs())
            .env_remove("ZRAFT_IDENTITY")
            .env("XDG_CACHE_HOME", self.dir.path().join("cache"))
            // Replays then compile each component only once, as they do in the scripts of `zraft bisect`.
            .env("ZRAFT_BISECT_COMPILED", self.dir.path().join("compiled"))
            .envs(self.variables.clone());
        command
    }

    /// Runs `zraft`, asserts that it succeeds, and returns its output. If the command uploads a component, the nodes
    /// get a precompiled copy.
    pub fn run_ok(&self, arguments: &[&str]) -> String {
        if let [command, ..] = arguments
            && ["create", "upgrade"].contains(command)
            && let Some(option) = arguments.windows(2).find(|option| ["--backend", "--service"].contains(&option[0]))
        {
            let bundled = format!("{}/guests/dist/{}.wasm", env!("CARGO_MANIFEST_DIR"), option[1]);
            self.provide_compiled(&std::fs::read(bundled).or_else(|_| std::fs::read(option[1])).unwrap());
        }
        let output = self.zraft(arguments);
        assert!(output.status.success(), "zraft {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout).trim_end().to_owned()
    }

    /// Runs `zraft`, asserts that it exits with `code`, and returns its standard error.
    pub fn run_err(&self, code: i32, arguments: &[&str]) -> String {
        let output = self.zraft(arguments);
        let complaint = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "zraft {arguments:?}: {}{complaint}", text(&output.stdout));
        complaint
    }

    /// Creates a cluster with a peer on each node.
    pub fn create(&self, name: &str, backend: &str, options: &[&str]) {
        let peers: Vec<_> = self.peers(name).iter().map(ToString::to_string).collect();
        let mut arguments = vec!["create", "--backend", backend];
        arguments.extend(options);
        arguments.extend(peers.iter().map(String::as_str));
        self.run_ok(&arguments);
    }

    /// Returns the peers called `name` on some nodes, as commands take them.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn list(&self, name: &str, numbers: &[usize]) -> String {
        let peers: Vec<_> = numbers.iter().map(|number| format!("{name}@{}", self.addresses[*number])).collect();
        peers.join(",")
    }

    /// Creates a key-value cluster on some nodes, in which `key` is `value`.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn create_kv_on(&self, name: &str, numbers: &[usize], options: &[&str]) {
        let peers = self.list(name, numbers);
        self.run_ok(&[&["create", "--backend", "kv"], options, &[&peers]].concat());
        self.run_ok(&["kv", "put", &peers, "key", "value"]);
    }

    /// Waits until a peer has caught up. Only then does it vouch for its members to other nodes and to clients.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn until_ready(&self, name: &str, number: usize) {
        until("the peer is ready", || self.zraft(&["health", "--ready", &self.list(name, &[number])]).status.success());
    }

    /// Moves the peers called `name` to other nodes.
    #[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
    pub fn move_peers(&self, name: &str, from: &[usize], to: &[usize]) {
        let from = self.list(name, from);
        self.run_ok(&["members", &from, "--from", &from, "--set", &self.list(name, to)]);
    }

    /// Puts a precompiled component into the cache of every node that has been started. Compilation takes seconds, and
    /// few tests are about it.
    pub fn provide_compiled(&self, component: &[u8]) {
        let Some((file, compiled)) = compiled(component) else { return };
        let dirs = (0..self.addresses.len()).map(|number| self.data(number).join("compiled"));
        let of_replays = self.dir.path().join("compiled");
        std::fs::create_dir_all(&of_replays).unwrap();
        for dir in dirs.filter(|dir| dir.is_dir()).chain([of_replays]) {
            std::fs::write(dir.join(&file), &*compiled).unwrap();
        }
    }

    /// Returns a peer's status from `zraft status --json`, or `None` if its node is down or has no such peer.
    pub fn status(&self, peer: &PeerId) -> Option<Value> {
        let output = self.zraft(&["status", "--json", &peer.to_string()]);
        let status: Value = serde_json::from_slice(&output.stdout).ok()?;
        output.status.success().then(|| status["peers"][0].clone())
    }

    /// Waits until a cluster has a leader, and returns the number of its node.
    pub fn leader(&self, name: &str) -> usize {
        let peers = self.peers(name);
        let leads = |peer: &PeerId| self.status(peer).is_some_and(|status| status["role"] == "leader");
        until_some("there is a leader", || peers.iter().position(leads))
    }

    /// Waits until all peers have applied their entire logs and have identical states. Returns their statuses.
    pub fn until_equal(&self, name: &str) -> Vec<Value> {
        let peers = self.peers(name);
        until_some("all peers are equal", || {
            let all: Vec<_> = peers.iter().map(|peer| self.status(peer)).collect::<Option<_>>()?;
            let first = &all[0];
            let is_equal = |status: &Value| {
                status["applied"] == first["applied"]
                    && status["chain"] == first["chain"]
                    && status["applied"] == status["last"]
            };
            all.iter().all(is_equal).then_some(all)
        })
    }

    /// Creates a client with the admin certificate. Must be called within a runtime.
    pub fn client(&self) -> Client {
        Client::new(Credentials::load(&TlsFiles::in_folder(&self.certs(), "admin")).unwrap()).unwrap()
    }

    /// Creates a key-value client with the admin certificate. Must be called within a runtime.
    pub fn kv(&self, name: &str) -> Kv {
        Kv::new(LightSession::new(self.client(), self.peers(name)))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for mut process in self.processes.iter_mut().filter_map(Option::take) {
            let _ = process.kill();
            let _ = process.wait();
        }
        if std::thread::panicking() {
            // A node that was never started has no log.
            for number in (0..self.addresses.len()).filter(|number| self.log_file(*number).exists()) {
                eprintln!("--- log of node {number}\n{}", self.log(number));
            }
        }
    }
}

/// Returns the name and content of a component's file in a node's compilation cache, or `None` if it does not compile.
fn compiled(component: &[u8]) -> Option<(OsString, Arc<Vec<u8>>)> {
    type Compiled = OnceLock<Option<(OsString, Arc<Vec<u8>>)>>;
    static COMPILED: Mutex<BTreeMap<Digest, Arc<Compiled>>> = Mutex::new(BTreeMap::new());
    // Compilations take turns, but a test whose component is compiled does not wait for them.
    static COMPILER: Mutex<()> = Mutex::new(());
    let compile = || {
        let _turn = COMPILER.lock().unwrap();
        let dir = tempfile::tempdir().unwrap();
        Wasm::in_process(dir.path()).unwrap().compile_component(component).ok()?;
        let mut files = dir.path().read_dir().unwrap().map(Result::unwrap);
        let file = files.find(|file| file.path().extension().is_some_and(|it| it == "cwasm")).unwrap();
        Some((file.file_name(), Arc::new(std::fs::read(file.path()).unwrap())))
    };
    let compiled = Arc::clone(COMPILED.lock().unwrap().entry(Digest::of(component)).or_default());
    compiled.get_or_init(compile).clone()
}

/// Builds a component whose snapshots have the given size.
#[allow(dead_code, reason = "tests/disk, which shares this harness, has no use for it")]
pub fn bulky(megabytes: usize) -> Vec<u8> {
    let chunks = (megabytes * 1_000_000).div_ceil(zraft::machine::Machine::MAX_CHUNK_BYTES as usize).to_string();
    wat::parse_str(include_str!("../../components/bulky.wat").replace("CHUNKS)", &format!("{chunks})"))).unwrap()
}

/// Returns a port that is free for UDP and TCP. It is not ephemeral, so it stays free while its node is down.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Concurrent test processes start at different ports.
    let begin = u16::try_from(std::process::id() % 500).unwrap() * 40;
    loop {
        let port = 10_000 + (begin + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000;
        if UdpSocket::bind(("127.0.0.1", port)).is_ok() && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Waits until a condition holds. `what` describes it in the panic message.
pub fn until(what: &str, holds: impl Fn() -> bool) {
    until_some(what, || holds().then_some(()));
}

/// Polls `find` until it returns a value.
pub fn until_some<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(begin.elapsed() < MAX_WORK, "gave up waiting until {what}");
        std::thread::sleep((begin.elapsed() / 4).clamp(MIN_POLL, MAX_POLL));
    }
}

/// Creates a runtime for clients.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
