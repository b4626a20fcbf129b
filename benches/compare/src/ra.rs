//! Runs three nodes of the Erlang library ra with the state machine `ra/accounts.erl`. Its clients are in a fourth
//! Erlang process, `ra/clients.erl`, and talk to the leader.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Lines, PipeReader, PipeWriter, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use zraft::load::Plan;
use zraft_test_support::launch::{ChildProcess, free_port};
use zraft_test_support::waiting::until;

use crate::comparison::System;
use crate::period::{Counters, Period};
use crate::processes::{RunDir, spawn};
use crate::{KEYS, NODES};

pub const NAME: &str = "ra";

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ra");
const PRINT_VERSION: &str =
    r#"application:load(ra), {ok, V} = application:get_key(ra, vsn), io:format("~s", [V]), halt()."#;

/// Schedulers that spin while they wait would take the CPUs from the other nodes.
const VM_FLAGS: [&str; 6] = ["+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"];
/// With a large heap and large batches, a server collects less garbage and sends fewer messages. A sync of
/// a preallocated log writes no new file size.
const START_NODE: &str = "application:ensure_all_started(ra), \
    ra_system:start((ra_system:default_config())#{ \
        server_min_heap_size => 1000000, \
        wal_min_heap_size => 1000000, \
        low_priority_commands_flush_size => 256, \
        wal_pre_allocate => true, \
        default_max_append_entries_rpc_batch_size => 256}).";

pub struct Ra {
    clients: ChildProcess,
    plans: PipeWriter,
    reports: RefCell<Lines<BufReader<PipeReader>>>,
    nodes: Vec<ChildProcess>,
    /// Tells the Erlang processes each other's ports.
    _port_mapper: ChildProcess,
    version: String,
}

/// What the Erlang processes of one run share.
struct Erlang {
    /// Has the compiled modules, and the secret cookie that the first process writes.
    home: PathBuf,
    mapper_port: u16,
}

impl Ra {
    /// Starts the nodes with [`KEYS`] accounts. Returns `None` if ra is not installed.
    pub fn start(run_dir: &RunDir) -> Option<Self> {
        let erlang = Erlang { home: run_dir.make("ra"), mapper_port: free_port() };
        let Some(version) = erlang.ra_version() else {
            eprintln!("there is no erl on the PATH, or no ra in ERL_LIBS: ra is left out");
            return None;
        };
        let port_mapper = erlang.start_port_mapper();
        erlang.compile();

        let names: Vec<_> = (0..NODES).map(|number| format!("ra-{number}")).collect();
        let start = |name: &String| {
            let data = run_dir.make(name);
            spawn(erlang.vm(name).args(["-noinput", "-eval", START_NODE]).current_dir(&data), &data)
        };
        let nodes = names.iter().map(start).collect();

        let (input, plans) = std::io::pipe().expect("a pipe can be made");
        let (reports, output) = std::io::pipe().expect("a pipe can be made");
        let mut command = erlang.vm("clients");
        command.args(["-hidden", "-run", "clients", "main", &KEYS.to_string()]);
        command.args(names.iter().map(|name| node_name(name)));
        let clients = ChildProcess::spawn(command.stdin(input).stdout(output)).expect("erl starts");

        let reports = RefCell::new(BufReader::new(reports).lines());
        Some(Self { clients, plans, reports, nodes, _port_mapper: port_mapper, version })
    }

    fn next_report(&self) -> String {
        self.reports.borrow_mut().next().and_then(Result::ok).expect("the clients of ra have not failed")
    }

    fn counters_at(&self, word: &str) -> Counters {
        assert_eq!(self.next_report(), word, "the clients of ra have failed");
        Counters::read_with_clients(&self.nodes, self.clients.usage())
    }
}

impl Erlang {
    fn erl(&self) -> Command {
        let mut command = Command::new("erl");
        command.arg("-noshell").env("HOME", &self.home).current_dir(&self.home);
        command
    }

    /// A process that the others can reach, on loopback only.
    fn vm(&self, name: &str) -> Command {
        let mut command = self.erl();
        command.args(VM_FLAGS).args(["-name", &node_name(name), "-start_epmd", "false", "-pa"]).arg(&self.home);
        command.args(["-kernel", "inet_dist_use_interface", "{127,0,0,1}"]);
        command.env("ERL_EPMD_PORT", self.mapper_port.to_string());
        command
    }

    fn ra_version(&self) -> Option<String> {
        let output = self.erl().args(["-eval", PRINT_VERSION]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Erlang would otherwise start a daemon that outlives the run.
    fn start_port_mapper(&self) -> ChildProcess {
        let port = self.mapper_port.to_string();
        let mapper = spawn(Command::new("epmd").args(["-address", "127.0.0.1", "-port", &port]), &self.home);
        until("epmd listens", || TcpStream::connect(("127.0.0.1", self.mapper_port)).is_ok());
        mapper
    }

    fn compile(&self) {
        for file in ["accounts.erl", "clients.erl"] {
            std::fs::copy(Path::new(SOURCES).join(file), self.home.join(file)).expect("the sources can be copied");
        }
        let compiled = self.vm("compiler").args(["-eval", "up_to_date = make:all(), halt()."]).output();
        assert!(compiled.as_ref().is_ok_and(|output| output.status.success()), "{compiled:?}");
    }
}

fn node_name(name: &str) -> String {
    format!("{name}@127.0.0.1")
}

impl System for Ra {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> String {
        format!("{}, pipelined commands, asked at the leader", self.version)
    }

    fn nodes(&self) -> &[ChildProcess] {
        &self.nodes
    }

    /// Erlang has one connection between two processes, so `connections` is the number of pipelines on it. A
    /// period has either reads or writes: a mixed plan, as for the warm-up, gets only writes.
    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        let kind = if plan.reads_percent == 100 { "reads" } else { "writes" };
        let (clients, accounts) = (plan.clients, plan.keys);
        let (warm_up_us, period_us) = (plan.warm_up.as_micros(), plan.duration.as_micros());
        writeln!(
            &self.plans,
            "#{{kind => {kind}, clients => {clients}, senders => {connections}, accounts => {accounts}, \
             warm_up_us => {warm_up_us}, period_us => {period_us}}}."
        )
        .expect("the clients of ra have not failed");

        let before = self.counters_at("begin");
        let after = self.counters_at("end");

        let report = self.next_report();
        let figures: Vec<u64> = report.split(' ').filter_map(|figure| figure.parse().ok()).collect();
        let [count, p50_us, p99_us] = figures[..] else { panic!("the clients of ra have failed: {report}") };
        Period {
            per_second: count as f64 / plan.duration.as_secs_f64(),
            p50_ms: p50_us as f64 / 1e3,
            p99_ms: p99_us as f64 / 1e3,
            cost: after.cost_since(&before, count),
            failed: 0,
        }
    }
}
