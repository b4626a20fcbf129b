//! The machines of the campaign. Each is a directory with its own copies of certificates, and all have the same clock.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use zraft_test_support::accounts::ACCOUNTS;
use zraft_test_support::chaos::clock::{Clock, seconds_now};
use zraft_test_support::components::compiled;
use zraft_test_support::launch::{ChildProcess, free_port, node_config};

use crate::harness::{MAX_WORK, Zraft, until_some};

pub const DAY_S: i64 = 86_400;
pub const NODES: usize = 3;
pub const CLUSTER: &str = "accounts";

const BINARY: &str = env!("CARGO_BIN_EXE_zraft");

/// How much of each log a failure shows.
const SHOWN_LINES: usize = 80;

/// Where the certificates of the nodes come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Signing {
    ByCa,
    ByIssuer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    /// Has the CA's directory.
    Ca,
    Node(usize),
    /// Runs the commands that talk to nodes.
    Admin,
    /// Runs the Rust client.
    App,
    /// Has only the CAs.
    Browser,
    /// Has a certificate that was replaced, and then revoked.
    Thief,
}

impl Machine {
    /// The machines that get copies from the CA's directory.
    pub fn with_copies() -> impl Iterator<Item = Self> {
        (0..NODES).map(Self::Node).chain([Self::Admin, Self::App, Self::Browser, Self::Thief])
    }
}

pub struct Site {
    pub signing: Signing,
    pub addresses: Vec<String>,
    nodes: Vec<ChildProcess>,
    clock: Clock,
    /// How far the clock is ahead of the real time.
    offset_s: i64,
    dir: TempDir,
}

impl Site {
    /// Issues the first certificates, starts the nodes, and creates the cluster.
    pub fn start(signing: Signing) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::new(dir.path(), 0).unwrap();
        let addresses = (0..NODES).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let mut site = Self { signing, addresses, nodes: Vec::new(), clock, offset_s: 0, dir };
        for machine in Machine::with_copies().chain([Machine::Ca]) {
            fs::create_dir_all(site.certs(machine)).unwrap();
        }

