//! Tests clusters in which every sync of every node takes longer than the election timeout.

use zraft::transport::{Credentials, TlsFiles};
use zraft::types::PeerId;
use zraft::{Cluster, JsonApi};

use super::{delay, start_nodes, state_dir, until_warning};
use crate::harness::{MAX_WORK, Nodes, runtime, until_some};

type Counter = JsonApi<i64, (), i64>;

async fn connect(nodes: &Nodes, count: usize) -> Cluster<Counter> {
    let addresses: Vec<_> = (0..count).map(|number| nodes.address(number).as_str()).collect();
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let zraft = zraft::connect(addresses.join(","), credentials).await.unwrap();
    zraft.with_timeout(MAX_WORK).cluster("counter").await.unwrap()
}

fn term(nodes: &Nodes, peer: &PeerId) -> u64 {
    until_some("the peer reports its term", || nodes.status(peer)?["term"].as_u64())
}

/// Writes and reads while the disks are slow, and again after the leader was killed, if there are other nodes.
fn serves(count: usize, sync_ms: u64) {
    let mut nodes = start_nodes(count);
    nodes.create("counter", "counter", &[]);
    (0..count).for_each(|number| nodes.until_ready("counter", number));

    let runtime = runtime();
    let counter = runtime.block_on(connect(&nodes, count));
    let count_to = |sum: i64| {
        runtime.block_on(async {
            assert_eq!(counter.write(&1).await.unwrap(), sum);
            assert_eq!(counter.read(&()).await.unwrap(), sum);
        });
    };

    count_to(1);
    for number in 0..count {
        delay(&nodes.data(number), sync_ms);
        delay(&state_dir(&nodes, number), sync_ms);
    }
    (2..=3).for_each(count_to);
    (0..count).for_each(|number| until_warning(&nodes, number, "ms for a sync"));

    // Four writes outlast the time after which an unhealthy leader hands over. A busy machine can cause an election
    // too, but not in each attempt.
    let terms = || Vec::from_iter(nodes.peers("counter").iter().map(|peer| term(&nodes, peer)));
    let mut sum = 3;
    let keeps_term = (0..3).any(|_| {
        let before = terms();
        (sum + 1..=sum + 4).for_each(count_to);
        sum += 4;
        terms() == before
    });
    assert!(keeps_term, "the term keeps rising: {:?}", terms());

    // No election at all may be due to the disks.
    for log in (0..count).map(|number| nodes.log(number)) {
        assert!(!log.contains("stepped down: the disk") && !log.contains("Disk(Slow)"), "{log}");
    }

    if count > 1 {
        nodes.kill(nodes.leader("counter"));
        count_to(sum + 1);
    }
}

#[test]
fn three_nodes_keep_their_leader_and_replace_a_dead_one() {
    serves(3, 600);
}

#[test]
fn a_single_node_serves() {
    serves(1, 600);
}

#[test]
#[ignore = "waits for its syncs for about a minute"]
fn three_nodes_serve_with_two_seconds_for_a_sync() {
    serves(3, 2_000);
}

#[test]
#[ignore = "waits for its syncs for about 20 s"]
fn a_single_node_serves_with_two_seconds_for_a_sync() {
    serves(1, 2_000);
}

#[test]
#[ignore = "waits for its syncs for about 15 s"]
fn a_new_handle_writes_with_two_seconds_for_a_sync() {
    let nodes = start_nodes(1);
    nodes.create("counter", "counter", &[]);
    delay(&nodes.data(0), 2_000);
    assert_eq!(runtime().block_on(async { connect(&nodes, 1).await.write(&1).await }).unwrap(), 1);
}
