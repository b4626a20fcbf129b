//! Sends writes with a timeout of one second faster than a cluster can apply them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use zraft::client::{LightSession, Session, SessionError, SessionOptions};
use zraft_test_support::components::write_spin;
use zraft_test_support::judge::{judge, median};

use crate::harness::{Nodes, runtime};
use crate::load::{patient, start_with_defaults};

const NODES: usize = 3;
const COSTS_MS: [f64; 2] = [1.0, 100.0];
/// The loads, as multiples of the capacity.
const LOADS: [f64; 3] = [2.0, 5.0, 10.0];
const LOAD_TIME: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(1);
const RECOVERY_TIME: Duration = Duration::from_secs(2);
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The writes per second of the client with a light load.
const LIGHT_RATE: f64 = 2.0;
/// The capacity is the rate of a burst with long timeouts that has this much work.
const BURST_MS: f64 = 5_000.0;
const CALIBRATION_WRITES: u32 = 15;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_with_defaults(&mut nodes, number));
    nodes.create("spin", &write_spin(dir), &[]);
    let term = || nodes.until_equal("spin")[0]["term"].as_f64().unwrap();
    let first_term = term();

    let holds = runtime().block_on(async {
        let (session, _notices) = Session::connect(nodes.client(), nodes.peers("spin"), SESSION_TIMEOUT).await.unwrap();
        let rounds = 50e6;
        let writer = Writer::new(&nodes, rounds, patient()).await;
        writer.warm_up(1).await;
        // In the quickest write, the leader did not share its CPU with a follower.
        let rounds_per_ms = rounds / writer.latencies_ms(CALIBRATION_WRITES).await.into_iter().fold(f64::MAX, f64::min);

        let mut holds = true;
        for cost_ms in COSTS_MS {
            holds &= measure_cost(&nodes, cost_ms, cost_ms * rounds_per_ms).await;
        }
        let has_expired = session.write(vec![0; 4]).await.is_err();
        judge("sessions that expired", f64::from(has_expired), "", !has_expired) && holds
    });
    let elections = term() - first_term;
    judge("elections", elections, "", elections == 0.0) && holds
}

async fn measure_cost(nodes: &Nodes, cost_ms: f64, rounds: f64) -> bool {
    let hasty = SessionOptions { request_timeout: TIMEOUT, ..SessionOptions::default() };
    let heavy = Writer::new(nodes, rounds, hasty).await;
    let light = Writer::new(nodes, rounds, hasty).await;
    let unhurried = Writer::new(nodes, rounds, patient()).await;
    let burst_count = (BURST_MS / cost_ms) as u32;
    unhurried.warm_up(burst_count).await;
    let normal_ms = median(unhurried.latencies_ms(CALIBRATION_WRITES).await);

    let began = Instant::now();
    let burst = unhurried.send(burst_count, Duration::ZERO).await;
    let capacity = burst.answered / began.elapsed().as_secs_f64();
    println!("commands of {cost_ms} ms: {normal_ms:.1} ms alone, and a capacity of {capacity:.1} a second");
    let mut holds = judge("answers to a burst with long timeouts: all", burst.percent(), "%", burst.percent() == 100.0);

    for load in LOADS {
        let began = Instant::now();
        let (of_heavy, of_light) = tokio::join!(heavy.at_rate(load * capacity), light.at_rate(LIGHT_RATE));
        let percent = 100.0 * (of_heavy.answered + of_light.answered) / (capacity * began.elapsed().as_secs_f64());
        sleep_until(began + LOAD_TIME + RECOVERY_TIME).await;
        let slowdown = median(unhurried.latencies_ms(3).await) / normal_ms;

        println!("{load} times the capacity: {of_heavy:?}");
        holds &= judge("answers in time: at least 70% of the capacity", percent, "%", percent >= 70.0);
        holds &= judge("answers to a light load: at least 95%", of_light.percent(), "%", of_light.percent() >= 95.0);
        holds &= judge("latency 2 s later / before: at most 2", slowdown, "", slowdown <= 2.0);
        sleep(RECOVERY_TIME).await;
    }
    holds
}

/// A client with its own connection, and the command that it sends.
#[derive(Clone)]
struct Writer {
    session: Arc<LightSession>,
    command: Bytes,
}

#[derive(Debug, Default)]
struct Outcomes {
    answered: f64,
    not_applied: f64,
    unknown: f64,
}

impl Outcomes {
    fn percent(&self) -> f64 {
        100.0 * self.answered / (self.answered + self.not_applied + self.unknown)
    }
}

impl Writer {
    async fn new(nodes: &Nodes, rounds: f64, options: SessionOptions) -> Self {
        let session = LightSession::with_options(nodes.client(), nodes.peers("spin"), options);
        session.write(vec![0; 4]).await.unwrap();
        Self { session: Arc::new(session), command: (rounds as u32).to_le_bytes().to_vec().into() }
    }

    async fn write(self) -> Result<(), SessionError> {
        self.session.write(self.command).await.map(drop)
    }

    /// Nodes audit a backend after a new kind of command, which would make the first ones look slower.
    async fn warm_up(&self, count: u32) {
        self.send(count, Duration::ZERO).await;
        sleep(RECOVERY_TIME).await;
    }

    /// Times writes at a fixed pace, so that a backlog would delay all of them.
    async fn latencies_ms(&self, count: u32) -> Vec<f64> {
        let timed = |writer: Self, number: u32| async move {
            sleep(number * Duration::from_millis(400)).await;
            let began = Instant::now();
            writer.write().await.unwrap();
            1e3 * began.elapsed().as_secs_f64()
        };
        (0..count).map(|number| timed(self.clone(), number)).collect::<JoinSet<_>>().join_all().await
    }

    async fn at_rate(&self, per_second: f64) -> Outcomes {
        self.send((per_second * LOAD_TIME.as_secs_f64()) as u32, LOAD_TIME).await
    }

    /// Spreads writes evenly over `duration`, without waiting for their answers.
    async fn send(&self, count: u32, duration: Duration) -> Outcomes {
        let began = Instant::now();
        let mut writes = JoinSet::new();
        for number in 0..count {
            sleep_until(began + duration * number / count).await;
            writes.spawn(self.clone().write());
        }

        let mut outcomes = Outcomes::default();
        for result in writes.join_all().await {
            match result {
                Ok(()) => outcomes.answered += 1.0,
                Err(SessionError::Unknown(_)) => outcomes.unknown += 1.0,
                Err(_) => outcomes.not_applied += 1.0,
            }
        }
        outcomes
    }
}
