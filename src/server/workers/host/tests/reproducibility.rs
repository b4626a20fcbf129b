//! Tests of a backend that its snapshots do not reproduce.

use super::*;

const FORGETFUL: &[u8] = include_bytes!("../../../../../tests/components/forgetful.wasm");

/// Only the first command uses the state that is not saved.
fn forgetful_peer() -> TestPeer {
    let mut peer = TestPeer::with_log(&["skipped", "idle"]);
    peer.genesis.component = Digest::of(FORGETFUL);
    peer.store.components().put(peer.genesis.component, FORGETFUL).unwrap();
    peer
}

#[test]
fn the_audit_of_a_new_kind_of_command_waits_for_no_further_entries() {
    let peer = forgetful_peer();
    let mut host = peer.host(Isolation::Separate);
    let audit = host.take_tasks().audit.unwrap();
    let events = host.run(MachineJob::Audited(audit.run()));
    assert!(matches!(events[..], [MachineEvent::Defect(Some(defect))] if defect.keeps_log()), "{events:?}");
}

#[test]
fn a_lossy_snapshot_is_declined_even_if_no_audit_has_ended() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = forgetful_peer();
        let events = take_snapshot_at(&mut peer.host(isolation), 3);
        assert!(matches!(events[..], [MachineEvent::Defect(Some(_)), MachineEvent::SnapshotDeclined]), "{events:?}");
        assert!(peer.store.snapshots().open(PEER, meta(3).position).is_err());
    }
}
