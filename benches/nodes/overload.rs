//! Makes calls with a timeout of one second faster than a cluster can run them.

mod caller;

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use zraft::client::{Session, SessionOptions};
use zraft_test_support::judge::{judge, median};

use crate::harness::{Nodes, runtime};
use crate::load::{patient, start_with_defaults};
pub use caller::Call;
use caller::{Caller, Outcomes};

const NODES: usize = 3;
pub const COSTS_MS: [f64; 2] = [1.0, 100.0];
/// The loads, as multiples of the capacity.
const LOADS: [f64; 3] = [2.0, 5.0, 10.0];
const LOAD_TIME: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(1);
const RECOVERY_TIME: Duration = Duration::from_secs(2);
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The calls per second of the client with a light load.
const LIGHT_RATE: f64 = 2.0;
/// The capacity is the rate of a burst with long timeouts that has this much work.
const BURST_MS: f64 = 5_000.0;
const CALIBRATION_CALLS: u32 = 15;

// The loads run up to a minute after the capacity and the normal latency were measured. On a shared machine, the same
// burst has given from 4.9 to 8.3 calls a second. So the targets leave room for that, and still tell it from a defect.

/// In a collapse, nearly all answers come too late.
const MIN_ANSWERED_PERCENT: f64 = 60.0;
/// Without fairness, the light client would fare as the heavy one does: 50 % at the lowest load, and 10 % at the highest.
const MIN_LIGHT_PERCENT: f64 = 70.0;
/// A backlog would make calls take as long as their timeout, which is about ten times as long or more.
const MAX_SLOWDOWN: f64 = 3.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, calls: &[Call], costs_ms: &[f64]) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_with_defaults(&mut nodes, number));

    let mut holds = true;
    for &call in calls {
        call.create_cluster(&nodes, dir);
        let term = || nodes.until_equal(call.name())[0]["term"].as_f64().unwrap();
        let first_term = term();
        holds &= runtime().block_on(measure_call(&nodes, call, costs_ms));
        let elections = term() - first_term;
        holds &= judge("elections", elections, "", elections == 0.0);
    }
    holds
}

async fn measure_call(nodes: &Nodes, call: Call, costs_ms: &[f64]) -> bool {
    let peers = nodes.peers(call.name());
    let (session, _notices) = Session::connect(nodes.client(), peers, SESSION_TIMEOUT).await.unwrap();

    let rounds = 50e6;
    let caller = Caller::new(nodes, call, rounds, patient()).await;
    warm_up(&caller, 1).await;
    // In the quickest call, the leader did not share its CPU with a follower.
    let rounds_per_ms = rounds / caller.latencies_ms(CALIBRATION_CALLS).await.into_iter().fold(f64::MAX, f64::min);

    let mut holds = true;
    for &cost_ms in costs_ms {
        holds &= measure_cost(nodes, call, cost_ms, cost_ms * rounds_per_ms).await;
    }
    let has_expired = session.write(call.free_command()).await.is_err();
    judge("sessions that expired", f64::from(has_expired), "", !has_expired) && holds
}

async fn measure_cost(nodes: &Nodes, call: Call, cost_ms: f64, rounds: f64) -> bool {
    let hasty = SessionOptions { request_timeout: TIMEOUT, ..SessionOptions::default() };
    let heavy = Caller::new(nodes, call, rounds, hasty).await;
    let light = Caller::new(nodes, call, rounds, hasty).await;
    let unhurried = Caller::new(nodes, call, rounds, patient()).await;
    let burst_count = (BURST_MS / cost_ms) as u32;
    warm_up(&unhurried, burst_count).await;
    let normal_ms = median(unhurried.latencies_ms(CALIBRATION_CALLS).await);

    let began = Instant::now();
    let burst = unhurried.send(burst_count, Duration::ZERO).await;
    let capacity = burst.answered / began.elapsed().as_secs_f64();
    println!("{}, {cost_ms} ms: {normal_ms:.1} ms alone, and a capacity of {capacity:.1} a second", call.name());
    let percent = burst.percent_answered();
    let mut holds = judge("answers to a burst with long timeouts: all", percent, "%", percent == 100.0);

    for load in LOADS {
        let began = Instant::now();
        let (of_heavy, of_light) = tokio::join!(at_rate(&heavy, load * capacity), at_rate(&light, LIGHT_RATE));
        let percent = 100.0 * (of_heavy.answered + of_light.answered) / (capacity * began.elapsed().as_secs_f64());
        sleep_until(began + LOAD_TIME + RECOVERY_TIME).await;
        // Another client would not notice a backlog in this one's handle or session.
        let slowdown = median(heavy.latencies_ms(3).await) / normal_ms;

        println!("{load} times the capacity: {of_heavy:?}");
        let target = format!("answers in time: at least {MIN_ANSWERED_PERCENT}% of the capacity");
        holds &= judge(&target, percent, "%", percent >= MIN_ANSWERED_PERCENT);
        let percent = of_light.percent_answered();
        let target = format!("answers to a light load: at least {MIN_LIGHT_PERCENT}%");
        holds &= judge(&target, percent, "%", percent >= MIN_LIGHT_PERCENT);
        if call != Call::Watch {
            let percent = of_heavy.percent_not_applied();
            holds &= judge("failed writes that say \"not applied\": at least 90%", percent, "%", percent >= 90.0);
        }
        let target = format!("latency 2 s later / before: at most {MAX_SLOWDOWN}");
        holds &= judge(&target, slowdown, "", slowdown <= MAX_SLOWDOWN);

        heavy.until_served().await;
        sleep(RECOVERY_TIME).await;
    }
    holds
}

/// Nodes audit a backend after a new kind of command, which would make the first ones look slower.
async fn warm_up(caller: &Caller, count: u32) {
    caller.send(count, Duration::ZERO).await;
    sleep(RECOVERY_TIME).await;
}

async fn at_rate(caller: &Caller, per_second: f64) -> Outcomes {
    caller.send((per_second * LOAD_TIME.as_secs_f64()) as u32, LOAD_TIME).await
}
