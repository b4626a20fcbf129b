//! The results of a comparison, as a Markdown table.

use zraft::load::Measurement;

use crate::comparison::{Scenario, Target};

/// Rows of medians: requests per second with their p99 latency, and the first system's ratio to each of the others.
pub struct Table {
    systems: Vec<&'static str>,
    rows: Vec<Row>,
}

/// The results of one scenario.
pub struct Row {
    pub scenario: Scenario,
    /// Requests per second, for each system.
    pub throughputs: Vec<f64>,
    markdown: String,
}

impl Table {
    pub fn new(systems: Vec<&'static str>) -> Self {
        Self { systems, rows: Vec::new() }
    }

    pub fn systems(&self) -> &[&'static str] {
        &self.systems
    }

    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    pub fn head(&self) -> String {
        let first = self.systems.first().copied().unwrap_or_default();
        format!(
            "| per second (p99 in ms) | {first} | compared with | ratio (target) | connections | MiB of all nodes |\n|---|---|---|---|---|---|"
        )
    }

    /// Adds a scenario's row, computed from several measurements of each system, and returns it.
    pub fn add(
        &mut self,
        scenario: &Scenario,
        (connections, memory_bytes): (&[usize], &[u64]),
        measured: &[Vec<Measurement>],
    ) -> String {
        let medians: Vec<Medians> = measured.iter().map(|runs| Medians::of(runs)).collect();
        let Some((first, others)) = medians.split_first() else { return String::new() };
        let others: Vec<_> = self.systems.iter().skip(1).zip(others).collect();
        let figures: Vec<_> = others.iter().map(|(name, other)| format!("{name} {}", other.figures())).collect();
        let ratios: Vec<_> = others
            .iter()
            .map(|(name, other)| ratio(first, other, scenario.targets.iter().find(|target| target.to == **name)))
            .collect();
        let connections: Vec<_> = connections.iter().map(ToString::to_string).collect();
        let memory: Vec<_> = memory_bytes.iter().map(|bytes| (bytes >> 20).to_string()).collect();
        let lists = [figures, ratios, connections, memory].map(|list| list.join(", "));
        let row = format!("| {} | {} | {} |", scenario.name(), first.figures(), lists.join(" | "));
        let throughputs = medians.iter().map(|medians| medians.throughput).collect();
        self.rows.push(Row { scenario: scenario.clone(), throughputs, markdown: row.clone() });
        row
    }

    pub fn markdown(&self) -> String {
        let rows: Vec<_> = self.rows.iter().map(|row| row.markdown.as_str()).collect();
        format!("{}\n{}\n", self.head(), rows.join("\n"))
    }
}

/// Formats the ratio of two throughputs, in bold if it misses the target.
fn ratio(first: &Medians, other: &Medians, target: Option<&Target>) -> String {
    let ratio = first.throughput / other.throughput;
    let Some(Target { least, at_lower_p99, .. }) = target else { return short(ratio) };
    let holds = ratio >= *least && (!at_lower_p99 || first.p99_ms < other.p99_ms);
    let found = if holds { short(ratio) } else { format!("**{}**", short(ratio)) };
    format!("{found} (≥ {least}{})", if *at_lower_p99 { " at a lower p99" } else { "" })
}

struct Medians {
    throughput: f64,
    p99_ms: f64,
    failed: u64,
}

impl Medians {
    fn of(runs: &[Measurement]) -> Self {
        Self {
            throughput: median(runs.iter().map(Measurement::throughput).collect()),
            p99_ms: median(runs.iter().map(|run| run.all().percentile(99.0).as_secs_f64() * 1e3).collect()),
            failed: runs.iter().map(Measurement::failed).sum(),
        }
    }

    fn figures(&self) -> String {
        let failed = if self.failed > 0 { format!(", {} failed", self.failed) } else { String::new() };
        format!("{} ({}{failed})", with_commas(self.throughput), short(self.p99_ms))
    }
}

/// Formats a figure with at least two digits and at most one decimal place.
pub fn short(figure: f64) -> String {
    if figure < 10.0 { format!("{figure:.1}") } else { format!("{figure:.0}") }
}

pub fn with_commas(figure: f64) -> String {
    let digits = format!("{figure:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns the median, or 0 if there are no figures.
pub fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or_default()
}
