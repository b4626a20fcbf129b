//! Tests the timestamps of log entries when leaders have wrong clocks.

use bytes::Bytes;
use zraft::raft::{ConfigValues, Entry, MemStorage, Write};
use zraft::types::Incarnation;

use crate::peer::{Peer, configuration};

/// Elects the only peer of a cluster and makes it write one entry, with its clock at `clock_ms`.
fn lead(peer: &mut Peer, clock_ms: u64) {
    for _ in 0..100 {
        peer.raft.tick(clock_ms);
        peer.pump();
        while peer.persist_one() {}
        peer.pump();
        if peer.raft.is_leader() {
            break;
        }
    }
    peer.raft.propose(vec![Bytes::from_static(b"x")], clock_ms).expect("it leads");
    peer.pump();
    while peer.persist_one() {}
}

/// If entries simply carried the leader's wall clock, a new leader with a fast clock would expire all sessions, and one
/// with a slow clock would move time backwards.
#[test]
fn time_does_not_go_back_with_a_leader_whose_clock_is_behind() {
    let mut disk = MemStorage::default();
    disk.write(&Write::bootstrap(configuration(1), 100)).unwrap();
    let mut peer = Peer::start(Incarnation(1), &ConfigValues::default(), disk, 1);
    for (seed, clock_ms) in [(2, 5_000), (3, 10), (4, 0), (5, 6_000)] {
        lead(&mut peer, clock_ms);
        peer.restart(&ConfigValues::default(), seed);
    }
    let times: Vec<_> = peer.disk.entries().map(|Entry { time_ms, .. }| *time_ms).collect();
    assert!(times.is_sorted(), "{times:?}");
    assert_eq!((times[0], times.last()), (100, Some(&6_000)), "time advances again once a leader's clock is ahead");
    assert!(times.iter().filter(|time| **time == 5_000).count() >= 5, "until then it stands still: {times:?}");
}

/// A leader whose log ends at `log_ms`, and which was restarted with its wall clock at `clock_ms`.
fn restarted(log_ms: u64, clock_ms: u64) -> Peer {
    let mut disk = MemStorage::default();
    disk.write(&Write::bootstrap(configuration(1), 100)).unwrap();
    let mut peer = Peer::start(Incarnation(1), &ConfigValues::default(), disk, 1);
    lead(&mut peer, log_ms);
    peer.restart(&ConfigValues::default(), 2);
    assert_eq!(write_at(&mut peer, clock_ms, 0), log_ms);
    peer
}

/// Returns the time of an entry that is written at these readings of the clocks.
fn write_at(peer: &mut Peer, wall_ms: u64, monotonic_ms: u64) -> u64 {
    peer.raft.set_clocks(wall_ms, monotonic_ms);
    lead(peer, wall_ms);
    peer.raft.set_clocks(wall_ms, monotonic_ms);
    peer.disk.entries().last().unwrap().time_ms
}

/// A clock that was briefly ahead must not freeze log time until all clocks have caught up.
#[test]
fn time_goes_on_slowly_while_the_log_is_ahead_of_the_clock() {
    let mut peer = restarted(9_000, 1_000);
    // Time loses a tenth, however small or large the steps are.
    for elapsed_ms in 1..1_000 {
        write_at(&mut peer, 1_000 + elapsed_ms, elapsed_ms);
    }
    assert_eq!(write_at(&mut peer, 2_000, 1_000), 9_900);
    assert_eq!(write_at(&mut peer, 61_000, 60_000), 63_000);
    assert_eq!(write_at(&mut peer, 101_000, 100_000), 101_000, "the clock has caught up");
    assert_eq!(write_at(&mut peer, 500, 101_000), 101_900, "it does not go back with the clock");
}

/// A node that boots with its clock at 1970 can become leader before the clock is set.
#[test]
fn time_does_not_leap_ahead_when_a_clock_is_set() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut peer = restarted(NOW_MS, 5_000);
    // The clock is correct again, and slightly behind the log.
    assert_eq!(write_at(&mut peer, NOW_MS - 100, 10), NOW_MS + 9);
    assert_eq!(write_at(&mut peer, NOW_MS + 1_890, 2_000), NOW_MS + 1_890);
}

#[test]
fn a_log_that_is_ahead_counts_the_time_of_a_suspend() {
    let mut peer = restarted(1_000_000, 1_000);
    peer.raft.host_resumed(60_000);
    assert_eq!(write_at(&mut peer, 61_000, 0), 1_054_000);
}

#[test]
fn a_new_leader_counts_the_time_that_has_passed_before_its_election() {
    let mut peer = restarted(1_000_000, 1_000);
    peer.restart(&ConfigValues::default(), 3);
    peer.raft.set_clocks(1_000, 0);
    assert!(!peer.raft.is_leader());
    assert_eq!(write_at(&mut peer, 21_000, 20_000), 1_018_000);
}

/// IDs follow the time, so a restore could otherwise begin below those that the original issued after its backup.
#[test]
fn an_idle_log_that_is_ahead_stays_near_its_last_entry_and_does_not_make_up_for_it() {
    const DAY_MS: u64 = 86_400_000;
    let mut peer = restarted(30 * DAY_MS, 1_000);
    assert_eq!(write_at(&mut peer, DAY_MS, DAY_MS), 30 * DAY_MS + 600_000);
    assert_eq!(write_at(&mut peer, DAY_MS + 1_000, DAY_MS + 1_000), 30 * DAY_MS + 600_900);
}

/// A change of members can be the first input of a leader that has been quiescent.
#[test]
fn an_entry_after_a_long_silence_does_not_put_the_log_ahead() {
    let mut peer = restarted(1_000, 1_000);
    lead(&mut peer, 3_601_000);
    assert_eq!(write_at(&mut peer, 3_601_000, 3_600_000), 3_601_000);
}
