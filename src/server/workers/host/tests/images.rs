//! Tests of when a host takes images, and what it makes of them.

use std::ops::RangeInclusive;

use super::snapshot::begin;
use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::Image;
use crate::raft::Upgrade;
use crate::server::workers::backend::images::MAX_INTERVAL;
use crate::server::workers::backend::serde_snapshots::replays::MAX_IN_A_ROW;
use crate::server::workers::backend::serde_snapshots::task::SerdeSource;
use crate::server::workers::backend::snapshot::policy::MAX_REPLAY_TIME;
use crate::server::workers::backend::snapshot::task::StateSource;

impl SnapshotTask {
    fn is_of_image(&self) -> bool {
        matches!(self, Self::Write(task) if matches!(task.state, StateSource::Serde(SerdeSource::Image(..))))
    }
}

fn is_taken(events: &[MachineEvent], index: u64) -> bool {
    matches!(events, [MachineEvent::SnapshotTaken(taken, _)] if *taken == meta(index))
}

fn append_and_apply(peer: &TestPeer, host: &mut MachineHost, entries: Vec<Entry>) -> Vec<MachineEvent> {
    peer.append(entries.clone());
    host.run_with_queries(apply(entries))
}

/// Applies each entry and takes a snapshot after it. Returns which of the snapshots came from an image.
fn snapshots(peer: &TestPeer, host: &mut MachineHost, indices: RangeInclusive<u64>) -> Vec<bool> {
    let take = |index| {
        append_and_apply(peer, host, vec![entry(index, "a")]);
        let task = begin(host, index);
        let is_of_image = task.is_of_image();
        let events = host.run(task.run());
        assert!(is_taken(&events, index), "{events:?}");
        is_of_image
    };
    indices.map(take).collect()
}

/// Returns a host at entry 5, whose next snapshot may come from an image.
fn proven_host(peer: &TestPeer) -> MachineHost {
    let mut host = peer.host(Isolation::Separate);
    // The first is built from the log alone, so it does not prove that a restored machine reaches the same state.
    assert_eq!(snapshots(peer, &mut host, 4..=5), [false, false]);
    host
}

/// Returns a host at entry 5, after a slow entry 4.
fn busy_host(peer: &TestPeer, isolation: Isolation) -> MachineHost {
    let mut host = peer.host(isolation);
    for (index, run_time) in [(4, MAX_INTERVAL), (5, Duration::ZERO)] {
        assert_eq!(host.image_at(), None, "a small state is quickly rebuilt from a few cheap entries");
        host.backend().run_time = run_time;
        append_and_apply(peer, &mut host, vec![entry(index, "a")]);
    }
    host
}

pub(super) fn make_exact(peer: &TestPeer, host: &mut MachineHost, index: u64) {
    let raise = Command::RaiseLevel { level: FeatureLevel::EXACT_SNAPSHOTS };
    append_and_apply(peer, host, vec![Entry { payload: Payload::Data(raise.encode()), ..entry(index, "") }]);
}

/// The image that a query machine would get if its renewal were due.
pub(super) fn due_renewal(host: &mut MachineHost) -> Option<Arc<Image>> {
    let Runtime::Backend(backend) = &mut host.runtime else { panic!("not a backend") };
    backend.images.for_renewal(&mut host.common, Duration::MAX)
}

fn rebuild_count(host: &MachineHost) -> u64 {
    host.common.runner.as_ref().unwrap().rebuild_count()
}

#[test]
fn after_a_crash_the_machine_comes_from_its_image_and_keeps_the_lead() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    host.backend().large_state_bytes = 0;
    assert_eq!(host.image_at(), Some(4));

    let events = append_and_apply(&peer, &mut host, vec![entry(6, "a"), entry(7, "panic")]);
    let [MachineEvent::Applied(applied), MachineEvent::ApplyFailure(_)] = &events[..] else { panic!("{events:?}") };
    assert_eq!(host.at(), (Index(6), applied[0].chain));
    assert_eq!(rebuild_count(&host), 0);
}

