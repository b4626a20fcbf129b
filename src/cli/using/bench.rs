//! `zraft bench`: measures the throughput and latency of a cluster.

mod cluster;
mod message;
mod plot;
mod report;
mod service_call;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output, UNOPTIMIZED, complain};
use crate::server::node::parse_size;
use crate::tools::load::{self, LoadError, Phase, Plan};
use crate::util::units::{self, UnitError};

use cluster::{BenchedCluster, Requests};
use report::LoadStep;
use service_call::ServiceCall;

/// Maximum number of clients. Each needs a timer and a pending request.
const MAX_CLIENTS: usize = 1 << 16;

#[derive(Debug, Args)]
pub(in crate::cli) struct Bench {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    #[command(flatten)]
    identity: Identity,
    /// Number of clients. Each sends one request at a time.
    #[arg(long, value_name = "NUMBER", default_value_t = 64)]
    clients: usize,
    /// Number of connections that the clients share. [default: one per 64 clients]
    #[arg(long, value_name = "NUMBER")]
    connections: Option<usize>,
    /// Number of threads of this process.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    threads: usize,
    /// Send this many requests per second, whether or not earlier ones are answered (open loop). [default: each client
    /// sends its next request when the last one is answered (closed loop)]
    #[arg(long, value_name = "PER_SECOND")]
    rate: Option<f64>,
    /// Length of the measurement in seconds.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value_t = 10.0)]
    duration: f64,
    /// Length of the warm-up before it in seconds.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value_t = 2.0)]
    warm_up: f64,
    /// Percentage of requests that are linearizable reads.
    #[arg(long, value_name = "PERCENT", default_value_t = 0)]
    reads: u8,
    /// Number of keys.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000)]
    keys: u64,
    /// Length of a value in bytes.
    #[arg(long, value_name = "BYTES", value_parser = parse_size::<usize>, default_value_t = 128)]
    value_bytes: usize,
    /// Open a session for each client, so that its writes run exactly once.
    #[arg(long)]
    sessions: bool,
    /// Send this command for each write, to a backend other than kv. `{key}` is replaced with the number of a random
    /// key, from 0, and `{unique}` with a 64-bit number that no other request has. [default: puts to the bundled kv
    /// backend]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    write: Option<String>,
    /// Send this query for each read, with the placeholders of --write. [default: gets from the bundled kv backend]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    query: Option<String>,
    /// Call this function of a service for each write. `{}` in an argument is replaced with the number of a key, from
    /// 0: `event-{}`. With --reads, the function is also called as a query, unless --service-reads names another.
    #[arg(
        long,
        value_names = ["FUNCTION", "ARGUMENT"],
        num_args = 1..,
        allow_negative_numbers = true,
        conflicts_with_all = ["write", "query"],
    )]
    service: Vec<String>,
    /// Call this function of the service for each read.
    #[arg(
        long,
        value_names = ["FUNCTION", "ARGUMENT"],
        num_args = 1..,
        allow_negative_numbers = true,
        requires = "service",
    )]
    service_reads: Vec<String>,
    /// Measure with 1, 2, 4 ... clients up to --clients, or at 10%, 20% ... of --rate, and draw latency against
    /// throughput.
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
}

/// Parses a duration. A number without a unit is seconds.
fn parse_seconds(text: &str) -> Result<f64, UnitError> {
    text.parse().or_else(|_| units::duration(text).map(|ms| Duration::from_millis(ms).as_secs_f64()))
}

impl Bench {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let steps = self.steps()?;
        let cluster = self.cluster()?;
        if cfg!(debug_assertions) {
            complain(format_args!("warning: {UNOPTIMIZED}"));
        }

