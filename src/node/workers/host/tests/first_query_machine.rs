//! Tests of the query machine that is restored beside the main machine.

use super::large_state::{answered_at, query_at};
use super::*;

/// A peer with a snapshot at entry 3, and two entries behind it.
fn peer_with_snapshot() -> (TestPeer, Vec<Entry>) {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert!(matches!(take_snapshot_at(&mut peer.host(Isolation::Separate), 3)[..], [MachineEvent::SnapshotTaken(..)]));
    let entries = vec![entry(4, "c"), entry(5, "d")];
    peer.append(entries.clone());
    (peer, entries)
}

fn start(host: &mut MachineHost) {
    assert!(matches!(host.run(MachineJob::Start(Some(meta(3))))[..], [MachineEvent::Restored { .. }]));
}

#[test]
fn the_first_query_machine_needs_no_main_machine_and_catches_up_with_it() {
    let (peer, entries) = peer_with_snapshot();
    let mut host = peer.new_host(Isolation::Separate);
    host.large_state_bytes = 0;
    let made = host.first_query_machine(Some(&meta(3))).unwrap().order().run();
    start(&mut host);
    assert!(matches!(host.run(apply(entries))[..], [MachineEvent::Applied(_)]));
    assert!(host.run_with_queries(query_at(5)).is_empty(), "it waits for the machine that was ordered");
    assert!(host.take_build_tasks().is_empty(), "no other is made");
    assert_eq!(answered_at(&host.run_with_queries(MachineJob::Built(made))), Some(Index(5)));
    assert_eq!(answered_at(&host.run_with_queries(query_at(5))), Some(Index(5)));
}

#[test]
fn no_machine_is_made_ahead_of_the_first_query_if_the_state_is_small() {
    let (peer, _) = peer_with_snapshot();
    let mut host = peer.new_host(Isolation::Separate);
    let made = host.first_query_machine(Some(&meta(3))).unwrap().order().run();
    assert!(matches!(made, Built::Query { result: Ok(None), .. }));
    start(&mut host);
    assert!(host.run_with_queries(query_at(3)).is_empty());
    assert!(
        matches!(host.run_with_queries(MachineJob::Built(made))[..], [MachineEvent::Declined(_)]),
        "the replica asks again"
    );
    assert_eq!(answered_at(&host.run_with_queries(query_at(3))), Some(Index(3)));
}

#[test]
fn a_state_that_is_replaced_ends_the_wait_for_the_first_query_machine() {
    let (peer, _) = peer_with_snapshot();
    let mut host = peer.new_host(Isolation::Separate);
    host.large_state_bytes = 0;
    let made = host.first_query_machine(Some(&meta(3))).unwrap().order().run();
    start(&mut host);
    assert!(host.run_with_queries(query_at(3)).is_empty());
    let events = host.run(MachineJob::Replica(Job::Restore(meta(3))));
    assert!(matches!(events[..], [MachineEvent::Declined(_), MachineEvent::Restored { .. }]), "{events:?}");
    assert!(host.run_with_queries(MachineJob::Built(made)).is_empty(), "it has the state from before");
}

#[test]
fn without_a_snapshot_or_with_one_instance_for_all_there_is_no_order() {
    let (peer, _) = peer_with_snapshot();
    assert!(peer.new_host(Isolation::Separate).first_query_machine(None).is_none());
    assert!(peer.new_host(Isolation::Shared).first_query_machine(Some(&meta(3))).is_none());
}
