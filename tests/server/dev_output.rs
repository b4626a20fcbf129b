//! `zraft dev` and its console show what components print and log, and their panics. A node writes those lines to its
//! own log.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};

use zraft::types::Digest;

use crate::harness::{Nodes, free_port, until, until_some};
use crate::http::{get, send};

const HOSTILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hostile.wasm");

fn zraft(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    command.args(arguments).current_dir(dir).env("ZRAFT_CERTS", "zraft-dev/certs").env_remove("ZRAFT_LOG");
    command
}

/// A running `zraft dev` with a service and a backend. Dropping it kills the process.
struct Dev<'a> {
    dir: &'a Path,
    port: u16,
    process: Child,
}

impl<'a> Dev<'a> {
    fn start(dir: &'a Path, port: u16) -> Self {
        let mut command = zraft(dir, &["--json", "dev", "--port", &port.to_string()]);
        command.args(["--service", "talker.wasm", "--backend", HOSTILE]);
        command.stdout(File::create(dir.join("stdout")).unwrap()).stderr(File::create(dir.join("stderr")).unwrap());
        let dev = Self { dir, port, process: command.spawn().unwrap() };
        until("the clusters run", || dev.read("stdout").ends_with('\n'));
        dev
    }

    fn read(&self, stream: &str) -> String {
        std::fs::read_to_string(self.dir.join(stream)).unwrap()
    }

    /// Runs `zraft VERB CLUSTER WORD`, and returns whether it succeeded.
    fn send(&self, verb: &str, cluster: &str, word: &str) -> bool {
        let peer = format!("{cluster}@127.0.0.1:{}", self.port);
        zraft(self.dir, &[verb, &peer, word, "--timeout-ms", "60000"]).output().unwrap().status.success()
    }

    /// Checks that the console shows logs to the user's own pages, and to no others.
    fn check_console(&self) {
        let address = format!("127.0.0.1:{}", self.port);
        let cluster = until_some("the console lists the service", || {
            let clusters = get(&address, "/console/data").json()["clusters"].take();
            Some(clusters.as_array()?.iter().find(|cluster| cluster["name"] == "talker")?["id"].clone())
        });
        let post = |host: &str, site: &str| {
            let body = format!(r#"{{"cluster":{cluster}}}"#);
            let head = format!("host: {host}\r\nsec-fetch-site: {site}\r\ncontent-type: application/json");
            let end = format!("content-length: {}\r\nconnection: close", body.len());
            send(&address, &format!("POST /console/logs HTTP/1.1\r\n{head}\r\n{end}\r\n\r\n{body}"))
        };
        until("the console has the lines", || post(&address, "same-origin").body.contains("few left"));
        assert_eq!([post(&address, "same-site").status, post("rebound.example", "same-origin").status], [403, 421]);
    }

    /// Checks that the pages of other servers on this host may call the API, and no others.
    fn check_origins(&self) {
        let address = format!("127.0.0.1:{}", self.port);
        let ask = |method: &str, origin: &str| {
            let head = format!("host: {address}\r\norigin: {origin}\r\naccess-control-request-method: POST");
            send(&address, &format!("{method} /v1/kv/write HTTP/1.1\r\n{head}\r\nconnection: close\r\n\r\n"))
        };
        for (origin, is_allowed, status) in [("http://localhost:5173", true, 401), ("https://app.example", false, 403)]
        {
            assert_eq!(ask("OPTIONS", origin).head.contains("access-control-allow-origin"), is_allowed, "{origin}");
            assert_eq!(ask("POST", origin).status, status, "{origin}");
        }
    }

    /// Stops the process, and returns its standard error.
    fn stop(mut self) -> String {
        assert!(Command::new("kill").args(["-TERM", &self.process.id().to_string()]).status().unwrap().success());
        assert!(self.process.wait().unwrap().success());
        serde_json::from_str::<serde_json::Value>(&self.read("stdout")).expect("standard output is only JSON");
        self.read("stderr")
    }
}

impl Drop for Dev<'_> {
    fn drop(&mut self) {
        // Both fail harmlessly if the process has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The first of three consecutive free ports.
fn free_ports() -> u16 {
    until_some("three consecutive ports are free", || {
        let ports = [free_port(), free_port(), free_port()];
        (ports == [ports[0], ports[0] + 1, ports[0] + 2]).then_some(ports[0])
    })
}

#[test]
fn the_console_names_an_upgrade_by_its_digest() {
    let dir = tempfile::tempdir().unwrap();
    let talker = wat::parse_str(include_str!("talker.wat")).unwrap();
    // An empty custom section makes it another build.
    let second = [&talker[..], b"\0\x02\x01x"].concat();
    std::fs::write(dir.path().join("talker.wasm"), talker).unwrap();
    std::fs::write(dir.path().join("second.wasm"), &second).unwrap();

    let dev = Dev::start(dir.path(), free_ports());
    let address = format!("127.0.0.1:{}", dev.port);
    let upgraded = zraft(dir.path(), &["upgrade", &format!("talker@{address}"), "--service", "second.wasm"]).output();
    assert!(upgraded.as_ref().unwrap().status.success(), "{upgraded:?}");
    let digest = format!("(digest {:.12})", Digest::of(&second).to_string());
    until("the console has the event", || get(&address, "/console/data").body.contains(&digest));
}

#[test]
fn dev_shows_each_line_and_each_panic_once() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("talker.wasm"), wat::parse_str(include_str!("talker.wat")).unwrap()).unwrap();
    let port = free_ports();
    let count = |shown: &str, start: &str| shown.lines().filter(|line| line.starts_with(start)).count();

