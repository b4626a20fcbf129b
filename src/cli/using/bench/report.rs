//! Prints measurements: a table for people, JSON for programs.

use std::fmt;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::common::output::Output;
use crate::tools::load::{Latencies, Measurement, Phase, Plan};

/// The header of the table of steps.
pub(super) const HEADER: &str =
    "clients      asked   answered    failed       p50       p90       p99     p99.9       max
               a second   a second                    ms        ms        ms        ms        ms";

/// The percentiles that are printed.
pub(super) const PERCENTILES: [(f64, &str); 4] = [(50.0, "p50"), (90.0, "p90"), (99.0, "p99"), (99.9, "p99.9")];

/// The measurement of one load.
pub(super) struct LoadStep {
    pub(super) plan: Plan,
    pub(super) measured: Measurement,
}

pub(super) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

impl fmt::Display for LoadStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, measured } = self;
        let rate = plan.rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}"));
        let (all, failed) = (measured.all(), measured.failed());
        write!(f, "{:>7} {rate:>10} {:>10.0} {failed:>9}", plan.clients, measured.throughput())?;
        PERCENTILES.iter().try_for_each(|(percent, _)| write!(f, " {:>9.3}", ms(all.percentile(*percent))))?;
        write!(f, " {:>9.3}", ms(all.max()))?;
        measured.failures.iter().try_for_each(|(reason, count)| write!(f, "\n  {count} failed: {reason}"))
    }
}

impl LoadStep {
    pub(super) fn as_json(&self) -> Value {
        let Self { plan, measured } = self;
        json!({
            "clients": plan.clients,
            "rate": plan.rate,
            "reads_percent": plan.reads_percent,
            "value_bytes": plan.value_bytes,
            "seconds": measured.elapsed.as_secs_f64(),
            "throughput": measured.throughput(),
            "failed": measured.failed(),
            "failures": measured.failures,
            "all_ms": latencies_as_json(&measured.all()),
            "writes_ms": latencies_as_json(&measured.writes),
            "reads_ms": latencies_as_json(&measured.reads),
        })
    }
}

fn latencies_as_json(latencies: &Latencies) -> Value {
    let mut json = json!({
        "count": latencies.count(),
        "mean": ms(latencies.mean()),
        "max": ms(latencies.max()),
    });
    for (percent, name) in PERCENTILES {
        json[name] = ms(latencies.percentile(percent)).into();
    }
    json
}

/// The progress line on a terminal: the results of the last second.
pub(super) struct ProgressLine {
    is_shown: bool,
}

impl ProgressLine {
    pub(super) fn new(output: Output) -> Self {
        Self { is_shown: !output.is_json() && std::io::stderr().is_terminal() }
    }

    pub(super) fn show(&mut self, phase: Phase, second: &Measurement) {
        if !self.is_shown {
            return;
        }
        let all = second.all();
        let [p50, p99] = [50.0, 99.0].map(|percent| ms(all.percentile(percent)));
        let (rate, failed) = (second.throughput(), second.failed());
        let name = phase.name();
        // The terminal might be gone, so errors are ignored.
        let _ = write!(
            std::io::stderr(),
            "\r\x1b[K{name}: {rate:.0} per second, p50 {p50:.3} ms, p99 {p99:.3} ms, {failed} failed"
        );
    }

    pub(super) fn clear(self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