#[test]
fn a_query_machine_needs_no_new_image_while_the_latest_is_recent() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    assert_eq!(ask(&mut host, &["x"]), [Ok(())]);
    assert_eq!((host.image_at(), host.query_machine_at()), (Some(4), Some(host.at())));
}

#[test]
fn only_a_loaded_leader_with_separate_machines_keeps_an_image() {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert_eq!(busy_host(&peer, Isolation::Shared).image_at(), None);

    let rulings = Rulings { budget: Budget::Relaxed, rulings: Vec::new() };
    for job in [MachineJob::Unload, MachineJob::Replica(Job::Apply(Run { entries: vec![entry(6, "a")], rulings }))] {
        let peer = TestPeer::with_log(&["a", "b"]);
        let mut host = busy_host(&peer, Isolation::Separate);
        host.run(job);
        assert_eq!(host.image_at(), None);
    }
}

#[test]
fn a_large_follower_prepares_for_queries_and_then_keeps_its_image() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    host.backend().large_state_bytes = 0;
    let follow = |host: &mut MachineHost, index| {
        let run =
            Run { entries: vec![entry(index, "a")], rulings: Rulings { budget: Budget::Relaxed, rulings: vec![] } };
        peer.append(run.entries.clone());
        host.run_with_queries(MachineJob::Replica(Job::Apply(run)));
        take_snapshot_at(host, index);
    };

    make_exact(&peer, &mut host, 4);
    follow(&mut host, 5);
    assert_eq!((host.memory.lacks_query_machine(), host.image_at()), (true, None));

    host.run_with_queries(MachineJob::Replica(Job::PrepareQueries));
    assert_eq!((host.query_machine_at(), host.image_at()), (Some(host.at()), Some(5)));
    follow(&mut host, 6);
    assert_eq!((host.memory.lacks_query_machine(), host.image_at()), (false, Some(6)));
}

#[test]
fn a_query_machine_is_not_renewed_while_a_snapshot_is_written_from_the_image() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    make_exact(&peer, &mut host, 6);

    let task = begin(&mut host, 6);
    host.backend().run_time = MAX_INTERVAL;
    append_and_apply(&peer, &mut host, vec![entry(7, "a")]);
    assert!(due_renewal(&mut host).is_none());
    host.run(task.run());
    assert_eq!(due_renewal(&mut host).map(|image| image.index()), Some(Index(7)));
}

#[test]
fn after_quick_entries_a_query_machine_is_renewed_without_a_new_image() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    make_exact(&peer, &mut host, 6);
    take_snapshot_at(&mut host, 6);
    let query_at = |index| MachineJob::Replica(Job::Query(Index(index), vec![query(0, "x")]));
    host.run_with_queries(query_at(6));
    append_and_apply(&peer, &mut host, vec![entry(7, "a")]);

    let image = due_renewal(&mut host).unwrap();
    assert_eq!(image.index(), Index(6));

    host.run(query_at(7));
    let Some(ReadTask::Batch(mut task)) = host.take_read_tasks().pop() else { panic!("no machine was lent") };
    task.image = Some((image, host.common.runner.as_ref().unwrap().target().clone()));
    assert!(matches!(host.finish(ReadTask::Batch(task))[..], [MachineEvent::Answered(_)]));
    assert_eq!((host.image_at(), host.query_machine_at()), (Some(6), Some(host.at())));
}

#[test]
fn an_image_is_neither_before_the_snapshot_nor_after_a_rewind() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    take_snapshot_at(&mut host, 5);
    assert_eq!(host.image_at(), Some(5));

    let (index, chain) = host.at();
    append_and_apply(&peer, &mut host, vec![entry(6, "a")]);
    host.common.runner.as_mut().unwrap().renew_image();
    assert_eq!(host.image_at(), Some(6));
    host.run(MachineJob::Replica(Job::Rewind(index, chain)));
    assert_eq!((host.image_at(), host.at()), (None, (index, chain)));
}

