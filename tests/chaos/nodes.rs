//! The node processes. Each runs the real binary with its own namespace, disk and clock. The settings are the defaults,
//! except that nodes have one wasm worker, serve HTTP, share an archive target, name their seed nodes and the mock
//! endpoints, and get more time to compile.

use std::cell::{RefCell, RefMut};
use std::fs;
use std::ops::Range;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use zraft::transport::TlsFiles;
use zraft::types::NodeAddr;
use zraft_test_support::chaos::clock::Clock;
use zraft_test_support::chaos::copies::{ClonedNode, FilesCopy};
use zraft_test_support::components::{cache_dir, compiled};
use zraft_test_support::launch::{ChildProcess, node_config};
use zraft_test_support::shell;

use crate::archive::target::ArchiveTarget;
use crate::disk::Disk;
use crate::harness::Zraft;
use crate::net::Network;
use crate::program::Program;
use crate::work::mock::Mock;

/// The number of reserve nodes. The workloads' clusters are there only during a move, and no fault damages them.
pub const RESERVES: usize = 3;

/// The interval at which the harness polls for process exit.
const POLL: Duration = Duration::from_millis(20);
/// The compilation deadline. This is the maximum allowed value, since several runs might share the CPUs.
const COMPILE_DEADLINE_MS: u64 = 240_000;
/// The names of the admin certificate and the client certificate.
const ADMIN: &str = "admin";
const CLIENT: &str = "client";

/// All nodes. Killed when dropped.
pub struct Nodes {
    nodes: Vec<Node>,
    dir: PathBuf,
    scratch: PathBuf,
    program: Program,
    archive_target: ArchiveTarget,
    /// The settings for the mock endpoints.
    endpoints: String,
}

struct Node {
    address: NodeAddr,
    namespace: String,
    disk: Disk,
    clock: Clock,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    process: Option<ChildProcess>,
    /// Whether a fault is allowed to make the process exit.
    may_end: bool,
}

impl Nodes {
    /// Prepares certificates, configurations, disks and clocks. `dir` is kept after the run, `scratch` is not.
    /// `count` includes the reserve nodes.
    pub fn prepare(
        network: &Network,
        count: usize,
        program: Program,
        mock: &Mock,
        dir: &Path,
        scratch: &Path,
    ) -> Result<Self, String> {
        let mut nodes = Vec::new();
        for number in 0..count {
            nodes.push(Node {
                address: network.address(number),
                namespace: network.namespace(number).to_owned(),
                disk: Disk::mount_new(scratch, number)?,
                clock: Clock::new(scratch, number)?,
                state: RefCell::default(),
            });
        }
        let archive_target = ArchiveTarget::mount_new(scratch)?;
        let (endpoints, dir, scratch) = (mock.settings(dir)?, dir.to_owned(), scratch.to_owned());
        let nodes = Self { nodes, dir, scratch, program, archive_target, endpoints };
        nodes.make_certificates()?;
        nodes.set("")?;
        Ok(nodes)
    }

    fn make_certificates(&self) -> Result<(), String> {
        self.certificate(&["ca"])?;
        self.certificate(&["client", ADMIN, "--admin"])?;
        self.certificate(&["client", CLIENT])?;
        self.certificate(&["token-key"])?;
        self.nodes.iter().try_for_each(|node| self.certificate(&["node", node.address.as_str()]))
    }

    /// Issues a certificate backdated by a month, so that nodes whose clocks are days behind accept it.
    fn certificate(&self, arguments: &[&str]) -> Result<(), String> {
        let mut words = self.nodes[0].clock.environment_at("-30d");
        words.push(format!("ZRAFT_CERTS={}", self.certs().display()));
        words.push(self.program.binary.to_string_lossy().into_owned());
        words.push("cert".to_owned());
        words.extend(arguments.iter().map(|word| (*word).to_owned()));
        shell::run("env", &words).map(drop)
    }