        output.say(report::HEADER);
        let mut measured = Vec::with_capacity(steps.len());
        for plan in steps {
            let step = self.measure(&cluster, plan, output)?;
            output.result(&step, &step.as_json());
            measured.push(step);
        }
        if let Some(path) = &self.plot {
            plot::draw(path, &measured)
                .map_err(|error| Failure::failed(format!("cannot draw the plot to {}: {error}", path.display())))?;
            output.say(format_args!("wrote the plot to {}", path.display()));
        }
        Ok(())
    }

    fn measure(&self, cluster: &BenchedCluster, plan: Plan, output: Output) -> Result<LoadStep, Failure> {
        let mut progress = report::ProgressLine::new(output);
        let measured = load::run(cluster, &plan, |phase, second| progress.show(phase, second));
        progress.clear();
        if let Some(refusal) = cluster.refusal.get() {
            complain(format_args!("warning: requests have waited for connections: {refusal}"));
        }
        let measured = measured.map_err(|error| match error {
            LoadError::Plan(_) => Failure::usage(error.to_string()),
            LoadError::Connect(_) | LoadError::Thread(_) => Failure::failed(error.to_string()),
        })?;
        if measured.all().count() == 0 {
            let reasons: Vec<_> = measured.failures.keys().map(String::as_str).collect();
            return Err(Failure::failed(match reasons.as_slice() {
                [] => "not one request was answered during the measurement".to_owned(),
                reasons => format!("not one request was answered: {}", reasons.join("; ")),
            }));
        }
        Ok(LoadStep { plan, measured })
    }

    /// The loads to measure, one after the other.
    fn steps(&self) -> Result<Vec<Plan>, Failure> {
        if self.clients > MAX_CLIENTS {
            return Err(Failure::usage(format!("--clients is at most {MAX_CLIENTS}")));
        }
        let seconds = |name: &str, seconds: f64| {
            Duration::try_from_secs_f64(seconds)
                .map_err(|error| Failure::usage(format!("invalid --{name} {seconds}: {error}")))
        };
        let full = Plan {
            clients: self.clients,
            threads: self.threads,
            duration: seconds("duration", self.duration)?,
            warm_up: seconds("warm-up", self.warm_up)?,
            rate: self.rate,
            reads_percent: self.reads,
            keys: self.keys,
            value_bytes: self.value_bytes,
            seed: 0,
        };
        Ok(match (&self.plot, self.rate) {
            (None, _) => vec![full],
            (Some(_), Some(rate)) => {
                let at_tenths = |tenths: u32| Plan { rate: Some(rate * f64::from(tenths) / 10.0), ..full.clone() };
                (1..=10).map(at_tenths).collect()
            }
            (Some(_), None) => {
                let doubled = std::iter::successors(Some(1), |clients| Some(clients * 2));
                let fewer = doubled.take_while(|clients| *clients < self.clients);
                let with = |clients: usize| Plan { clients, threads: self.threads.min(clients), ..full.clone() };
                fewer.chain([self.clients]).map(with).collect()
            }
        })
    }

    fn cluster(&self) -> Result<BenchedCluster, Failure> {
        let requests = match (&self.write, &self.query) {
            (None, None) => match ServiceCall::new(&self.service) {
                None => Requests::Kv,
                Some(write) => {
                    let read = ServiceCall::new(&self.service_reads).unwrap_or_else(|| write.clone());
                    Requests::Service { write, read }
                }
            },
            (write, query) => {
                let missing = (self.reads < 100 && write.is_none()).then_some("--write");
                if let Some(option) = missing.or_else(|| (self.reads > 0 && query.is_none()).then_some("--query")) {
                    return Err(Failure::usage(format!("{option} is missing: a backend other than kv needs it")));
                }
                Requests::any(write.as_deref(), query.as_deref())
            }
        };
        Ok(BenchedCluster {
            credentials: self.identity.credentials()?,
            peers: self.peers.0.clone(),
            connections: self.connections.unwrap_or(self.clients.div_ceil(64)).max(1),
            threads: self.threads,
            has_sessions: self.sessions,
            requests,
            refusal: Arc::default(),
        })
    }
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Self::WarmUp => "warming up",
            Self::Measurement => "measuring",
        }
    }
}
