//! Compares two loads whose difference is smaller than the changes in a machine's speed. They are measured in many
//! pairs of periods, and each result is the median of the pairs' ratios.

use zraft::load::Plan;

use crate::Arguments;
use crate::period::{Period, median_of};
use crate::table::{short, with_commas};

const PAIRS: usize = 10;
const QUICK_PAIRS: usize = 2;

/// The ratios of the second load to the first.
pub struct Ratios {
    pub per_second: f64,
    pub nodes_time: f64,
}

/// Measures and prints the ratios. `measure` runs the load with the number 0 or 1.
pub fn compare(arguments: &Arguments, name: &str, plan: &Plan, measure: impl Fn(usize, &Plan) -> Period) -> Ratios {
    // The warm-up.
    measure(0, plan);
    measure(1, plan);

    // Each load comes first in every other pair, since it can leave work that slows the next one.
    let mut pairs = Vec::new();
    for number in 0..if arguments.quick { QUICK_PAIRS } else { PAIRS } {
        let first = number % 2;
        let mut pair = [measure(first, plan), measure(1 - first, plan)];
        pair.rotate_left(first);
        pairs.push(pair);
    }
    assert!(pairs.iter().flatten().all(|period| period.failed == 0), "requests have failed");

    println!("{name}");
    let per_second = print_ratio("per second", &pairs, with_commas, |period| period.per_second);
    let nodes_time = print_ratio("nodes' µs", &pairs, short, |period| period.cost.nodes_us);
    print_ratio("p99 in ms", &pairs, short, |period| period.p99_ms);
    Ratios { per_second, nodes_time }
}

/// Returns the median ratio. That can hide what only some periods have, such as a snapshot, so this prints the ratio of
/// the means too.
fn print_ratio(name: &str, pairs: &[[Period; 2]], format: fn(f64) -> String, figure: fn(&Period) -> f64) -> f64 {
    let mut ratios: Vec<_> = pairs.iter().map(|[first, second]| figure(second) / figure(first)).collect();
    ratios.sort_by(f64::total_cmp);
    let last = ratios.len() - 1;
    let median = ratios[last / 2].midpoint(ratios[last.div_ceil(2)]);

    let [first, second] = [0, 1].map(|which| format(median_of(pairs, |pair| figure(&pair[which]))));
    let sum = |which: usize| pairs.iter().map(|pair| figure(&pair[which])).sum::<f64>();
    println!(
        "  {name}: from {first} to {second}, times {median:.3} (pairs {:.2} to {:.2}, means {:.3})",
        ratios[0],
        ratios[last],
        sum(1) / sum(0),
    );
    median
}
