//! Compares writes and linearizable reads of the `kv` backend with those of etcd and ZooKeeper.

use std::path::Path;

use crate::comparison::{self, Scenario, System};
use crate::period::Kind;
use crate::processes::RunDir;
use crate::table::Target;
use crate::zookeeper::{self, ZooKeeper};
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, etcd};

const SHARED_TARGETS: [Target; 1] = [Target { to: etcd::NAME, must: None, goal: 8.0 }];
const SEPARATE_TARGETS: [Target; 2] =
    [Target { to: etcd::NAME, must: Some(2.0), goal: 3.0 }, Target { to: zookeeper::NAME, must: Some(1.0), goal: 1.3 }];

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, |_, _| String::new());
    zraft.create(KV, "kv");
    let etcd = arguments.etcd(run_dir);
    let zookeeper = if arguments.leaves_out("zookeeper") { None } else { ZooKeeper::start(run_dir) };

    let mut systems: Vec<&dyn System> = vec![&zraft];
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    systems.extend(zookeeper.as_ref().map(|zookeeper| zookeeper as &dyn System));
    comparison::run(arguments, &systems, &scenarios());
}

/// The most connections come last, because nodes keep the memory that they needed for them.
fn scenarios() -> Vec<Scenario> {
    let kinds = [Kind::Writes, Kind::Reads];
    [
        kinds.map(|kind| Scenario::shared(kind, 1, &[])),
        kinds.map(|kind| Scenario::shared(kind, 256, &SHARED_TARGETS)),
        kinds.map(|kind| Scenario::separate(kind, 256, &SEPARATE_TARGETS)),
        kinds.map(|kind| Scenario::separate(kind, 2000, &SEPARATE_TARGETS)),
    ]
    .concat()
}
