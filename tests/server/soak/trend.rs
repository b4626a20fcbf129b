//! Tells a leak from the sawtooth of logs and snapshots.

/// How much a series has grown within its second half: from the third quarter to the fourth.
///
/// A leak lifts both the minimum and the median. A sawtooth can only shift the median, a dip only the minimum, and a
/// spike neither.
pub fn late_growth(series: &[u64]) -> u64 {
    let quarter = series.len() / 4;
    let (third, fourth) = series[series.len() - 2 * quarter..].split_at(quarter);
    let [third, fourth] = [third, fourth].map(|samples| {
        let mut sorted = samples.to_vec();
        sorted.sort_unstable();
        sorted
    });

    let rise = |rank: usize| fourth[rank].saturating_sub(third[rank]);
    rise(0).min(rise(quarter / 2))
}

fn growth_of(sample: impl Fn(u64) -> u64) -> u64 {
    late_growth(&Vec::from_iter((0..200).map(sample)))
}

#[test]
fn sawteeth_a_warm_up_and_outliers_are_level() {
    for period in 2..=50 {
        assert_eq!(growth_of(|at| 1_000 + 100 * (at % period)), 0, "{period}");
    }
    assert_eq!(growth_of(|at| at.min(100)), 0);
    assert_eq!(growth_of(|at| if at == 120 { 0 } else { 1_000 }), 0);
    assert_eq!(growth_of(|at| if at >= 190 { 9_000 } else { 1_000 }), 0);
}

#[test]
fn a_leak_shows_even_below_a_sawtooth() {
    assert_eq!(growth_of(|at| at), 50);
    assert_eq!(growth_of(|at| at / 10), 5);
    assert_eq!(growth_of(|at| at + 100 * (at % 10)), 50);
    for period in 2..=25 {
        assert!(growth_of(|at| 10 * at + 10 * (at % period)) >= 250, "{period}");
    }
}
