//! The test harness. It runs nodes as processes of the real binary on the loopback interface, with a CA of their own.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::components::{cache_dir, compiled};
use crate::launch::{self, ChildProcess, free_port, node_config};
use crate::product::Product;
use crate::waiting::{until, until_some};

/// The kernel clears two megabytes for each huge page, of which a short command uses little.
const SMALL_PAGES: (&str, &str) = ("MIMALLOC_ALLOW_THP", "0");

/// The commands that give up after a second or less, which a busy machine can exceed, and what they then say.
const IMPATIENT: [(&str, &str); 2] = [("status", "no answer from"), ("transfer", "leadership was not handed")];
const MAX_REPETITIONS: usize = 5;

/// A set of nodes and the temporary directory that holds their files.
pub struct Nodes<P: Product> {
    dir: TempDir,
    /// The parent of the nodes' data directories. It is the temporary directory unless it was moved.
    data_dir: PathBuf,
    addresses: Vec<P::NodeAddr>,
    /// `None` while a node is down.
    processes: Vec<Option<ChildProcess>>,
    /// Added to the environment of nodes and commands.
    variables: Vec<(&'static str, &'static str)>,
}

impl<P: Product> Nodes<P> {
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
        let addresses = (0..count).map(|_| Self::free_address()).collect();
        let nodes =
            Self { dir, data_dir, addresses, processes: (0..count).map(|_| None).collect(), variables: Vec::new() };
        nodes.run_ok(&["cert", "ca"]);
        P::issue_certificates(&nodes.certs(), &nodes.addresses);
        nodes
    }

    fn free_address() -> P::NodeAddr {
        format!("127.0.0.1:{}", free_port()).parse().unwrap()
    }

    /// Stores the nodes' data in `dir`. Call this before the first start.
    pub fn keep_data_in(&mut self, dir: &Path) {
        self.data_dir = dir.to_owned();
    }

    /// Sets environment variables for the nodes and commands that start from now on.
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
        let address = self.addresses[number].to_string();
        let config = self.dir.path().join(format!("node-{number}.toml"));
        let required = node_config(&address, &self.data(number), Path::new("certs"));
        let guest_threads = if settings.contains("guest_threads") { "" } else { "guest_threads = 1" };
        std::fs::write(&config, format!("{required}{guest_threads}\n{settings}\n")).unwrap();

        let log = File::options().create(true).append(true).open(self.log_file(number)).unwrap();
        let words = [program, &[P::BINARY, "serve", "--config"]].concat();
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .arg(&config)
            .env("ZRAFT_CERTS", self.certs())
            .envs(self.variables.clone())
            .stdout(Stdio::null())
            .stderr(log);
        self.processes[number] = Some(ChildProcess::spawn(&mut command).unwrap());

        until("the node answers", || self.node_status(&address).is_some());
    }

    /// Gives a stopped node a new address and certificate. Returns the change in the format of `zraft store readdress`.
    pub fn move_node(&mut self, number: usize) -> String {
        let new = Self::free_address();
        self.run_ok(&["cert", "node", &new.to_string()]);
        let old = std::mem::replace(&mut self.addresses[number], new);
        format!("{old}={}", self.addresses[number])
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.processes[number].take().unwrap().kill().unwrap();
    }

    /// Pauses a node with SIGSTOP.
    pub fn pause(&self, number: usize) {
        launch::pause(self.process_id(number)).unwrap();
    }

    /// Resumes a node with SIGCONT.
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
        self.processes[number].as_ref().unwrap().signal(signal).unwrap();
    }

    /// Returns the process ID of a node.
    pub fn process_id(&self, number: usize) -> u32 {
        self.processes[number].as_ref().unwrap().id()
    }

    /// Waits until a node exits on its own.
    pub fn wait_for_end(&mut self, number: usize) -> ExitStatus {
        let mut process = self.processes[number].take().unwrap();
        until_some("the process has ended", || process.try_wait().unwrap())
    }

    pub fn address(&self, number: usize) -> &P::NodeAddr {
        &self.addresses[number]
    }

    /// Returns all addresses, as `zraft::connect` takes them.
    pub fn address_list(&self) -> String {
        self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the ID of the peer called `name` on each node.
    pub fn peers(&self, name: &str) -> Vec<P::PeerId> {
        self.addresses.iter().map(|node| format!("{name}@{node}").parse().unwrap()).collect()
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

    /// Waits until a node has logged `text`. A line can appear later than the answer that follows it.
    pub fn until_logged(&self, number: usize, text: &str) {
        until(&format!("node {number} logs '{text}'"), || self.log(number).contains(text));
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
        let mut command = Command::new(P::BINARY);
        command
            .args(arguments)
            .env("ZRAFT_CERTS", self.certs())
            .env_remove("ZRAFT_IDENTITY")
            .env("XDG_CACHE_HOME", self.dir.path().join("cache"))
            // Replays then compile each component only once, as they do in the scripts of `zraft bisect`.
            .env("ZRAFT_BISECT_COMPILED", cache_dir())
            .envs([SMALL_PAGES])
            .envs(self.variables.clone());
        command
    }

    /// Runs `zraft`, asserts that it succeeds, and returns its output. If the command uploads a component, the nodes
    /// get a precompiled copy. A command that has given up on a stalled node is repeated, if that is harmless.
    pub fn run_ok(&self, arguments: &[&str]) -> String {
        if let [command, ..] = arguments
            && ["create", "upgrade"].contains(command)
            && let Some(option) = arguments.windows(2).find(|option| ["--backend", "--service"].contains(&option[0]))
        {
            let bundled = format!("{}/../../guests/dist/{}.wasm", env!("CARGO_MANIFEST_DIR"), option[1]);
            self.provide_compiled(&std::fs::read(bundled).or_else(|_| std::fs::read(option[1])).unwrap());
        }

        let mut output = self.zraft(arguments);
        for _ in 0..MAX_REPETITIONS {
            let is_impatient = |(command, error): &(&str, &str)| {
                arguments.iter().take(2).any(|word| word == command) && text(&output.stderr).contains(error)
            };
            if output.status.success() || !IMPATIENT.iter().any(is_impatient) {
                break;
            }
            output = self.zraft(arguments);
        }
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
    pub fn list(&self, name: &str, numbers: &[usize]) -> String {
        let peers: Vec<_> = numbers.iter().map(|number| format!("{name}@{}", self.addresses[*number])).collect();
        peers.join(",")
    }

    /// Creates a key-value cluster on some nodes, in which `key` is `value`.
    pub fn create_kv_on(&self, name: &str, numbers: &[usize], options: &[&str]) {
        let peers = self.list(name, numbers);
        self.run_ok(&[&["create", "--backend", "kv"], options, &[&peers]].concat());
        self.run_ok(&["kv", "put", &peers, "key", "value"]);
    }

    /// Waits until a peer has caught up. Only then does it vouch for its members to other nodes and to clients.
    pub fn until_ready(&self, name: &str, number: usize) {
        until("the peer is ready", || self.zraft(&["health", "--ready", &self.list(name, &[number])]).status.success());
    }

    /// Moves the peers called `name` to other nodes.
    pub fn move_peers(&self, name: &str, from: &[usize], to: &[usize]) {
        let from = self.list(name, from);
        self.run_ok(&["members", &from, "--from", &from, "--set", &self.list(name, to)]);
    }

    /// Puts a precompiled component into the cache of every node that has been started. Compilation takes seconds, and
    /// few tests are about it.
    pub fn provide_compiled(&self, component: &[u8]) {
        let Some(file) = compiled::<P>(component) else { return };
        let dirs = (0..self.addresses.len()).map(|number| self.data(number).join("compiled"));
        for dir in dirs.filter(|dir| dir.is_dir()) {
            std::fs::copy(&file, dir.join(file.file_name().unwrap())).unwrap();
        }
    }

    /// Returns a peer's status as in `zraft status --json`, or `None` if its node is down or has no such peer.
    pub fn status(&self, peer: &P::PeerId) -> Option<Value> {
        let peer = peer.to_string();
        let (name, node) = peer.split_once('@').unwrap();
        let has_name = |status: &&Value| status["peer"].as_str().unwrap().split('@').next() == Some(name);
        self.node_status(node)?["peers"].as_array().unwrap().iter().find(has_name).cloned()
    }

    /// Returns the status of a peer that is running. On a busy machine, its node can miss a request's timeout.
    pub fn status_of(&self, peer: &P::PeerId) -> Value {
        until_some("the peer has a status", || self.status(peer))
    }

    fn node_status(&self, node: &str) -> Option<Value> {
        let certs = self.certs();
        // The caller's thread might be in a runtime.
        std::thread::scope(|scope| scope.spawn(|| P::status(&certs, node)).join().unwrap())
    }

    /// Waits until a cluster has a leader, and returns the number of its node.
    pub fn leader(&self, name: &str) -> usize {
        let peers = self.peers(name);
        let leads = |peer: &P::PeerId| self.status(peer).is_some_and(|status| status["role"] == "leader");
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
    pub fn client(&self) -> P::Client {
        P::client(&self.certs(), "admin")
    }

    /// Creates a key-value client with the admin certificate. Must be called within a runtime.
    pub fn kv(&self, name: &str) -> P::Kv {
        P::kv(self.client(), self.peers(name))
    }
}

impl<P: Product> Drop for Nodes<P> {
    fn drop(&mut self) {
        // Kill the nodes before their logs are read and their files are removed.
        self.processes.clear();
        if std::thread::panicking() {
            // A node that was never started has no log.
            for number in (0..self.addresses.len()).filter(|number| self.log_file(*number).exists()) {
                eprintln!("--- log of node {number}\n{}", self.log(number));
            }
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
