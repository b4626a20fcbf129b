//! Measures how soon a client that starts when the leader's node is killed has its first write.

use std::path::Path;
use std::time::Instant;

use zraft::client::{Kv, LightSession};
use zraft_test_support::judge::{judge, median};

use crate::harness::{Nodes, runtime};
use crate::load::start_with_defaults;

const NODES: usize = 3;
const KILLS: usize = 30;
/// Every second kill causes the first failover of a cluster that was just created.
const KILLS_PER_CLUSTER: usize = 2;

const TARGET_MS: f64 = 300.0;
const MIN_WITHIN_TARGET: usize = 28;

/// The peers that the client is given, as offsets from the leader's node.
const LISTS: [(&str, &[usize]); 3] = [
    ("the survivors", &[1, 2]),
    ("all peers, the dead one first", &[0, 1, 2]),
    ("all peers, the dead one last", &[2, 1, 0]),
];

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_with_defaults(&mut nodes, number));
    println!("{NODES} nodes with default settings, {KILLS} kills of the leader\n");

    let mut times_ms = Vec::new();
    for cluster in 0..KILLS / KILLS_PER_CLUSTER {
        let name = format!("kv-{cluster}");
        nodes.create(&name, "kv", &[]);
        for failover in 1..=KILLS_PER_CLUSTER {
            let (list, offsets) = LISTS[times_ms.len() % LISTS.len()];
            let time_ms = kill_and_write(&mut nodes, &name, offsets);
            println!("{time_ms:>6.0} ms  failover {failover} of {name}, given {list}");
            times_ms.push(time_ms);
        }
        nodes.run_ok(&["delete", &nodes.peers(&name)[0].to_string(), "--yes"]);
    }

    times_ms.sort_by(f64::total_cmp);
    let within = times_ms.partition_point(|time_ms| *time_ms <= TARGET_MS);
    println!("\nsorted, in ms: {times_ms:.0?}");
    println!("median: {:.0} ms", median(times_ms));
    let target = format!("writes within {TARGET_MS} ms of the kill: at least {MIN_WITHIN_TARGET} of {KILLS}");
    judge(&target, within as f64, "", within >= MIN_WITHIN_TARGET)
}

/// Returns the milliseconds from the kill to the answer, or infinity if the write fails. Restarts the node afterwards.
fn kill_and_write(nodes: &mut Nodes, name: &str, offsets: &[usize]) -> f64 {
    let leader = nodes.leader(name);
    let peers = nodes.peers(name);
    let given = offsets.iter().map(|offset| peers[(leader + offset) % NODES].clone()).collect();

    let time_ms = runtime().block_on(async {
        let begin = Instant::now();
        nodes.kill(leader);
        let kv = Kv::new(LightSession::new(nodes.client(), given));
        let written = kv.put("key", "value").await.inspect_err(|error| println!("the write failed: {error}"));
        written.map_or(f64::INFINITY, |_| begin.elapsed().as_secs_f64() * 1e3)
    });

    start_with_defaults(nodes, leader);
    nodes.until_equal(name);
    time_ms
}
