//! Compares the `ledger` service in each language with etcd.

use std::path::Path;
use std::process::Command;

use crate::comparison::{Kind, Scenario, System, Target};
use crate::processes::RunDir;
use crate::services::{Hosted, LEDGER};
use crate::zraft_nodes::Zraft;
use crate::{Arguments, CONNECTIONS, etcd};

const CLIENTS: usize = 256;

/// Each language, its cluster, and the multiple of etcd's write throughput that it should reach.
const LANGUAGES: [(&str, &str, f64); 2] = [("typescript", "ledger-typescript", 1.0), ("python", "ledger-python", 0.5)];

/// Runs the comparisons, prints the results, and returns the tables.
pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> String {
    let built = tempfile::tempdir().expect("a temporary directory");
    let zraft = Zraft::start(run_dir, binary);
    let about = "three nodes with default settings";
    let (rust, etcd) = (Hosted::create(&zraft, LEDGER, "rust", about), arguments.etcd(run_dir));
    let compare = |(language, cluster, least)| {
        let component = build(binary, built.path(), language);
        let ledger = Hosted::ledger(&zraft, cluster, language, about, &component);
        let mut systems: Vec<&dyn System> = vec![&ledger, &rust];
        systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
        let scenario = Scenario::shared(Kind::Writes, CLIENTS, vec![Target::new(etcd::NAME, least)]);
        arguments.comparison(systems, &CONNECTIONS).run(&[scenario]).markdown()
    };
    LANGUAGES.map(compare).join("\n")
}

/// Builds the ledger into `dir`, and returns its file.
fn build(binary: &Path, dir: &Path, language: &str) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../guests/build-examples");
    let built = Command::new(script).arg(dir).args([language, LEDGER]).env("ZRAFT", binary).status();
    assert!(built.is_ok_and(|status| status.success()), "the ledger in {language} needs Node.js or Python with pip");
    format!("{}/{language}/{LEDGER}.wasm", dir.display())
}
