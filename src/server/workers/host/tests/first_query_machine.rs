//! Tests of the query machine that is restored in parallel with the main machine.

use super::large_state::{answered_at, query_at};
use super::*;

/// A peer with a snapshot at entry 3, and two entries after it.
fn peer_with_snapshot() -> (TestPeer, Vec<Entry>) {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert!(matches!(take_snapshot_at(&mut peer.host(Isolation::Separate), 3)[..], [MachineEvent::SnapshotTaken(..)]));
    let entries = vec![entry(4, "c"), entry(5, "d")];
    peer.append(entries.clone());
    (peer, entries)
}

fn start(host: &mut MachineHost) {
    assert!(matches!(host.run(MachineJob::Start(Some(meta(3))))[..], [MachineEvent::Restored { .. }]));
    assert!(host.run(MachineJob::FirstQueryMachineOrdered).is_empty());
}

#[test]
fn the_first_query_machine_needs_no_main_machine_and_catches_up_with_it() {
    let (peer, entries) = peer_with_snapshot();
    let mut host = peer.new_host(Isolation::Separate);
    host.backend().large_state_bytes = 0;
    let made = host.first_query_machine(&meta(3)).unwrap().0.run();
    start(&mut host);
    assert!(matches!(host.run(apply(entries))[..], [MachineEvent::Applied(_)]));
    assert!(host.run_with_queries(query_at(5)).is_empty(), "it waits for the machine that was ordered");
    assert!(host.take_build_tasks().is_empty(), "no other is made");
    assert_eq!(answered_at(&host.run_with_queries(MachineJob::Built(made))), Some(Index(5)));
    assert_eq!(answered_at(&host.run_with_queries(query_at(5))), Some(Index(5)));
}

#[test]
fn a_state_that_is_replaced_ends_the_wait_for_the_first_query_machine() {
    let (peer, _) = peer_with_snapshot();
    let mut host = peer.new_host(Isolation::Separate);
    host.backend().large_state_bytes = 0;
    let made = host.first_query_machine(&meta(3)).unwrap().0.run();
    start(&mut host);
    assert!(host.run_with_queries(query_at(3)).is_empty());
    let events = host.run(MachineJob::Replica(Job::Restore(meta(3))));
    assert!(matches!(events[..], [MachineEvent::Declined(_), MachineEvent::Restored { .. }]), "{events:?}");
    assert!(host.run_with_queries(MachineJob::Built(made)).is_empty(), "it has the state from before");
}

#[test]
fn none_is_needed_for_a_small_state_or_with_shared_isolation() {
    let (peer, _) = peer_with_snapshot();
    assert!(peer.new_host(Isolation::Separate).first_query_machine(&meta(3)).is_none());
    let mut shared = peer.new_host(Isolation::Shared);
    shared.backend().large_state_bytes = 0;
    assert!(shared.first_query_machine(&meta(3)).is_none());
}
