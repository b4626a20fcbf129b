//! Runs a load for one period, and measures what its requests cost.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use zraft::load::{self, Measurement, Phase, Plan, Service};
use zraft_test_support::judge::median;
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::usage::Process;

use crate::{KEYS, VALUE_BYTES};

/// How long new clients run before a period begins.
const WARM_UP: Duration = Duration::from_millis(300);
/// It grows by this much for each client, so that all have had several answers, even from the slowest system.
const WARM_UP_PER_CLIENT: Duration = Duration::from_micros(500);

/// Enough to keep the CPUs busy, and too few to delay a handshake.
const CONNECTED_AT_ONCE: usize = 4;

/// The kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Writes,
    Reads,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Reads => "reads",
        }
    }

    /// Returns a closed loop: each client sends its next request as soon as it gets an answer.
    pub fn plan(self, clients: usize, duration: Duration) -> Plan {
        Plan {
            clients,
            threads: 1,
            duration,
            warm_up: WARM_UP + WARM_UP_PER_CLIENT * clients as u32,
            rate: None,
            reads_percent: if self == Self::Reads { 100 } else { 0 },
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            seed: 0,
        }
    }
}

/// The results of a period.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub cost: Cost,
    pub failed: u64,
}

impl Period {
    pub fn measure(nodes: &[ChildProcess], service: &impl Service, plan: &Plan) -> Self {
        Self::measure_in_detail(nodes, service, plan).0
    }

    /// Also returns the latencies of writes and of reads.
    pub fn measure_in_detail(nodes: &[ChildProcess], service: &impl Service, plan: &Plan) -> (Self, Measurement) {
        let mut before = Counters::read(nodes);
        let mut after = before;
        let note = |phase, _: &_| match phase {
            Phase::WarmUp => before = Counters::read(nodes),
            Phase::Measurement => after = Counters::read(nodes),
        };
        let measured = load::run(service, plan, note).expect("the load runs");

        let answered = measured.all();
        assert!(answered.count() > 0, "no request was answered: {:?}", measured.failures);
        for (error, count) in &measured.failures {
            eprintln!("{count} requests have failed: {error}");
        }
        let period = Self {
            per_second: measured.throughput(),
            p50_ms: ms(answered.percentile(50.0)),
            p99_ms: ms(answered.percentile(99.0)),
            cost: after.cost_since(&before, answered.count()),
            failed: measured.failed(),
        };
        (period, measured)
    }

    /// Returns the median of each figure, and the sum of the failures.
    pub fn median(periods: &[Self]) -> Self {
        Self {
            per_second: median_of(periods, |period| period.per_second),
            p50_ms: median_of(periods, |period| period.p50_ms),
            p99_ms: median_of(periods, |period| period.p99_ms),
            cost: Cost {
                nodes_us: median_of(periods, |period| period.cost.nodes_us),
                clients_us: median_of(periods, |period| period.cost.clients_us),
                datagrams: median_of(periods, |period| period.cost.datagrams),
            },
            failed: periods.iter().map(|period| period.failed).sum(),
        }
    }
}

/// What one request or delivery costs.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The CPU time of all nodes together.
    pub nodes_us: f64,
    /// The CPU time of the process that has the clients.
    pub clients_us: f64,
    /// The UDP datagrams that the whole machine sends, including those between nodes.
    pub datagrams: f64,
}

/// What has been used so far.
#[derive(Clone, Copy)]
pub struct Counters {
    nodes: Duration,
    clients: Duration,
    datagrams: u64,
}

impl Counters {
    pub fn read(nodes: &[ChildProcess]) -> Self {
        Self::read_with_clients(nodes, Process(std::process::id()))
    }

    pub fn read_with_clients(nodes: &[ChildProcess], clients: Process) -> Self {
        Self {
            nodes: nodes.iter().map(|node| node.usage().time()).sum(),
            clients: clients.time(),
            datagrams: zraft_test_support::usage::sent_datagrams(),
        }
    }

    pub fn cost_since(&self, before: &Self, count: u64) -> Cost {
        Cost {
            nodes_us: us(self.nodes - before.nodes) / count as f64,
            clients_us: us(self.clients - before.clients) / count as f64,
            datagrams: (self.datagrams - before.datagrams) as f64 / count as f64,
        }
    }
}

/// Opens `count` connections.
pub async fn connect_all<T>(count: usize, connect: impl AsyncFn() -> Result<T, String>) -> Result<Vec<T>, String> {
    stream::repeat_with(|| connect()).take(count).buffer_unordered(CONNECTED_AT_ONCE).try_collect().await
}

pub fn median_of<T>(runs: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    median(runs.iter().map(figure).collect())
}

pub fn us(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

pub fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
