//! The results of a comparison, as a Markdown table.

use crate::comparison::Scenario;
use crate::period::Period;
use crate::{etcd, ra, zookeeper};

pub const HEAD: &str = "| load | system | connections | per second | p50 in ms | p99 in ms | nodes' µs | clients' µs \
                        | datagrams | nodes' MiB | times |\n|---|---|--:|--:|--:|--:|--:|--:|--:|--:|---|";

/// The multiple of another system's throughput that zraft should reach.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the other system.
    pub to: &'static str,
    pub must: Option<f64>,
    pub goal: f64,
}

/// The results of one scenario.
pub struct Row {
    pub scenario: Scenario,
    pub figures: Vec<Figures>,
}

/// The results of one system in a scenario.
pub struct Figures {
    pub system: &'static str,
    pub connections: usize,
    pub medians: Period,
    /// Of all nodes, afterwards.
    pub memory_bytes: u64,
}

impl Row {
    /// Prints a line for each system.
    pub fn print(&self) {
        let (first, others) = self.figures.split_first().expect("zraft is never left out");
        println!("| {} | {} |", self.scenario.name(), self.cells(first, self.scenario.targets));
        for other in others {
            println!("| | {} |", self.cells(other, &[]));
        }
    }

    fn cells(&self, figures: &Figures, targets: &[Target]) -> String {
        let Period { per_second, p50_ms, p99_ms, cost, failed } = figures.medians;
        let failed = if failed > 0 { format!(", {failed} failed") } else { String::new() };
        let cells = [
            figures.system.to_owned(),
            figures.connections.to_string(),
            with_commas(per_second) + &failed,
            short(p50_ms),
            short(p99_ms),
            short(cost.nodes_us),
            short(cost.clients_us),
            if figures.is_zraft() { format!("{:.2}", cost.datagrams) } else { String::new() },
            (figures.memory_bytes >> 20).to_string(),
            if figures.is_zraft() { self.ratios(per_second, targets) } else { String::new() },
        ];
        cells.join(" | ")
    }

    fn ratios(&self, per_second: f64, targets: &[Target]) -> String {
        let mut ratios = Vec::new();
        for other in self.figures.iter().filter(|other| !other.is_zraft()) {
            let ratio = per_second / other.medians.per_second;
            let shown = match targets.iter().find(|target| target.to == other.system) {
                Some(&Target { must: Some(must), goal, .. }) => {
                    against_target(ratio, ratio > must, &format!("must > {must}, goal {goal}"))
                }
                Some(Target { goal, .. }) => format!("{ratio:.2} (goal {goal})"),
                None => format!("{ratio:.2}"),
            };
            ratios.push(format!("{} {shown}", other.system));
        }
        ratios.join(", ")
    }
}

impl Figures {
    fn is_zraft(&self) -> bool {
        ![ra::NAME, etcd::NAME, zookeeper::NAME].contains(&self.system)
    }
}

/// Formats a ratio with its target, in bold if it misses what it must reach.
pub fn against_target(ratio: f64, holds: bool, target: &str) -> String {
    if holds { format!("{ratio:.2} ({target})") } else { format!("**{ratio:.2}** ({target})") }
}

/// Formats a figure with two or three significant digits, or as a whole number.
pub fn short(figure: f64) -> String {
    match figure {
        ..0.1 => format!("{figure:.3}"),
        ..1.0 => format!("{figure:.2}"),
        ..100.0 => format!("{figure:.1}"),
        _ => format!("{figure:.0}"),
    }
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
