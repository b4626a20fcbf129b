//! Measures several systems under the same loads, alternating between them.

use std::time::Duration;

use zraft::load::{Measurement, Plan};
use zraft_test_support::launch::ChildProcess;

use crate::table::Table;
use crate::{DURATION, KEYS, VALUE_BYTES, WARM_UP};

/// The duration of a run with `--quick`.
pub const QUICK_DURATION: Duration = Duration::from_secs(2);

/// Every system is first warmed up for this long, because the JVM compiles hot code and early snapshots cost more than
/// later ones.
const USE_BEFORE: Duration = Duration::from_secs(20);
const CLIENTS_BEFORE: usize = 64;

/// The duration of a trial run with one candidate number of connections.
const TRIAL: Duration = Duration::from_secs(2);

/// A system under test: its running nodes and a way to put load on them.
pub trait System {
    fn name(&self) -> &'static str;

    /// Describes the version and any tuning.
    fn about(&self) -> String;

    fn nodes(&self) -> &[ChildProcess];

    /// Runs a load whose clients share this many connections.
    fn measure(&self, plan: &Plan, connections: usize) -> Measurement;

    /// Returns the total memory use of all nodes, in bytes.
    fn memory_bytes(&self) -> u64 {
        self.nodes().iter().map(|node| node.usage().memory()).sum()
    }
}

/// The kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Writes,
    Reads,
}

/// The throughput ratio that the first system should reach relative to another.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the other system.
    pub to: &'static str,
    pub least: f64,
    /// Whether the p99 must be lower too.
    pub at_lower_p99: bool,
}

impl Target {
    pub const fn new(to: &'static str, least: f64) -> Self {
        Self { to, least, at_lower_p99: false }
    }

    pub const fn at_lower_p99(self) -> Self {
        Self { at_lower_p99: true, ..self }
    }
}

/// One row of a table.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub kind: Kind,
    pub clients: usize,
    /// Whether each client has a connection of its own. Otherwise each system shares as many as suit it best.
    pub is_separate: bool,
    pub targets: Vec<Target>,
}

impl Scenario {
    pub fn shared(kind: Kind, clients: usize, targets: Vec<Target>) -> Self {
        Self { kind, clients, is_separate: false, targets }
    }

    pub fn separate(kind: Kind, clients: usize, targets: Vec<Target>) -> Self {
        Self { kind, clients, is_separate: true, targets }
    }

    pub fn name(&self) -> String {
        let kind = match self.kind {
            Kind::Writes => "writes",
            Kind::Reads => "reads",
        };
        let clients = match self {
            Self { is_separate: true, .. } => "separate clients",
            Self { clients: 1, .. } => "client",
            Self { .. } => "clients",
        };
        format!("{kind}, {} {clients}", self.clients)
    }

    fn plan(&self, is_quick: bool) -> Plan {
        Plan {
            clients: self.clients,
            threads: 1,
            duration: if is_quick { QUICK_DURATION } else { DURATION },
            warm_up: WARM_UP,
            rate: None,
            reads_percent: if self.kind == Kind::Reads { 100 } else { 0 },
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            seed: 0,
        }
    }
}

/// The systems to compare. The first is compared with each of the others.
pub struct Comparison<'a> {
    pub systems: Vec<&'a dyn System>,
    /// The candidate numbers of connections. Each scenario uses the one that suits the system best.
    pub connections: &'a [usize],
    /// The number of runs of each scenario on each system. Results are medians.
    pub runs: usize,
    /// Whether to do only one short run of each scenario.
    pub is_quick: bool,
    /// Selects the scenarios whose name contains this string.
    pub only: &'a str,
}

impl Comparison<'_> {
    /// Runs the scenarios, printing each row as it completes.
    pub fn run(&self, scenarios: &[Scenario]) -> Table {
        for system in &self.systems {
            println!("{}: {}", system.name(), system.about());
            self.use_before(*system);
        }
        let mut table = Table::new(self.systems.iter().map(|system| system.name()).collect());
        println!("\n{}", table.head());
        for scenario in scenarios.iter().filter(|scenario| scenario.name().contains(self.only)) {
            let plan = scenario.plan(self.is_quick);
            let connections_of = |system: &&dyn System| match scenario.is_separate {
                true => scenario.clients,
                false => self.best_connections(*system, &plan),
            };
            let connections: Vec<_> = self.systems.iter().map(connections_of).collect();
            let mut measured: Vec<Vec<Measurement>> = self.systems.iter().map(|_| Vec::new()).collect();
            for _ in 0..if self.is_quick { 1 } else { self.runs } {
                for ((system, connections), measured) in self.systems.iter().zip(&connections).zip(&mut measured) {
                    measured.push(system.measure(&plan, *connections));
                }
            }
            let memory: Vec<_> = self.systems.iter().map(|system| system.memory_bytes()).collect();
            println!("{}", table.add(scenario, (&connections, &memory), &measured));
        }
        println!();
        table
    }

    fn use_before(&self, system: &dyn System) {
        let scenario = Scenario::shared(Kind::Writes, CLIENTS_BEFORE, Vec::new());
        let duration = if self.is_quick { QUICK_DURATION } else { USE_BEFORE };
        let plan = Plan { duration, reads_percent: 50, ..scenario.plan(self.is_quick) };
        let used = system.measure(&plan, self.connections.last().copied().unwrap_or(1).min(CLIENTS_BEFORE));
        assert!(used.all().count() > 0, "{} answers nothing: {:?}", system.name(), used.failures);
    }

    /// Finds the number of connections that gives the highest throughput.
    fn best_connections(&self, system: &dyn System, plan: &Plan) -> usize {
        let choices: Vec<_> = self.connections.iter().copied().filter(|count| *count <= plan.clients).collect();
        if let [only] = choices[..] {
            return only;
        }
        let trial = Plan { duration: TRIAL, ..plan.clone() };
        let tried = choices.into_iter().map(|count| (system.measure(&trial, count).throughput(), count));
        tried.max_by(|(one, _), (other, _)| one.total_cmp(other)).map_or(1, |(_, count)| count)
    }
}
