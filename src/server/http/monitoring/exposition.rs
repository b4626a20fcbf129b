//! The Prometheus text exposition format, version 0.0.4.
//!
//! The existing crates do not fit: `prometheus-client` only writes OpenMetrics, which `promtool check metrics` cannot
//! read, and `prometheus` allocates several objects for each of the many samples.

use std::fmt::Write as _;

use crate::util::histogram::{BOUNDS_US, HistogramCounts};

/// The content type of the text.
pub(in crate::server::http) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// An `f64` represents every integer up to this value exactly.
const MAX_EXACT_INTEGER: f64 = (1_u64 << 53) as f64;

/// A metric, with all its samples.
#[derive(Clone, Copy, Debug)]
pub(in crate::server::http) struct Family {
    pub(in crate::server::http) name: &'static str,
    pub(in crate::server::http) kind: Kind,
    /// A single line. `docs/reference/metrics.md` repeats it.
    pub(in crate::server::http) help: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server::http) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

pub(super) const fn counter(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Counter, help }
}

pub(super) const fn gauge(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Gauge, help }
}

pub(super) const fn histogram(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Histogram, help }
}

/// A label and its value.
pub(in crate::server::http) type Label<'a> = (&'static str, &'a str);

/// A buffer of metrics in the text format.
pub(in crate::server::http) struct Exposition(String);

impl Exposition {
    pub(in crate::server::http) fn with_capacity(bytes: usize) -> Self {
        Self(String::with_capacity(bytes))
    }

    pub(in crate::server::http) fn finish(self) -> String {
        self.0
    }

    /// Begins a metric. Its samples must follow.
    pub(in crate::server::http) fn begin(&mut self, Family { name, kind, help }: &Family) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.write(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    /// Writes a metric with a single unlabelled sample.
    pub(in crate::server::http) fn single(&mut self, family: &Family, value: f64) {
        self.begin(family);
        self.sample(family.name, &[], value);
    }

    pub(in crate::server::http) fn sample(&mut self, name: &str, labels: &[Label<'_>], value: f64) {
        self.series(name, "", labels);
        // Most values are integers, which are faster to format.
        if value.fract() == 0.0 && value.abs() < MAX_EXACT_INTEGER {
            self.write(format_args!(" {}\n", value as i64));
        } else {
            self.write(format_args!(" {value}\n"));
        }
    }

    /// Writes the samples of a histogram, in seconds.
    pub(in crate::server::http) fn histogram(
        &mut self,
        name: &str,
        label: Option<Label<'_>>,
        counts: &HistogramCounts,
    ) {
        self.buckets(name, label.as_slice(), (&BOUNDS_US, &counts.buckets), counts.sum_us as f64 / 1e6);
    }

    /// Writes the samples of a histogram that has one more bucket than bounds, which are in microseconds.
    pub(in crate::server::http) fn buckets(
        &mut self,
        name: &str,
        labels: &[Label<'_>],
        (bounds_us, buckets): (&[u64], &[u64]),
        sum_seconds: f64,
    ) {
        let mut below = 0;
        for (at, in_bucket) in buckets.iter().enumerate() {
            below += in_bucket;
            let bound = bounds_us.get(at).map_or_else(|| "+Inf".to_owned(), |us| (*us as f64 / 1e6).to_string());
            self.series(name, "_bucket", &[labels, &[("le", bound.as_str())]].concat());
            self.write(format_args!(" {below}\n"));
        }
        self.series(name, "_sum", labels);
        self.write(format_args!(" {sum_seconds}\n"));
        self.series(name, "_count", labels);
        self.write(format_args!(" {below}\n"));
    }

    fn series(&mut self, name: &str, suffix: &str, labels: &[Label<'_>]) {
        self.0.push_str(name);
        self.0.push_str(suffix);
        for (number, (label, value)) in labels.iter().enumerate() {
            self.0.push(if number == 0 { '{' } else { ',' });
            self.0.push_str(label);
            self.0.push_str("=\"");
            if value.contains(['\\', '"', '\n']) {
                self.0.push_str(&value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
            } else {
                self.0.push_str(value);
            }
            self.0.push('"');
        }
        if !labels.is_empty() {
            self.0.push('}');
        }
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("a text in memory takes more text");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::util::histogram::Histogram;

    #[test]
    fn values_and_labels_are_formatted_and_escaped() {
        let mut text = Exposition::with_capacity(0);
        text.single(&Family { name: "a_total", kind: Kind::Counter, help: "What it is." }, 3.0);
        text.sample("b", &[("x", "a\"b\\c\nd"), ("y", "ä")], 0.5);
        let expected =
            "# HELP a_total What it is.\n# TYPE a_total counter\na_total 3\nb{x=\"a\\\"b\\\\c\\nd\",y=\"ä\"} 0.5\n";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn the_buckets_of_a_histogram_are_cumulative() {
        let histogram = Histogram::default();
        for latency_us in [50, 200, 300, 20_000_000] {
            histogram.observe(Duration::from_micros(latency_us));
        }
        let mut text = Exposition::with_capacity(0);
        text.histogram("t_seconds", Some(("k", "v")), &histogram.counts());
        let text = text.finish();
        for line in [
            "t_seconds_bucket{k=\"v\",le=\"0.0001\"} 1",
            "t_seconds_bucket{k=\"v\",le=\"0.0005\"} 3",
            "t_seconds_bucket{k=\"v\",le=\"10\"} 3",
            "t_seconds_bucket{k=\"v\",le=\"+Inf\"} 4",
            "t_seconds_sum{k=\"v\"} 20.00055",
            "t_seconds_count{k=\"v\"} 4",
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
    }
}
