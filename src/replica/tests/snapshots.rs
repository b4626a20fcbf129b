//! When snapshots are due, and what a restore changes.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::replica::TrimObstacle;
use crate::settings::Setting;

const EVERY: u64 = 5;

fn often() -> Settings {
    Settings { max_log_count: EVERY, kept_log_count: 0, ..Settings::default() }
}

fn snapshots(harness: &Harness) -> Vec<SnapshotMeta> {
    let snapshot = |job: &Job| match job {
        Job::Snapshot(meta) => Some(meta.clone()),
        _ => None,
    };
    harness.jobs.iter().filter_map(snapshot).collect()
}

/// Writes entries up to `last`, and applies each one immediately. The jobs are kept.
fn write_up_to(harness: &mut Harness, last: u64) {
    while harness.last() < Index(last) {
        harness.now_ms += 1;
        harness.write(1000 + harness.last().0, "a");
        harness.settle();
        if let Some(Job::Apply(run)) = harness.jobs.iter().rfind(|job| matches!(job, Job::Apply(_))) {
            let entries = run.entries.clone();
            harness.apply(&entries);
        }
        harness.settle();
    }
}

#[test]
fn a_snapshot_is_due_after_max_log_count_entries_and_not_while_one_is_in_progress() {
    let mut harness = Harness::alone(often());
    write_up_to(&mut harness, EVERY - 1);
    assert_eq!(snapshots(&harness), []);
    write_up_to(&mut harness, 3 * EVERY);
    let [first] = &snapshots(&harness)[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!(first.position, LogPosition::new(Term(harness.term()), Index(EVERY)));
    harness.replica.snapshot_taken(first.clone(), 0);
    harness.settle();
    let [_, second] = &snapshots(&harness)[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!(second.position.index, Index(3 * EVERY), "the current state");
}

#[test]
fn an_erasure_takes_a_snapshot_and_trims_the_log_that_nothing_needs() {
    let mut harness = Harness::alone(Settings::default());
    write_up_to(&mut harness, 5);
    assert_eq!(harness.replica.trim_log_before(Index(6)), Err(TrimObstacle::Behind(Index(5))));
    assert_eq!(harness.replica.trim_log_before(Index(5)), Err(TrimObstacle::Snapshot));
    harness.settle();
    harness.replica.snapshot_failed();
    assert_eq!(harness.replica.trim_log_before(Index(5)), Err(TrimObstacle::SnapshotFailed));

    write_up_to(&mut harness, 8);
    assert_eq!(harness.replica.trim_log_before(Index(6)), Err(TrimObstacle::Snapshot), "another erasure tries again");
    harness.settle();
    let [_, second] = &snapshots(&harness)[..] else { panic!("{:?}", harness.jobs) };
    harness.replica.hold_log_after(Some(Index(2)));
    harness.replica.snapshot_taken(second.clone(), 0);
    assert_eq!(harness.replica.trim_log_before(Index(6)), Err(TrimObstacle::Needed(Index(3))));

    harness.replica.hold_log_after(None);
    assert_eq!(harness.replica.trim_log_before(Index(6)), Ok(()));
    assert_eq!(harness.replica.raft().status().first, Index(7), "later entries stay for followers");
}

#[test]
fn replicas_take_snapshots_at_the_same_entries_for_any_batching() {
    let mut harness = Harness::new(3, often(), values());
    let entries = (2..=2 * EVERY + 1).map(|index| entry(2, index, Payload::Noop)).collect();
    harness.receive_entries(TWO, 2, (1, 1), entries, 2 * EVERY + 1);
    let at = |job: &Job| match job {
        Job::Apply(run) => run.entries.last().map(|entry| entry.index.0),
        Job::Snapshot(meta) => Some(meta.position.index.0),
        _ => None,
    };
    let jobs: Vec<_> = harness.jobs.iter().filter_map(at).collect();
    assert_eq!(jobs[jobs.len() - 3..], [EVERY, EVERY, 2 * EVERY + 1]);
}

#[test]
fn a_snapshot_names_the_entry_that_the_machine_has_reached_when_it_is_written() {
    let mut harness = Harness::alone(often());
    write_up_to(&mut harness, EVERY);
    let [Job::Apply(run), Job::Snapshot(meta)] = &harness.jobs[harness.jobs.len() - 2..] else {
        panic!("{:?}", harness.jobs)
    };
    let last = run.entries.last().unwrap();
    let expected = SnapshotMeta { position: last.position(), time_ms: last.time_ms, configuration: configuration(1) };
    assert_eq!(*meta, expected);
    assert_ne!(meta.time_ms, 0);
}

#[test]
fn a_snapshot_compacts_the_log() {
    let mut harness = Harness::alone(often());
    write_up_to(&mut harness, EVERY);
    harness.replica.snapshot_taken(snapshots(&harness)[0].clone(), 0);
    harness.settle();
    let restored = harness.disk.restored();
    assert_eq!(restored.snapshot.map(|meta| meta.position.index), Some(Index(EVERY)));
    assert_eq!(restored.base.index, Index(EVERY));
}

#[test]
fn a_backup_keeps_the_log_that_it_reads() {
    let mut harness = Harness::alone(often());
    write_up_to(&mut harness, EVERY);
    harness.replica.hold_log_after(Some(Index::ZERO));
    harness.replica.snapshot_taken(snapshots(&harness)[0].clone(), 0);
    harness.settle();
    assert_eq!(harness.disk.restored().base, LogPosition::ZERO);
    harness.replica.hold_log_after(None);
    write_up_to(&mut harness, 2 * EVERY);
    harness.replica.snapshot_taken(snapshots(&harness)[1].clone(), 0);
    harness.settle();
    assert_eq!(harness.disk.restored().base.index, Index(2 * EVERY));
}

#[test]
fn a_failed_snapshot_is_retried_after_max_log_count_more_entries() {
    let mut harness = Harness::alone(often());
    write_up_to(&mut harness, EVERY);
    harness.replica.snapshot_failed();
    write_up_to(&mut harness, 2 * EVERY - 1);
    assert_eq!(snapshots(&harness).len(), 1);
    assert_eq!(harness.disk.restored().base, LogPosition::ZERO, "the log is kept");
    write_up_to(&mut harness, 2 * EVERY);
    assert_eq!(snapshots(&harness)[1].position.index, Index(2 * EVERY));
}

#[test]
fn a_restore_moves_the_machine_and_the_next_snapshot() {
    let mut harness = Harness::new(3, often(), values());
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 20) });
    assert_eq!(harness.jobs, [Job::Restore(meta(2, 20))]);
    harness.run_jobs();
    assert_eq!(harness.replica.machine(), (Index(20), chain_at(Index(20))));
    let entries = |from: u64, to: u64| (from..=to).map(|index| entry(2, index, Payload::Noop)).collect::<Vec<_>>();
    harness.receive_entries(TWO, 2, (2, 20), entries(21, 24), 24);
    assert_eq!(snapshots(&harness), []);
    harness.receive_entries(TWO, 2, (2, 24), entries(25, 25), 25);
    assert_eq!(snapshots(&harness), [meta(2, 25)]);
}

