//! Compares a service with the same one on an earlier binary: beside a client that keeps running out of fuel, and in
//! the cost of its calls and timers.

mod cluster;

use std::path::Path;
use std::time::Duration;

use zraft::settings::Budgets;
use zraft_test_support::judge::{judge, median};

use crate::load::own_binary;
use cluster::{Costs, Services};

/// With a quarter of these rounds, the results vary by more than the targets allow.
const SHARE_ROUNDS: usize = 15;
const COST_ROUNDS: usize = 40;

/// The lowest `apply_fuel`, with which a verdict costs far more than its call.
const SMALL_FUEL: u64 = 100_000;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, earlier: &str) -> bool {
    let binary = own_binary();
    let pair = Pair {
        earlier: Services::start(&dir.join("earlier"), earlier),
        new: Services::start(&dir.join("nodes"), &binary),
    };
    let mut holds = measure_costs(&pair);

    let first_term = pair.new.spinner_term();
    holds &= measure_share(&pair, Budgets::default().apply_fuel, 1, Duration::from_secs(3));
    holds &= measure_share(&pair, SMALL_FUEL, 1, Duration::from_secs(1));
    holds &= measure_share(&pair, SMALL_FUEL, 16, Duration::from_secs(1));
    let elections = pair.new.spinner_term() - first_term;
    judge("elections meanwhile: none", elections as f64, "", elections == 0) && holds
}

struct Pair<T> {
    earlier: T,
    new: T,
}

impl Pair<Services> {
    /// Measures both binaries in each round, in alternating order.
    fn rounds<T>(&self, count: usize, measure: impl Fn(&Services) -> T) -> Vec<Pair<T>> {
        let round = |number: usize| {
            if number.is_multiple_of(2) {
                Pair { earlier: measure(&self.earlier), new: measure(&self.new) }
            } else {
                Pair { new: measure(&self.new), earlier: measure(&self.earlier) }
            }
        };
        (0..count).map(round).collect()
    }
}

fn measure_costs(pair: &Pair<Services>) -> bool {
    // The first round warms up the nodes.
    let rounds = pair.rounds(1 + COST_ROUNDS, Services::costs);
    let ratio = |what: &str, figure: fn(&Costs) -> f64| compare(what, &rounds[1..], figure);

    let call = ratio("nodes' µs for a call", |costs| costs.call_cpu_us);
    let mut holds = judge("new / earlier: at most 1.05", call, "", call <= 1.05);
    let timer = ratio("nodes' µs for a timer", |costs| costs.timer_cpu_us);
    holds &= judge("new / earlier: at most 1.05", timer, "", timer <= 1.05);
    let rate = ratio("timers a second", |costs| costs.timers_per_second);
    judge("new / earlier: at least 0.95", rate, "", rate >= 0.95) && holds
}

fn measure_share(pair: &Pair<Services>, apply_fuel: u64, spinners: usize, time: Duration) -> bool {
    let rounds = pair.rounds(SHARE_ROUNDS, |services| services.share(apply_fuel, spinners, time));
    let what = format!("percent of its rate that a client keeps beside {spinners} endless calls of {apply_fuel} units");
    let ratio = compare(&what, &rounds, |share| 100.0 * share);
    // Releases since 0.5.0 treat such calls alike, so the ratio is near 1, and can fall on either side.
    judge("new / earlier: at least 0.95", ratio, "", ratio >= 0.95)
}

/// Prints the median of a figure for each binary, and returns the median of the rounds' ratios.
fn compare<T>(what: &str, rounds: &[Pair<T>], figure: fn(&T) -> f64) -> f64 {
    let earlier = median(rounds.iter().map(|round| figure(&round.earlier)).collect());
    let new = median(rounds.iter().map(|round| figure(&round.new)).collect());
    println!("{what}: {earlier:.2} earlier, {new:.2} new");
    median(rounds.iter().map(|round| figure(&round.new) / figure(&round.earlier)).collect())
}