    let dev = Dev::start(dir.path(), port);
    assert!(dev.send("call", "talker", "greet") && dev.send("call", "talker", "greet"));
    assert!(!dev.send("call", "talker", "crash") && dev.send("call", "talker", "note"));
    assert!(dev.send("write", "hostile", "look"));
    // The instance dies, and its replacement replays the log.
    assert!(!dev.send("write", "hostile", "panic"));
    assert!(dev.send("query", "hostile", "anything"));
    until("the panic is shown", || dev.read("stderr").contains("hostile ! "));
    dev.check_console();
    dev.check_origins();
    let shown = dev.stop();
    assert_eq!(count(&shown, r"talker | hello\x1b[2J"), 3, "{shown}");
    assert!(!shown.contains('\u{1b}'), "{shown:?}");
    assert_eq!(count(&shown, "hostile |"), 2, "{shown}");
    assert_eq!(shown.matches("told to panic").count(), 1, "the panic is only in the failure: {shown}");
    assert!(shown.lines().any(|line| line.starts_with("hostile ! ") && line.ends_with(": told to panic")), "{shown}");
    for start in [
        "talker ! crash failed at entry ",
        "talker | warn: few left",
        "talker | debug: detail",
        "hostile | looked at ",
        "hostile | and said so",
        "hostile ! apply failed at entry ",
    ] {
        assert_eq!(count(&shown, start), 1, "{start}: {shown}");
    }

    // A restart replays the logs too.
    let dev = Dev::start(dir.path(), port);
    assert!(dev.send("call", "talker", "greet") && dev.send("query", "hostile", "anything"));
    until("the line is shown", || dev.read("stderr").contains("talker | "));
    let shown = dev.stop();
    assert_eq!((count(&shown, "talker "), count(&shown, "hostile ")), (1, 0), "{shown}");
}

#[test]
fn a_node_logs_the_messages_of_a_service_line_by_line_at_their_levels() {
    let (nodes, dir) = (Nodes::start(1), tempfile::tempdir().unwrap());
    let (file, peer) = (dir.path().join("talker.wasm"), nodes.peers("talker")[0].to_string());
    std::fs::write(&file, wat::parse_str(include_str!("talker.wat")).unwrap()).unwrap();
    nodes.run_ok(&["create", "--service", file.to_str().unwrap(), &peer]);
    nodes.run_ok(&["call", &peer, "note"]);
    nodes.run_ok(&["call", &peer, "greet"]);
    until("the last line is logged", || nodes.log(0).contains("hello"));
    let log = nodes.log(0);
    let has_line = |level: &str, text: &str| log.lines().any(|line| line.contains(level) && line.contains(text));
    assert!(has_line("WARN", ": few left") && has_line("WARN", ": so") && has_line("INFO", ": hello"), "{log}");
    assert!(!log.contains("detail") && !log.contains("\u{1b}[2J"), "{log:?}");
}
