//! Tests of snapshots that are taken in the background.

mod seeded;

use super::*;
use crate::store::StoreError;

pub(super) fn begin(host: &mut MachineHost, index: u64) -> SnapshotTask {
    assert!(host.run(MachineJob::Replica(Job::Snapshot(meta(index)))).is_empty());
    host.take_snapshot_task().unwrap()
}

fn failure(events: &[MachineEvent]) -> &str {
    let [MachineEvent::SnapshotFailed(reason)] = events else { panic!("{events:?}") };
    reason
}

#[test]
fn the_machine_goes_on_while_a_snapshot_is_made() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let first = begin(&mut host, 3);
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
    peer.append(vec![entry(4, "c")]);
    let events = host.run(first.run());
    assert!(matches!(&events[..], [MachineEvent::SnapshotTaken(taken, _)] if *taken == meta(3)), "{events:?}");

    // The next snapshot is built from this one.
    let last = meta(3).position;
    peer.write(Write { snapshot: Some(meta(3).into()), discard_through: Some(last), ..Write::new(WriteToken(2)) });
    let events = take_snapshot_at(&mut host, 4);
    assert!(matches!(&events[..], [MachineEvent::SnapshotTaken(taken, _)] if *taken == meta(4)), "{events:?}");
    let chain = host.at().1;
    let restored = peer.new_host(Isolation::Separate).run(MachineJob::Start(Some(meta(4))));
    assert!(
        matches!(&restored[..], [MachineEvent::Restored { chain: restored, .. }] if *restored == chain),
        "{restored:?}"
    );
}

#[test]
fn a_snapshot_of_a_state_that_was_replaced_does_not_count() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let result = begin(&mut host, 3).run();
    assert!(matches!(host.run(MachineJob::Replica(Job::Restore(meta(3))))[..], [MachineEvent::Restored { .. }]));
    assert!(matches!(host.run(result)[..], [MachineEvent::SnapshotDeclined]));
}

#[test]
fn a_received_snapshot_is_not_overwritten() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let task = begin(&mut host, 3);
    assert!(matches!(take_snapshot_at(&mut peer.host(Isolation::Shared), 3)[..], [MachineEvent::SnapshotTaken(..)]));
    assert!(matches!(host.run(task.run())[..], [MachineEvent::SnapshotDeclined]));
    assert!(failure(&take_snapshot_at(&mut host, 3)).contains("another snapshot"), "retries must end");
}

#[test]
fn a_snapshot_behind_a_command_that_has_crashed_is_declined() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = TestPeer::with_log(&["a", "b"]);
        let mut host = peer.host(isolation);
        host.run_with_queries(apply(vec![entry(4, "panic")]));
        assert!(matches!(take_snapshot_at(&mut host, 4)[..], [MachineEvent::SnapshotDeclined]));
    }
}

#[test]
fn a_snapshot_with_another_hash_chain_is_not_taken() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    // The entry in the log differs from the one that the machine applied.
    host.run(apply(vec![entry(4, "c")]));
    peer.append(vec![entry(4, "another")]);
    let events = take_snapshot_at(&mut host, 4);
    let [MachineEvent::LiveSnapshotWanted, MachineEvent::Defect(Some(defect)), MachineEvent::SnapshotDeclined] =
        events[..]
    else {
        panic!("{events:?}")
    };
    assert!(defect.is_live_only);
    let found = peer.store.snapshots().open(PEER, meta(4).position);
    assert!(matches!(found, Err(StoreError::SnapshotMissing { .. })), "{found:?}");
    assert!(matches!(host.run(apply(vec![entry(5, "d")]))[..], [MachineEvent::Applied(_)]), "the machine goes on");
    // That snapshot has the state of the main machine, whatever the log says.
    let events = take_snapshot(&mut host, Job::SnapshotAsIs(meta(5)));
    assert!(matches!(events[..], [MachineEvent::SnapshotTaken(..)]), "{events:?}");
    let restored = peer.new_host(Isolation::Separate).run(MachineJob::Start(Some(meta(5))));
    assert!(matches!(&restored[..], [MachineEvent::Restored { chain, .. }] if *chain == host.at().1), "{restored:?}");
}

#[test]
fn a_missing_snapshot_is_replaced_by_the_running_machine_or_else_by_the_leader() {
    use MachineEvent::{LiveSnapshotWanted, SnapshotDeclined, SnapshotTaken, StateLost};

    let peer = TestPeer::with_log(&["a", "b", "c"]);
    let mut host = peer.host(Isolation::Separate);
    take_snapshot_at(&mut host, 3);
    host.run(apply(vec![entry(4, "c")]));
    assert!(host.run(MachineJob::CheckDamage).is_empty());

    peer.store.snapshots().remove(PEER).unwrap();
    assert!(matches!(take_snapshot_at(&mut host, 4)[..], [LiveSnapshotWanted, SnapshotDeclined]));
    assert!(matches!(take_snapshot(&mut host, Job::SnapshotAsIs(meta(4)))[..], [SnapshotTaken(..)]));

    host.run(MachineJob::Unload);
    peer.store.snapshots().remove(PEER).unwrap();
    assert!(
        matches!(&host.run(MachineJob::CheckDamage)[..], [StateLost(loss)] if loss.ends_with("4-1.snap is missing"))
    );
}

/// A backend that its snapshots do not reproduce.
const FORGETFUL: &[u8] = include_bytes!("../../../../../tests/components/forgetful.wasm");

/// Only the first command uses the state that is not saved.
fn forgetful_peer() -> TestPeer {
    TestPeer::with_log(&["skipped", "idle"]).with_component(FORGETFUL)
}

#[test]
fn a_lossy_snapshot_is_declined_even_if_the_backend_is_too_large_for_audits() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = forgetful_peer();
        let mut host = peer.host(isolation);
        host.backend().large_state_bytes = 0;

        let events = take_snapshot_at(&mut host, 3);
        assert!(matches!(events[..], [MachineEvent::Defect(Some(_)), MachineEvent::SnapshotDeclined]), "{events:?}");
        assert!(peer.store.snapshots().open(PEER, meta(3).position).is_err());
    }
}

#[test]
fn a_lossy_snapshot_from_an_image_is_declined() {
    let peer = forgetful_peer();
    let events = take_snapshot(&mut peer.host(Isolation::Separate), Job::SnapshotAsIs(meta(3)));
    assert!(matches!(events[..], [MachineEvent::Defect(Some(_)), MachineEvent::SnapshotDeclined]), "{events:?}");
}
