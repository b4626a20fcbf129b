//! The Rust client, which connects once and writes throughout. It has a process of its own, for the shifted clock.

use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use zraft::JsonApi;
use zraft::transport::{Credentials, TlsFiles};
use zraft_test_support::accounts::{Action, Command, Query, Reply, applied};
use zraft_test_support::launch::ChildProcess;

use super::site::{CLUSTER, Machine, Site, eventually, require, text};
use crate::harness::{MAX_WAIT, runtime, until_some};

/// Makes [`HOST_TEST`] run the client, and has the addresses of the nodes.
pub const NODES_VARIABLE: &str = "YEARS_APP_NODES";
const HOST_TEST: &str = "years::nodes_with_their_own_certificates";

/// The client prints this for each write.
const WRITTEN: &str = "written";
const PAUSE: Duration = Duration::from_millis(50);

/// Writes until the standard input ends, and then checks that each write was applied once.
pub fn run(nodes: &str) {
    tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).init();
    let input = std::thread::spawn(|| io::read_to_string(io::stdin()));

    runtime().block_on(async {
        let credentials = Credentials::load(&TlsFiles::in_folder(Path::new("certs"), "app")).unwrap();
        let zraft = zraft::connect(nodes, credentials).await.unwrap().with_timeout(MAX_WAIT);
        let accounts = &zraft.cluster::<JsonApi<Command, Query, Reply>>(CLUSTER).await.unwrap();

        let mut count = 0;
        while !input.is_finished() {
            accounts.write(&Command::new(Action::Nothing).with_id(count)).await.unwrap();
            println!("{WRITTEN}");
            count += 1;
            tokio::time::sleep(PAUSE).await;
        }

        let applied = applied(|query| async move { accounts.read(&query).await }).await.unwrap();
        assert_eq!(Vec::from_iter(applied), Vec::from_iter((0..count).map(|id| (id, 1))));
    });
}

/// The process that calls [`run`].
pub struct App {
    process: ChildProcess,
    input: PipeWriter,
    home: PathBuf,
    /// How many lines of its log have been dealt with.
    old_lines: usize,
}

impl App {
    /// Returns once the client has written.
    pub fn start(site: &Site) -> Self {
        let home = site.home(Machine::App);
        let (stdin, input) = io::pipe().unwrap();
        let mut command = site.command(Machine::App, std::env::current_exe().unwrap());
        command.args([HOST_TEST, "--exact", "--ignored", "--nocapture"]).env(NODES_VARIABLE, site.address_list());
        command.stdin(stdin).stdout(File::create(home.join("output")).unwrap()).stderr(site.open_log(Machine::App));

        let app = Self { process: ChildProcess::spawn(&mut command).unwrap(), input, home, old_lines: 0 };
        app.until_it_writes();
        app
    }

    /// Waits for a write that begins after this call.
    pub fn until_it_writes(&self) {
        let count = || self.read("output").matches(WRITTEN).count();
        let before = count();
        eventually(|| {
            assert!(!self.read("log").contains("panicked"), "the client has failed");
            require(count() > before + 1, || "the client does not write".to_owned())
        });
    }

    /// Returns the new lines of its log that advise a command.
    pub fn warnings(&self) -> Vec<String> {
        let log = self.read("log");
        log.lines().skip(self.old_lines).filter(|line| line.contains("`zraft cert")).map(str::to_owned).collect()
    }

    pub fn forget_warnings(&mut self) {
        self.old_lines = self.read("log").lines().count();
    }

    /// Asserts that no write has failed, and that each was applied once.
    pub fn finish(mut self) {
        drop(self.input);
        let status = until_some("the client has ended", || self.process.try_wait().unwrap());
        assert!(status.success(), "the client has failed");
    }

    fn read(&self, file: &str) -> String {
        text(&fs::read(self.home.join(file)).unwrap())
    }
}