    /// Adds settings to the configuration of every node. Call this before starting them.
    ///
    /// Every second node gives each call of a service a fresh instance, so that hash chains compare the two ways. Two
    /// in three have several I/O threads.
    pub fn set(&self, settings: &str) -> Result<(), String> {
        let seeds: Vec<_> = self.nodes[..self.count()].iter().map(|node| node.address.as_str()).collect();
        let settings = format!("seed_nodes = {seeds:?}\n{settings}");
        self.nodes.iter().enumerate().try_for_each(|(number, Node { address, .. })| {
            let http =
                format!("http_addr = \"{address}\"\nhttp_tls = \"proxy\"\nhttp_token_keys = \"certs/token.pem\"\n");
            let rollback = if number % 2 == 1 { "rollback = false\n" } else { "" };
            let threads = format!("io_threads = {}\n", [4, 2, 1][number % 3]);
            let settings = http + rollback + &threads + &settings;
            self.write_config(number, &self.config(number), &self.data(number), &settings)
        })
    }

    fn write_config(&self, number: usize, to: &Path, data: &Path, more: &str) -> Result<(), String> {
        let required = node_config(self.nodes[number].address.as_str(), data, Path::new("certs"));
        let text = format!(
            "{required}guest_threads = 1\ncompile_deadline_ms = {COMPILE_DEADLINE_MS}\n\
             archive_targets = {{ shared = \"{}\" }}\n{}{more}",
            self.archive_target.path().display(),
            self.endpoints,
        );
        fs::write(to, text).map_err(|error| format!("a node's configuration: {error}"))
    }

    /// Returns the number of regular nodes. The reserve nodes are numbered after them.
    pub fn count(&self) -> usize {
        self.nodes.len() - RESERVES
    }

    pub fn reserves(&self) -> Range<usize> {
        self.count()..self.nodes.len()
    }