#[test]
fn a_restore_precedes_later_entries() {
    let mut harness = Harness::follower();
    harness.receive_unsettled(TWO, 2, Message::Snapshot { meta: meta(2, 20) });
    harness.receive_entries(TWO, 2, (2, 20), vec![entry(2, 21, Payload::Noop)], 21);
    assert!(matches!(&harness.jobs[..], [Job::Restore(_), Job::Apply(_)]), "{:?}", harness.jobs);
}

#[test]
fn a_snapshot_older_than_a_restored_one_changes_nothing() {
    let mut harness = Harness::new(3, often(), values());
    let entries = (2..=5).map(|index| entry(2, index, Payload::Noop)).collect();
    harness.receive_entries(TWO, 2, (1, 1), entries, 5);
    assert_eq!(snapshots(&harness), [meta(2, 5)]);
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 20) });
    harness.replica.snapshot_taken(meta(2, 5), 0);
    harness.run_jobs();
    assert_eq!(harness.disk.restored().snapshot, Some(meta(2, 20)));
    let entries = (21..=25).map(|index| entry(2, index, Payload::Noop)).collect();
    harness.receive_entries(TWO, 2, (2, 20), entries, 25);
    assert_eq!(snapshots(&harness), [meta(2, 25)], "none is in progress");
}

