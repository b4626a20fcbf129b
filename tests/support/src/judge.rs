//! Computes medians and checks results against targets.

/// Returns the median. For an even number of values, this is the larger of the two middle ones.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints whether a target is met, and returns `holds`.
pub fn judge(target: &str, found: f64, unit: &str, holds: bool) -> bool {
    println!("{} {target}: {found:.2}{unit}", if holds { "held  " } else { "MISSED" });
    holds
}