#[test]
fn an_upgrade_runs_once_and_a_snapshot_follows() {
    use MachineEvent::{Applied, ApplyFailure, SnapshotWanted};

    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = busy_host(&peer, Isolation::Separate);
    host.backend().large_state_bytes = 0;
    ask(&mut host, &["x"]);

    let upgrade = Upgrade { from: Digest::of(HOSTILE), to: Digest::of(HOSTILE), migration: None };
    let upgrade = Entry { payload: Payload::Upgrade(upgrade.into()), ..entry(7, "") };
    let events = append_and_apply(&peer, &mut host, vec![entry(6, "a"), upgrade, entry(8, "panic")]);
    assert!(matches!(events[..], [Applied(_), Applied(_), SnapshotWanted, ApplyFailure(_)]), "{events:?}");

    assert_eq!((host.image_at(), rebuild_count(&host)), (Some(7), 0));
    assert_eq!(host.query_machine_at(), None);
    assert!(begin(&mut host, 7).is_of_image());
}

#[test]
fn a_snapshot_is_due_when_a_replay_would_be_slow() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    host.backend().run_time = MAX_REPLAY_TIME / 2;
    let is_due = |index| matches!(host.run(apply(vec![entry(index, "a")]))[..], [_, MachineEvent::SnapshotWanted]);
    assert_eq!([4, 5].map(is_due), [false, true]);
}

#[test]
fn most_snapshots_come_from_images() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let expected = [[true; MAX_IN_A_ROW as usize].as_slice(), &[false, true]].concat();
    assert_eq!(snapshots(&peer, &mut proven_host(&peer), 6..=5 + expected.len() as u64), expected);
}

#[test]
fn the_snapshot_after_a_new_kind_of_command_or_a_restore_is_made_from_the_log() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = proven_host(&peer);
    append_and_apply(&peer, &mut host, vec![entry(6, "something new")]);
    assert_eq!(snapshots(&peer, &mut host, 7..=8), [false, true]);

    host.run(MachineJob::Replica(Job::Restore(meta(8))));
    assert_eq!(snapshots(&peer, &mut host, 9..=9), [false]);
}

#[test]
fn a_snapshot_from_an_image_has_the_state_of_its_entry() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = proven_host(&peer);
    // Neither the log nor later entries matter.
    host.run(apply(vec![entry(6, "a")]));
    let chain = host.at().1;
    let task = begin(&mut host, 6);
    host.run(apply(vec![entry(7, "a")]));
    assert!(is_taken(&host.run(task.run()), 6));

    let events = peer.new_host(Isolation::Separate).run(MachineJob::Start(Some(meta(6))));
    assert!(matches!(&events[..], [MachineEvent::Restored { chain: found, .. }] if *found == chain), "{events:?}");
}

#[test]
fn the_last_good_copy_survives_a_snapshot_that_kills_its_writer() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let mut peer = TestPeer::with_log(&["a", "b"]);
        // Empty chunks violate the contract.
        peer.genesis.config = Bytes::from_static(b"chunk 0");
        let mut host = peer.host(isolation);
        host.common.set_snapshot_damaged(true);
        let before = host.at();

        assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotFailed(_)]));
        assert_eq!((host.at(), rebuild_count(&host)), (before, 0));
        assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
    }
}

#[test]
fn the_last_good_copy_survives_a_crash_during_its_repair() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = TestPeer::with_log(&["a", "b"]);
        let mut host = peer.host(isolation);
        take_snapshot_at(&mut host, 3);
        append_and_apply(&peer, &mut host, vec![entry(4, "a")]);
        peer.store.snapshots().remove(PEER).unwrap();
        host.run(MachineJob::CheckDamage);

        let events = append_and_apply(&peer, &mut host, vec![entry(5, "panic")]);
        assert!(matches!(events[..], [MachineEvent::ApplyFailure(_)]), "{events:?}");
        assert!(is_taken(&take_snapshot_at(&mut host, 4), 4));
        assert_eq!(host.image_at(), None);
    }
}