/// Returns a leader of three whose third peer has been silent for a long time and now needs the latest snapshot, and
/// that snapshot's index.
fn leader_with_one_behind() -> (Harness, Index) {
    let mut harness = Harness::new(3, often(), values());
    harness.win_election();
    for _ in 0..3 * ELECTION_TICKS {
        harness.tick();
        answer_heartbeat(&mut harness, TWO);
    }
    let snapshot = take_snapshot(&mut harness);
    assert_eq!(first(&harness), snapshot.next(), "the log is not kept for a silent peer");
    answer_heartbeat(&mut harness, THREE);
    let sent: Vec<_> = harness.snapshots.iter().map(|envelope| envelope.to).collect();
    assert_eq!(sent, [THREE]);
    (harness, snapshot)
}

fn answer_heartbeat(harness: &mut Harness, from: Incarnation) {
    let Some(round) = harness.heartbeat_rounds().last().copied() else { return };
    harness.receive(from, harness.term(), Message::HeartbeatReply { round });
}

/// Writes entries until a snapshot is requested, and takes it. `TWO` keeps up.
fn take_snapshot(harness: &mut Harness) -> Index {
    while harness.snapshot_requests.is_empty() {
        harness.now_ms += 1;
        harness.write(1000 + harness.last().0, "a");
        harness.settle();
        harness.replicate();
        harness.run_jobs();
    }
    let meta = harness.snapshot_requests.remove(0);
    harness.replica.snapshot_taken(meta.clone(), 0);
    harness.settle();
    meta.position.index
}

fn first(harness: &Harness) -> Index {
    harness.replica.raft().status().first
}

#[test]
fn the_log_after_a_snapshot_is_kept_while_that_is_transferred() {
    let (mut harness, sent) = leader_with_one_behind();
    for _ in 0..10 {
        take_snapshot(&mut harness);
        harness.tick();
    }
    assert_eq!(first(&harness), sent.next(), "the log after the transferred snapshot");
    harness.replica.snapshot_sent(THREE, true);
    harness.receive(THREE, harness.term(), Message::AppendReply(AppendReply::Accepted { matched: sent }));
    take_snapshot(&mut harness);
    assert_eq!(first(&harness), sent.next(), "it has not caught up yet");
    let matched = harness.last();
    harness.receive(THREE, harness.term(), Message::AppendReply(AppendReply::Accepted { matched }));
    assert_eq!(harness.snapshots.len(), 1, "no other snapshot was needed");
    let latest = take_snapshot(&mut harness);
    assert_eq!(first(&harness), matched.next(), "the log after its last known entry, not after {latest}");
}

#[test]
fn the_log_is_not_kept_for_a_silent_follower() {
    let (mut harness, sent) = leader_with_one_behind();
    harness.replica.snapshot_sent(THREE, true);
    harness.receive(THREE, harness.term(), Message::AppendReply(AppendReply::Accepted { matched: sent }));
    take_snapshot(&mut harness);
    assert_eq!(first(&harness).prev(), sent, "it was heard recently");
    for _ in 0..3 * ELECTION_TICKS {
        harness.tick();
        answer_heartbeat(&mut harness, TWO);
    }
    let latest = take_snapshot(&mut harness);
    assert_eq!(first(&harness).prev(), latest);
}

