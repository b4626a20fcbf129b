//! The single faults of the benchmark. Cuts need `nft`, and a hung disk needs `strace`.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use zraft_test_support::launch::ChildProcess;
use zraft_test_support::shell;

use super::NODES;
use crate::harness::Nodes;
use crate::load::start_with_defaults;

/// Set in the namespace, whose firewall belongs to this process alone.
const IN_NAMESPACE: &str = "ZRAFT_BENCH_NAMESPACE";

const TABLE: &str = "inet cuts";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    Leader,
    Follower,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Freeze,
    HungDisk,
    CutFromClients,
    CutFromPeers,
    CutFromAll,
    /// It hears no peer.
    Deaf,
    /// No peer hears it.
    Mute,
}

impl Victim {
    pub const ALL: [Self; 2] = [Self::Leader, Self::Follower];

    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
        }
    }
}

impl Fault {
    pub const ALL: [Self; 8] = [
        Self::Kill,
        Self::Freeze,
        Self::HungDisk,
        Self::CutFromClients,
        Self::CutFromPeers,
        Self::CutFromAll,
        Self::Deaf,
        Self::Mute,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "killed",
            Self::Freeze => "frozen",
            Self::HungDisk => "hung-disk",
            Self::CutFromClients => "cut-from-clients",
            Self::CutFromPeers => "cut-from-peers",
            Self::CutFromAll => "cut-from-all",
            Self::Deaf => "deaf",
            Self::Mute => "mute",
        }
    }

    /// Inflicts the fault on a node for as long as `meanwhile` runs.
    pub fn inflict<T>(self, nodes: &mut Nodes, node: usize, meanwhile: impl FnOnce() -> T) -> T {
        let mut tracer = None;
        match self {
            Self::Kill => nodes.kill(node),
            Self::Freeze => nodes.pause(node),
            Self::HungDisk => tracer = Some(hang_syncs(nodes.process_id(node))),
            _ => drop_datagrams(&self.filters(nodes, node)),
        }

        let result = meanwhile();

        match self {
            Self::Kill => start_with_defaults(nodes, node),
            Self::Freeze => nodes.resume(node),
            // The sync continues once nothing traces it.
            Self::HungDisk => drop(tracer),
            _ => drop_datagrams(&[]),
        }
        result
    }

    /// The datagrams that a cut drops. Nodes send from the port at which they listen.
    fn filters(self, nodes: &Nodes, node: usize) -> Vec<String> {
        let port = |number: usize| nodes.address(number).as_str().rsplit_once(':').unwrap().1.to_owned();
        let own = port(node);
        let all = format!("{{ {} }}", (0..NODES).map(port).collect::<Vec<_>>().join(", "));
        let from_peers = format!("udp dport {own} udp sport {all}");
        let to_peers = format!("udp sport {own} udp dport {all}");
        match self {
            Self::CutFromClients => {
                vec![format!("udp dport {own} udp sport != {all}"), format!("udp sport {own} udp dport != {all}")]
            }
            Self::CutFromPeers => vec![from_peers, to_peers],
            Self::CutFromAll => vec![format!("udp dport {own}"), format!("udp sport {own}")],
            Self::Deaf => vec![from_peers],
            Self::Mute => vec![to_peers],
            Self::Kill | Self::Freeze | Self::HungDisk => unreachable!("it is no cut"),
        }
    }
}

/// Starts this program again in a network namespace of its own, unless it runs there.
pub fn enter_namespace() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net"]).args(std::env::args_os()).env(IN_NAMESPACE, "1");
        panic!("cannot run unshare: {}", command.exec());
    }
    shell::run("ip", &["link", "set", "lo", "up"]).unwrap();
}

/// Replaces the firewall's rules.
fn drop_datagrams(filters: &[String]) {
    let mut commands = vec![
        format!("add table {TABLE}"),
        format!("flush table {TABLE}"),
        format!("add chain {TABLE} input {{ type filter hook input priority 0; }}"),
    ];
    commands.extend(filters.iter().map(|filter| format!("add rule {TABLE} input {filter} drop")));
    shell::run("nft", &[commands.join("; ")]).unwrap();
}

fn hang_syncs(process: u32) -> ChildProcess {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-p", &process.to_string()]).stdin(Stdio::null());
    strace.args(["-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=600s"]);
    ChildProcess::spawn(&mut strace).unwrap()
}
