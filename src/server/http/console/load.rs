//! The combined load of all nodes.

use serde::Serialize;

use crate::server::telemetry::recent::LoadSample;

/// Maximum time difference at which samples from different nodes are combined.
const MAX_DISTANCE_MS: u64 = 10_000;

/// The load over time, oldest first. All lists have the same length. Rates are summed; latencies are those of the
/// slowest node.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Load {
    at_ms: Vec<u64>,
    writes: Vec<f64>,
    queries: Vec<f64>,
    write_p50_ms: Vec<Option<f64>>,
    write_p99_ms: Vec<Option<f64>>,
    query_p50_ms: Vec<Option<f64>>,
    query_p99_ms: Vec<Option<f64>>,
}

impl Load {
    /// Combines the samples of all nodes, at the first node's sample times.
    pub(super) fn of_all(nodes: &[&[LoadSample]]) -> Self {
        let Some((own, _)) = nodes.split_first() else { return Self::default() };
        let mut load = Self::default();
        for LoadSample { at_ms, .. } in *own {
            let samples: Vec<_> = nodes.iter().filter_map(|samples| nearest(samples, *at_ms)).collect();
            let sum = |rate: fn(&LoadSample) -> f64| rounded(samples.iter().map(|sample| rate(sample)).sum());
            let slowest = |latency: fn(&LoadSample) -> Option<f64>| {
                samples.iter().filter_map(|sample| latency(sample)).max_by(f64::total_cmp).map(rounded)
            };
            load.at_ms.push(*at_ms);
            load.writes.push(sum(|sample| sample.writes_per_second));
            load.queries.push(sum(|sample| sample.queries_per_second));
            load.write_p50_ms.push(slowest(|sample| sample.write_p50_ms));
            load.write_p99_ms.push(slowest(|sample| sample.write_p99_ms));
            load.query_p50_ms.push(slowest(|sample| sample.query_p50_ms));
            load.query_p99_ms.push(slowest(|sample| sample.query_p99_ms));
        }
        load
    }
}

/// Returns the sample nearest to this time. `samples` must be sorted.
fn nearest(samples: &[LoadSample], at_ms: u64) -> Option<&LoadSample> {
    let distance = |sample: &&LoadSample| sample.at_ms.abs_diff(at_ms);
    let after = samples.partition_point(|sample| sample.at_ms < at_ms);
    let neighbours = [after.checked_sub(1), Some(after)].into_iter().flatten().filter_map(|at| samples.get(at));
    neighbours.min_by_key(distance).filter(|sample| distance(sample) <= MAX_DISTANCE_MS)
}

/// Rounds to three decimals, to keep the response short.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_ms: u64, writes_per_second: f64, write_p99_ms: Option<f64>) -> LoadSample {
        LoadSample {
            at_ms,
            writes_per_second,
            queries_per_second: 0.0,
            write_p50_ms: None,
            write_p99_ms,
            query_p50_ms: None,
            query_p99_ms: None,
            fsync_p99_ms: None,
        }
    }

    #[test]
    fn rates_are_added_up_and_the_slowest_node_counts() {
        let own = [sample(100_000, 1.0, None), sample(105_000, 2.0, Some(3.0))];
        let other = [sample(98_000, 10.0, Some(7.0)), sample(103_000, 20.0, Some(1.0))];
        let load = Load::of_all(&[&own, &other]);
        assert_eq!((load.at_ms, load.writes), (vec![100_000, 105_000], vec![11.0, 22.0]));
        assert_eq!(load.write_p99_ms, [Some(7.0), Some(3.0)]);
        assert_eq!(load.query_p99_ms, [None, None]);
    }

    #[test]
    fn a_node_only_counts_at_times_for_which_it_has_samples() {
        let own = [sample(100_000, 1.0, None), sample(200_000, 1.0, None)];
        let since_stopped = [sample(100_000, 5.0, None)];
        assert_eq!(Load::of_all(&[&own, &since_stopped, &[]]).writes, [6.0, 1.0]);
        assert_eq!(Load::of_all(&[]), Load::default());
    }
}