#[test]
fn the_log_is_not_kept_after_a_failed_transfer() {
    let (mut harness, _) = leader_with_one_behind();
    harness.replica.snapshot_sent(THREE, false);
    let latest = take_snapshot(&mut harness);
    assert_eq!(first(&harness).prev(), latest);
    answer_heartbeat(&mut harness, THREE);
    let Some(Message::Snapshot { meta }) = harness.snapshots.last().map(|envelope| &envelope.message) else {
        panic!("{:?}", harness.snapshots)
    };
    assert_eq!(meta.position.index, latest, "it gets the latest snapshot instead");
}

/// The log size of the entries after `behind`.
fn log_bytes(harness: &Harness, behind: u64) -> u64 {
    let read = LogRead {
        purpose: crate::raft::LogReadPurpose::Apply,
        from: Index(behind + 1),
        to: harness.last(),
        max_bytes: usize::MAX,
    };
    harness.disk.read(&read).iter().map(|entry| entry.size_bytes() as u64).sum()
}

/// Writes entries until another snapshot is requested. Returns the log size after `behind`.
fn write_until_due(harness: &mut Harness, behind: u64) -> u64 {
    let before = snapshots(harness).len();
    while snapshots(harness).len() == before {
        let next = harness.last().next();
        write_up_to(harness, next.0);
    }
    log_bytes(harness, behind)
}

#[test]
fn a_snapshot_waits_until_the_log_has_a_share_of_the_last_ones_size() {
    let mut harness = Harness::alone(Settings { min_log_percent: 50, ..often() });
    write_until_due(&mut harness, 0);
    assert_eq!(harness.last(), Index(EVERY), "the first depends only on the number of entries");
    harness.replica.snapshot_taken(snapshots(&harness)[0].clone(), 2000);
    let entry_bytes = Entry::OVERHEAD_BYTES as u64 + 10;
    let share = 1000..1000 + entry_bytes;
    let bytes = write_until_due(&mut harness, EVERY);
    assert!(share.contains(&bytes), "{bytes}");
    // Entries that arrive while a snapshot is written count for the next one.
    let second = harness.last();
    write_up_to(&mut harness, second.0 + 2);
    harness.replica.snapshot_taken(snapshots(&harness)[1].clone(), 2000);
    let bytes = write_until_due(&mut harness, second.0);
    assert!(share.contains(&bytes), "{bytes}");
}

#[test]
fn a_failed_snapshot_does_not_wait_for_another_share() {
    let mut harness = Harness::alone(Settings { min_log_percent: 50, ..often() });
    write_until_due(&mut harness, 0);
    harness.replica.snapshot_taken(snapshots(&harness)[0].clone(), 2000);
    write_until_due(&mut harness, EVERY);
    let failed = harness.last();
    harness.replica.snapshot_failed();
    write_until_due(&mut harness, EVERY);
    assert_eq!(harness.last(), Index(failed.0 + EVERY));
}

#[test]
fn the_next_snapshot_depends_on_the_size_of_the_restored_one() {
    let mut harness = Harness::new(3, Settings { min_log_percent: 100, ..often() }, values());
    let noops = |from: u64, to: u64| (from..=to).map(|index| entry(2, index, Payload::Noop)).collect::<Vec<_>>();
    harness.receive_entries(TWO, 2, (1, 1), noops(2, 5), 5);
    harness.receive_unsettled(TWO, 2, Message::Snapshot { meta: meta(2, 20) });
    let size_bytes = 7 * Entry::OVERHEAD_BYTES as u64;

    // No snapshot is due before the size of the restored one is known.
    harness.receive_entries(TWO, 2, (2, 20), noops(21, 25), 25);
    assert_eq!(snapshots(&harness), [meta(2, 5)]);

    harness.jobs.clear();
    harness.replica.restored(
        &meta(2, 20),
        size_bytes,
        chain_at(Index(20)),
        vec![],
        AccessControl::default(),
        FeatureLevel::FIRST,
    );
    harness.replica.snapshot_taken(meta(2, 5), 0);
    harness.apply(&noops(21, 25));

    harness.receive_entries(TWO, 2, (2, 25), noops(26, 26), 26);
    assert_eq!(snapshots(&harness), []);
    harness.receive_entries(TWO, 2, (2, 26), noops(27, 27), 27);
    assert_eq!(snapshots(&harness), [meta(2, 27)]);
}