    /// Returns the regular nodes and the reserve nodes.
    pub fn all(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    pub fn addresses(&self, numbers: Range<usize>) -> Vec<NodeAddr> {
        self.nodes[numbers].iter().map(|node| node.address.clone()).collect()
    }

    /// Returns a node's data directory.
    pub fn data(&self, number: usize) -> PathBuf {
        self.nodes[number].disk.path().join("data")
    }

    /// Returns a node's disk.
    pub fn disk(&self, number: usize) -> &Disk {
        &self.nodes[number].disk
    }

    /// Returns a node's wall clock.
    pub fn clock(&self, number: usize) -> &Clock {
        &self.nodes[number].clock
    }

    /// Returns the directory to which all nodes archive.
    pub fn archive_target(&self) -> &ArchiveTarget {
        &self.archive_target
    }

    /// Returns the admin certificate.
    pub fn admin(&self) -> TlsFiles {
        TlsFiles::in_folder(&self.certs(), ADMIN)
    }

    /// Returns the client certificate.
    pub fn client(&self) -> TlsFiles {
        TlsFiles::in_folder(&self.certs(), CLIENT)
    }

    /// Issues a client token that is valid even on nodes whose clocks are days ahead.
    pub fn token(&self) -> Result<String, String> {
        Ok(self.zraft(&["token", CLIENT, "--days", "60"])?.trim().to_owned())
    }

    /// Returns a node's log so far.
    pub fn log(&self, number: usize) -> Result<String, String> {
        let path = self.log_file(number);
        fs::read(&path)
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .map_err(|error| format!("cannot read the log {}: {error}", path.display()))
    }

    /// Starts a node.
    pub fn start(&self, number: usize) -> Result<(), String> {
        self.start_from(number, &self.config(number))
    }

    /// Starts a node with one more setting, which its next start no longer has.
    pub fn start_with(&self, number: usize, setting: &str) -> Result<(), String> {
        let config = self.config(number).with_extension("once.toml");
        let usual = fs::read_to_string(self.config(number)).map_err(|error| error.to_string())?;
        fs::write(&config, format!("{setting}\n{usual}")).map_err(|error| error.to_string())?;
        self.start_from(number, &config)
    }

    fn start_from(&self, number: usize, config: &Path) -> Result<(), String> {
        let node = &self.nodes[number];
        let process = self.program.serve(&node.namespace, &node.clock, config, &self.log_file(number))?;
        let mut state = self.state(number);
        state.process = Some(process);
        state.may_end = false;
        Ok(())
    }

    /// Copies the files of a stopped node.
    pub fn copy_files(&self, number: usize) -> Result<FilesCopy, String> {
        FilesCopy::take(&self.data(number), self.scratch.join(format!("copy-{number}")))
    }

    /// Gives a running node the components that other nodes have compiled. On a busy machine, a fault would take
    /// minutes if several nodes had to compile them all.
    pub fn provide_compiled(&self, number: usize) {
        for file in self.all().flat_map(|node| fs::read_dir(self.data(node).join("compiled"))).flatten().flatten() {
            self.add_to_cache(number, &file.path());
        }
    }

    /// Spares the first members of a cluster the compilation of its component.
    pub fn precompile(&self, component: &[u8]) {
        if let Some(file) = compiled::<Zraft>(component) {
            (0..self.count()).for_each(|number| self.add_to_cache(number, &file));
        }
    }

    fn add_to_cache(&self, number: usize, file: &Path) {
        let partial = self.disk(number).path().join("partial");
        let to = self.data(number).join("compiled").join(file.file_name().unwrap_or_default());
        if to.extension().is_some_and(|extension| extension == "cwasm") && !to.exists() {
            // A power cut might follow.
            let copied = fs::copy(file, &partial).and_then(|_| fs::File::open(&partial)?.sync_all());
            // The owner can delete the file at any time. The node then compiles the component itself.
            let _ = copied.and_then(|()| fs::rename(&partial, to));
        }
    }

    /// Starts a clone from a copy of a node's files, with that node's name and certificate, in the spare namespace.
    pub fn start_clone(&self, number: usize, files: FilesCopy, network: &Network) -> Result<ClonedNode, String> {
        let (config, log) = (self.dir.join("clone.toml"), self.dir.join("clone.log"));
        let (namespace, address) = network.spare();
        self.write_config(number, &config, files.path(), &format!("listen = \"{address}\"\n"))?;
        let process = self.program.serve(namespace, self.clock(number), &config, &log)?;
        Ok(ClonedNode::new(process, files, log))
    }

    /// Sends SIGKILL to a node. Fails if the node had already exited, since only planned faults may stop it.
    pub fn kill(&self, number: usize) -> Result<(), String> {
        let status = self.kill_process(number)?;
        if status.signal() == Some(9) { Ok(()) } else { Err(self.unexpected(number, status)) }
    }

    /// Kills a node that might have already exited.
    pub fn end(&self, number: usize) -> Result<(), String> {
        self.kill_process(number).map(drop)
    }

    fn kill_process(&self, number: usize) -> Result<ExitStatus, String> {
        let process = self.state(number).process.take();
        let process = process.ok_or_else(|| format!("node {number} does not run"))?;
        process.kill().map_err(|error| format!("node {number} cannot be killed: {error}"))
    }

    /// Returns the process ID of a node.
    pub fn process(&self, number: usize) -> Result<String, String> {
        let state = self.state(number);
        let process = state.process.as_ref().ok_or_else(|| format!("node {number} does not run"))?;
        Ok(process.id().to_string())
    }

    /// Pauses a node with SIGSTOP.
    pub fn pause(&self, number: usize) -> Result<(), String> {
        self.signal(number, "-STOP")
    }

    /// Resumes a node with SIGCONT.
    pub fn resume(&self, number: usize) -> Result<(), String> {
        self.signal(number, "-CONT")
    }

    fn signal(&self, number: usize, signal: &str) -> Result<(), String> {
        let state = self.state(number);
        let process = state.process.as_ref().ok_or_else(|| format!("node {number} does not run"))?;
        process.signal(signal)
    }

    /// Allows a node to exit because of a fault, until its next start or a call to [`Nodes::must_stay`].
    pub fn may_end(&self, number: usize) {
        self.state(number).may_end = true;
    }

    /// Undoes [`Nodes::may_end`].
    pub fn must_stay(&self, number: usize) {
        self.state(number).may_end = false;
    }

    /// Waits for a node to exit on its own. Returns `None` if it is still running after `limit`.
    pub async fn wait_for_end(&self, number: usize, limit: Duration) -> Result<Option<ExitStatus>, String> {
        let deadline = tokio::time::Instant::now() + limit;
        loop {
            if let Some(status) = self.exit_status(number)? {
                self.state(number).process = None;
                return Ok(Some(status));
            }
            if tokio::time::Instant::now() >= deadline {
                return Ok(None);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Fails if a node has exited and no fault explains it.
    pub fn ended_unexpectedly(&self) -> Result<(), String> {
        for number in 0..self.nodes.len() {
            if let Some(status) = self.exit_status(number)?.filter(|_| !self.state(number).may_end) {
                return Err(self.unexpected(number, status));
            }
        }
        Ok(())
    }

    fn exit_status(&self, number: usize) -> Result<Option<ExitStatus>, String> {
        let mut state = self.state(number);
        let Some(process) = &mut state.process else { return Ok(None) };
        process.try_wait().map_err(|error| format!("node {number}: {error}"))
    }

    fn unexpected(&self, number: usize, status: ExitStatus) -> String {
        let log = self.log(number).unwrap_or_default();
        let last = log.lines().last().unwrap_or_default();
        format!("node {number} stopped unexpectedly: {status}; its last log line: {last}")
    }

    /// Runs `zraft` with `arguments` and returns its output. Fails if the command does.
    pub fn zraft(&self, arguments: &[&str]) -> Result<String, String> {
        output_of(self.zraft_command(arguments))
    }

    /// Like [`zraft`](Self::zraft), for a command that other faults can delay. Blocking the runtime would prolong those
    /// faults, and let the harness's own connections time out.
    pub async fn zraft_async(&self, arguments: &[&str]) -> Result<String, String> {
        let command = self.zraft_command(arguments);
        tokio::task::spawn_blocking(move || output_of(command)).await.map_err(|error| error.to_string())?
    }

    fn zraft_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program.binary);
        command.args(arguments).env("ZRAFT_CERTS", self.certs());
        // Otherwise each replay would compile its components again.
        command.env("ZRAFT_BISECT_COMPILED", cache_dir());
        command
    }

    /// Returns the first damage that `zraft store check` finds in the files of a stopped node.
    pub fn damage(&self, number: usize) -> Option<String> {
        let check = Command::new(&self.program.binary).args(["store", "check"]).arg(self.data(number)).output();
        let output = match check {
            Ok(output) if output.status.success() => return None,
            Ok(output) => output,
            Err(error) => return Some(error.to_string()),
        };
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        let damaged = text.lines().find(|line| line.starts_with("DAMAGED")).or(text.lines().last());
        let damaged = damaged.unwrap_or("it failed without a message").trim_start_matches("DAMAGED ");
        Some(damaged.replace(&format!("{}/", self.data(number).display()), ""))
    }

    /// Copies the data of all nodes, and the archives, to the report directory.
    pub fn keep_data(&self) -> Result<(), String> {
        for number in 0..self.nodes.len() {
            let to = self.dir.join(format!("data-{number}"));
            shell::run("cp", &["-r".as_ref(), self.data(number).as_os_str(), to.as_os_str()])?;
        }
        self.archive_target.copy_to(&self.dir.join("archives"))
    }

    /// Repairs any damage left by interrupted faults. Returns the errors encountered.
    pub fn repair(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for number in 0..self.nodes.len() {
            errors.extend(self.disk(number).restore_capacity().err());
            if self.disk(number).is_filled() {
                errors.extend(self.disk(number).empty().err());
            }
            let runs = self.exit_status(number).is_ok_and(|ended| ended.is_none()) && self.process(number).is_ok();
            errors.extend(if runs { self.resume(number) } else { self.start(number) }.err());
        }
        errors
    }

    /// Kills all running nodes.
    pub fn kill_all(&self) {
        for number in 0..self.nodes.len() {
            self.state(number).process = None;
        }
    }

    fn state(&self, number: usize) -> RefMut<'_, State> {
        self.nodes[number].state.borrow_mut()
    }

    fn certs(&self) -> PathBuf {
        self.dir.join("certs")
    }

    fn config(&self, number: usize) -> PathBuf {
        self.dir.join(format!("node-{number}.toml"))
    }

    fn log_file(&self, number: usize) -> PathBuf {
        self.dir.join(format!("node-{number}.log"))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.kill_all();
    }
}

fn output_of(mut command: Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("zraft: {error}"))?;
    if !output.status.success() {
        // The reason comes first, because the summary cuts long lines.
        let reason = String::from_utf8_lossy(&output.stderr);
        let arguments: Vec<_> = command.get_args().map(|argument| argument.to_string_lossy()).collect();
        return Err(format!("{} (zraft {}: {})", reason.trim_end(), arguments.join(" "), output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