        site.issue();
        for number in 0..NODES {
            site.configure_node(number);
            let node = site.spawn_node(number);
            site.nodes.push(node);
        }
        site.create_cluster();
        site
    }

    /// No certificate but the thief's outlives the first CA, so nothing warns of its end before the CA itself does.
    fn issue(&self) {
        self.run(Machine::Ca, "cert ca --days 540");
        self.run(Machine::Ca, "cert crl");
        self.run(Machine::Ca, "cert client admin --admin --days 530");
        self.install(Machine::Admin, &["ca.pem", "crl.pem", "admin.pem", "admin-key.pem"]);
        self.run(Machine::Ca, "cert client app --days 60");
        self.install(Machine::App, &["ca.pem", "crl.pem", "app.pem", "app-key.pem"]);
        self.install(Machine::Browser, &["ca.pem"]);

        self.run(Machine::Ca, "cert client eve --admin --days 5000");
        self.install(Machine::Thief, &["ca.pem", "eve.pem", "eve-key.pem"]);
        self.run(Machine::Ca, "cert client eve --admin --replace");

        if self.signing == Signing::ByIssuer {
            self.run(Machine::Ca, "cert issuer --permit 127.0.0.1 --days 530");
        }
    }

    fn configure_node(&self, number: usize) {
        let (node, address) = (Machine::Node(number), &self.addresses[number]);
        let mut config = match self.signing {
            Signing::ByCa => {
                self.run(Machine::Ca, &format!("cert node {address} --days 530"));
                let stem = address.replace(':', "-");
                self.install(node, &["ca.pem", "crl.pem", &format!("{stem}.pem"), &format!("{stem}-key.pem")]);
                node_config(address, Path::new("data"), Path::new("certs")) + "crl = 'certs/crl.pem'\n"
            }
            Signing::ByIssuer => {
                self.install(node, &["issuer.pem", "crl.pem"]);
                format!("node = '{address}'\nlog_dir = 'data'\nissuer = 'certs/issuer.pem'\n")
            }
        };

        // The other nodes trust the CAs inside the issuer's file.
        if self.signing == Signing::ByIssuer && number == 0 {
            self.install(node, &["ca.pem"]);
            config += "ca = 'certs/ca.pem'\n";
        }

        config += &format!("http_addr = '{address}'\nhttp_tls = 'on'\n");
        config += "guest_threads = 1\nbusy_poll = false\nready_grace_ms = 0\n";
        fs::write(self.home(node).join("zraft.toml"), config).unwrap();
    }

    fn spawn_node(&self, number: usize) -> ChildProcess {
        let node = Machine::Node(number);
        let mut command = self.command(node, BINARY);
        command.args(["serve", "--config", "zraft.toml"]).stdout(Stdio::null()).stderr(self.open_log(node));
        let process = ChildProcess::spawn(&mut command).unwrap();

        self.until_succeeds(&format!("status {}", self.addresses[number]));
        process
    }

    fn create_cluster(&self) {
        let code = compiled::<Zraft>(ACCOUNTS).unwrap();
        for number in 0..NODES {
            let cache = self.home(Machine::Node(number)).join("data/compiled");
            fs::create_dir_all(&cache).unwrap();
            fs::copy(&code, cache.join(code.file_name().unwrap())).unwrap();
        }

        fs::write(self.home(Machine::Admin).join("accounts.wasm"), ACCOUNTS).unwrap();
        self.run(Machine::Admin, &format!("create --backend accounts.wasm {}", self.peer_list()));
    }

    /// Restarts a node, and waits until its peer has caught up.
    pub fn restart_node(&mut self, number: usize) {
        self.nodes[number].signal("-TERM").unwrap();
        let status = until_some("the node has stopped", || self.nodes[number].try_wait().unwrap());
        assert!(status.success(), "{status}");

        self.nodes[number] = self.spawn_node(number);
        self.until_succeeds(&format!("health --ready {CLUSTER}@{}", self.addresses[number]));
    }

    fn until_succeeds(&self, line: &str) {
        eventually(|| {
            let output = self.zraft(Machine::Admin, line);
            require(output.status.success(), || format!("zraft {line}: {output:?}"))
        });
    }

    pub fn now_s(&self) -> i64 {
        seconds_now() + self.offset_s
    }

    /// The number of days since the start.
    pub fn day(&self) -> i64 {
        self.offset_s / DAY_S
    }

    pub fn set_time(&mut self, time_s: i64) {
        self.offset_s = time_s - seconds_now();
        self.clock.set(self.offset_s).unwrap();
    }

    pub fn address_list(&self) -> String {
        self.addresses.join(",")
    }

    pub fn peer_list(&self) -> String {
        let peers: Vec<_> = self.addresses.iter().map(|address| format!("{CLUSTER}@{address}")).collect();
        peers.join(",")
    }

    pub fn home(&self, machine: Machine) -> PathBuf {
        let name = match machine {
            Machine::Node(number) => format!("node-{number}"),
            other => format!("{other:?}").to_lowercase(),
        };
        self.dir.path().join(name)
    }

    pub fn certs(&self, machine: Machine) -> PathBuf {
        self.home(machine).join("certs")
    }

    /// Copies files from the CA's directory, each atomically.
    pub fn install(&self, machine: Machine, files: &[&str]) {
        let incoming = self.home(machine).join("incoming");
        for file in files {
            fs::copy(self.certs(Machine::Ca).join(file), &incoming).unwrap();
            fs::rename(&incoming, self.certs(machine).join(file)).unwrap();
        }
    }

    pub fn open_log(&self, machine: Machine) -> File {
        File::options().create(true).append(true).open(self.home(machine).join("log")).unwrap()
    }

    /// Returns the machine's log so far, which is empty if it has run no process with one.
    pub fn log(&self, machine: Machine) -> String {
        text(&fs::read(self.home(machine).join("log")).unwrap_or_default())
    }

    /// Prepares to run a program in a machine's directory, with the shared clock and without the caller's settings.
    pub fn command(&self, machine: Machine, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.home(machine)).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.home(machine));

        for variable in self.clock.environment() {
            let (name, value) = variable.split_once('=').unwrap();
            command.env(name, value);
        }
        // All clocks must jump at once, or one process would sign a certificate that is not yet valid for the others.
        command.env("FAKETIME_NO_CACHE", "1");
        command
    }

    /// Runs `zraft` with the words of a line.
    pub fn zraft(&self, machine: Machine, line: &str) -> Output {
        self.command(machine, BINARY).args(line.split(' ')).output().unwrap()
    }

    /// Likewise, and asserts that it succeeds.
    pub fn run(&self, machine: Machine, line: &str) -> Output {
        let output = self.zraft(machine, line);
        assert!(output.status.success(), "zraft {line}, on day {}: {output:?}", self.day());
        output
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for machine in (0..NODES).map(Machine::Node).chain([Machine::App]) {
            let log = self.log(machine);
            let lines: Vec<_> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(SHOWN_LINES)..];
            eprintln!("--- the log of {machine:?}, up to day {}\n{}", self.day(), last.join("\n"));
        }
    }
}

/// Repeats an attempt until it succeeds. Panics with its last error if that takes too long.
#[track_caller]
pub fn eventually<T>(attempt: impl Fn() -> Result<T, String>) -> T {
    eventually_within(MAX_WORK, attempt)
}

#[track_caller]
pub fn eventually_within<T>(limit: Duration, attempt: impl Fn() -> Result<T, String>) -> T {
    let begin = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(begin.elapsed() < limit, "gave up waiting: {error}"),
        }
        std::thread::sleep((begin.elapsed() / 4).clamp(Duration::from_millis(100), Duration::from_secs(5)));
    }
}

pub fn require(condition: bool, error: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(error()) }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
