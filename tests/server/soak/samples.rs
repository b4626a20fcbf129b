//! Measures what nodes hold, and judges whether it stays level.

use std::fs;
use std::path::Path;

use zraft_test_support::usage::Process;

use super::trend::late_growth;
use crate::harness::{Nodes, until_some};
use crate::http::get;

/// Each measure, with how much it may grow in a quarter of the run. An hour has 50 rounds in a quarter, so it is
/// too much if one round in five leaves a file, a descriptor, a thread or a series behind.
const MEASURES: [(&str, u64); 8] = [
    // A node that becomes the leader needs a few MiB more.
    ("memory KiB", 10 << 10),
    ("files", 8),
    ("disk KiB", 6 << 10),
    ("descriptors", 5),
    ("threads", 5),
    ("mappings", 30),
    ("virtual GiB", 20),
    ("series", 5),
];

/// A value for each of the [`MEASURES`].
type Sample = [u64; MEASURES.len()];

/// The samples of one node.
#[derive(Default)]
pub struct Samples(Vec<Sample>);

impl Samples {
    /// Measures a node, and prints a row of the table.
    pub fn take(&mut self, nodes: &Nodes, node: usize) {
        let process = nodes.process_id(node);
        let entries = |name: &str| fs::read_dir(format!("/proc/{process}/{name}")).unwrap().count() as u64;
        let mappings = fs::read_to_string(format!("/proc/{process}/smaps")).unwrap();
        let sizes = file_sizes(&nodes.data(node));
        let scrape = || Some(get(nodes.address(node).as_str(), "/metrics")).filter(|answer| answer.status == 200);
        let metrics = until_some("the node reports its metrics", scrape);

        let sample = [
            Process(process).memory() >> 10,
            sizes.len() as u64,
            sizes.iter().sum::<u64>() >> 10,
            entries("fd"),
            entries("task"),
            // Each of the first hundred services splits empty mappings off the pool. The virtual size has those.
            kibibytes(&mappings, "Rss:").filter(|size| *size > 0).count() as u64,
            kibibytes(&mappings, "Size:").sum::<u64>() >> 20,
            metrics.body.lines().filter(|line| !line.starts_with('#')).count() as u64,
        ];
        print_row(&format!("round {}, node {node}", self.0.len()), sample);
        self.0.push(sample);
    }

    /// Prints the late growth of each measure, and describes those that are not level.
    pub fn leaks(&self, node: usize) -> Vec<String> {
        let growth: Sample = std::array::from_fn(|at| late_growth(&Vec::from_iter(self.0.iter().map(|it| it[at]))));
        print_row(&format!("growth, node {node}"), growth);

        let leaks = MEASURES.into_iter().zip(growth).filter(|((_, allowed), growth)| growth > allowed);
        leaks
            .map(|((name, allowed), growth)| format!("node {node}: {name} grew by {growth}, above {allowed}"))
            .collect()
    }
}

pub fn print_header() {
    print_row("", MEASURES.map(|(name, _)| name));
}

fn print_row(label: &str, cells: [impl std::fmt::Display; MEASURES.len()]) {
    println!("{label:18}{}", cells.map(|cell| format!("{cell:>13}")).concat());
}

/// A field of each mapping in `/proc/PID/smaps`.
fn kibibytes(mappings: &str, field: &str) -> impl Iterator<Item = u64> {
    mappings.lines().filter_map(move |line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

/// The size of each file below a directory. An empty directory counts as an empty file, since it can leak too.
fn file_sizes(dir: &Path) -> Vec<u64> {
    let mut sizes = Vec::new();
    // The node can delete anything meanwhile.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sizes.extend(file_sizes(&entry.path())),
            Ok(metadata) => sizes.push(metadata.len()),
            Err(_) => {}
        }
    }
    if sizes.is_empty() { vec![0] } else { sizes }
}
