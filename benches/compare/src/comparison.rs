//! Measures several systems under the same loads, alternating between them.

use std::time::Duration;

use zraft::load::Plan;
use zraft_test_support::launch::ChildProcess;

use crate::period::{Kind, Period};
use crate::table::{self, Figures, Row, Target};
use crate::{Arguments, KEYS, WARM_UP};

const WARM_UP_CLIENTS: usize = 64;
const WARM_UP_CONNECTIONS: usize = 16;

/// The candidate numbers of shared connections.
const CONNECTIONS: [usize; 3] = [1, 8, 16];

/// A system under test: its running nodes and a way to put load on them.
pub trait System {
    fn name(&self) -> &'static str;

    /// Describes the version and any tuning.
    fn about(&self) -> String;

    fn nodes(&self) -> &[ChildProcess];

    /// Runs a load whose clients share this many connections.
    fn measure(&self, plan: &Plan, connections: usize) -> Period;

    /// How long new nodes need to reach their usual speed.
    fn warm_up(&self) -> Duration {
        WARM_UP
    }
}

/// One load.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    pub kind: Kind,
    pub clients: usize,
    /// Whether each client has a connection of its own. Otherwise each system shares as many as suit it best.
    pub is_separate: bool,
    /// The number of keys or accounts that the requests use.
    pub keys: u64,
    /// What the first system should reach.
    pub targets: &'static [Target],
}

impl Scenario {
    pub fn shared(kind: Kind, clients: usize, targets: &'static [Target]) -> Self {
        Self { kind, clients, is_separate: false, keys: KEYS, targets }
    }

    pub fn separate(kind: Kind, clients: usize, targets: &'static [Target]) -> Self {
        Self { kind, clients, is_separate: true, keys: KEYS, targets }
    }

    pub fn with_keys(self, keys: u64) -> Self {
        Self { keys, ..self }
    }

    fn is_contended(&self) -> bool {
        self.keys < KEYS
    }

    pub fn name(&self) -> String {
        format!("{}, {}", self.kind.name(), self.clients_name())
    }

    pub fn clients_name(&self) -> String {
        match self {
            Self { clients: 1, .. } => "1 client".to_owned(),
            Self { .. } if self.is_contended() => format!("{} contending", self.clients),
            Self { is_separate: true, .. } => format!("{} separate", self.clients),
            Self { .. } => format!("{} shared", self.clients),
        }
    }
}

/// Runs the scenarios that the arguments select, and prints the results of each as it completes.
pub fn run(arguments: &Arguments, systems: &[&dyn System], scenarios: &[Scenario]) -> Vec<Row> {
    let has_reads = scenarios.iter().any(|scenario| scenario.kind == Kind::Reads);
    for system in systems {
        println!("{}: {}", system.name(), system.about());
        let writes = Kind::Writes.plan(WARM_UP_CLIENTS, arguments.shorten(system.warm_up()));
        system.measure(&Plan { reads_percent: if has_reads { 50 } else { 0 }, ..writes }, WARM_UP_CONNECTIONS);
    }

    println!("\n{}", table::HEAD);
    let mut rows = Vec::new();
    for scenario in scenarios.iter().filter(|scenario| arguments.selects(&scenario.name())) {
        let row = measure(arguments, systems, *scenario);
        row.print();
        rows.push(row);
    }
    println!();
    rows
}

fn measure(arguments: &Arguments, systems: &[&dyn System], scenario: Scenario) -> Row {
    let plan = Plan { keys: scenario.keys, ..scenario.kind.plan(scenario.clients, arguments.period()) };
    let connections: Vec<_> = systems.iter().map(|system| connections_for(*system, scenario, &plan)).collect();

    // Each round begins with another system, so that none gains from a machine whose speed drifts.
    let mut periods = vec![Vec::new(); systems.len()];
    for round in 0..arguments.runs() {
        for at in (0..systems.len()).map(|turn| (round + turn) % systems.len()) {
            periods[at].push(systems[at].measure(&plan, connections[at]));
        }
    }

    let figures = systems.iter().enumerate().map(|(at, system)| Figures {
        system: system.name(),
        connections: connections[at],
        medians: Period::median(&periods[at]),
        memory_bytes: system.nodes().iter().map(|node| node.usage().memory()).sum(),
    });
    Row { scenario, figures: figures.collect() }
}

/// If the clients share connections, short trials find the number with the highest throughput.
fn connections_for(system: &dyn System, scenario: Scenario, plan: &Plan) -> usize {
    if scenario.is_separate || scenario.clients == 1 {
        return scenario.clients;
    }
    let trial = Plan { duration: plan.duration / 2, ..plan.clone() };
    let tried = CONNECTIONS.map(|count| (system.measure(&trial, count).per_second, count));
    let (_, best) = tried.into_iter().max_by(|(one, _), (other, _)| one.total_cmp(other)).expect("there are trials");
    best
}