#[test]
fn unarchived_entries_are_kept_within_a_bound() {
    let mut harness = Harness::alone(often());
    let mut settings = *harness.replica.settings();
    settings.set(Setting::ArchiveTarget("vault".parse().ok()));
    harness.replica.settings_restored(settings);
    let mut base_after_snapshot = |prepare: &dyn Fn(&mut Replica)| {
        let count = snapshots(&harness).len();
        write_up_to(&mut harness, (count as u64 + 1) * EVERY);
        prepare(&mut harness.replica);
        harness.replica.snapshot_taken(snapshots(&harness)[count].clone(), 0);
        harness.settle();
        harness.disk.restored().base.index.0
    };

    assert_eq!(base_after_snapshot(&|_| {}), 0, "nothing is known to be archived");
    assert_eq!(base_after_snapshot(&|replica| replica.set_archived(Index(3))), 2);
    assert_eq!(base_after_snapshot(&|replica| replica.disk_full_changed(true)), 2, "these few fit on a full disk");
    assert_eq!(base_after_snapshot(&|replica| replica.set_archived(Index(1))), 4 * EVERY, "a gap is certain");
    assert_eq!(base_after_snapshot(&Replica::archive_resumes), 4 * EVERY, "the entries after the gap are needed");

    harness.replica.set_archived(Index(4 * EVERY + 3));
    harness.settle();
    assert_eq!(harness.disk.restored().base.index.0, 4 * EVERY + 2, "that needs no further snapshot");
}

#[test]
fn a_requested_snapshot_needs_no_further_entry_however_the_one_before_it_ends() {
    let endings: [fn(&mut Replica, SnapshotMeta); 3] = [
        |replica, meta| replica.snapshot_taken(meta, 0),
        |replica, _| replica.snapshot_failed(),
        |replica, _| replica.snapshot_declined(),
    ];
    for (end, is_writing) in endings.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let mut follower = Harness::new(3, often(), values());
        let entries = (2..=EVERY + 1).map(|index| entry(2, index, Payload::Noop)).collect();
        follower.receive_entries(TWO, 2, (1, 1), entries, EVERY + 1);
        follower.run_jobs();

        if is_writing {
            follower.replica.want_snapshot();
            follower.settle();
        }
        end(&mut follower.replica, follower.snapshot_requests.remove(0));
        if !is_writing {
            follower.replica.want_snapshot();
        }
        follower.advance_ms(500);
        assert_eq!(snapshots(&follower), [meta(2, EVERY + 1)]);
    }
}

#[test]
fn a_request_outlasts_a_declined_snapshot() {
    let mut leader = Harness::alone(settings());
    leader.replica.want_snapshot();
    leader.settle();
    leader.replica.snapshot_declined();
    leader.settle();
    assert_eq!(snapshots(&leader).len(), 2);
}

#[test]
fn a_request_that_the_snapshot_in_progress_covers_needs_another_only_if_that_one_is_not_written() {
    let endings: [fn(&mut Replica, SnapshotMeta); 3] = [
        |replica, meta| replica.snapshot_taken(meta, 0),
        |replica, _| replica.snapshot_failed(),
        |replica, _| replica.snapshot_declined(),
    ];
    let counts = endings.map(|end| {
        let mut leader = Harness::alone(often());
        write_up_to(&mut leader, EVERY);
        leader.replica.want_snapshot();
        let first = snapshots(&leader).remove(0);
        end(&mut leader.replica, first);

        write_up_to(&mut leader, EVERY + 1);
        leader.advance_ms(500);
        snapshots(&leader).len()
    });
    assert_eq!(counts, [1, 2, 2]);
}
