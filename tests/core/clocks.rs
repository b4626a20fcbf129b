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

/// A clock that was briefly ahead must not freeze log time until all clocks have caught up.
#[test]
fn time_goes_on_slowly_while_the_log_is_ahead_of_the_clock() {
    let mut disk = MemStorage::default();
    disk.write(&Write::bootstrap(configuration(1), 100)).unwrap();
    let mut peer = Peer::start(Incarnation(1), &ConfigValues::default(), disk, 1);
    lead(&mut peer, 9_000);
    peer.restart(&ConfigValues::default(), 2);
    let mut write_at = |clock_ms| {
        lead(&mut peer, clock_ms);
        peer.disk.entries().last().unwrap().time_ms
    };
    assert_eq!(write_at(1_000), 9_000);
    // Time advances at half speed, however small the steps are.
    for clock_ms in 1_001..3_000 {
        write_at(clock_ms);
    }
    assert_eq!(write_at(3_000), 10_000);
    assert_eq!(write_at(500), 10_000, "it does not go back with the clock");
    assert_eq!([write_at(1_500), write_at(12_000), write_at(12_001)], [10_500, 12_000, 12_001]);
}

/// A node that boots with its clock at 1970 can become leader before the clock is set.
#[test]
fn time_does_not_leap_ahead_when_a_clock_is_set() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut disk = MemStorage::default();
    disk.write(&Write::bootstrap(configuration(1), 100)).unwrap();
    let mut peer = Peer::start(Incarnation(1), &ConfigValues::default(), disk, 1);
    lead(&mut peer, NOW_MS);
    peer.restart(&ConfigValues::default(), 2);
    let mut write_at = |clock_ms| {
        lead(&mut peer, clock_ms);
        peer.disk.entries().last().unwrap().time_ms
    };
    assert_eq!(write_at(5_000), NOW_MS);
    // The clock is correct again, and slightly behind the log.
    assert_eq!(
        [write_at(NOW_MS - 100), write_at(NOW_MS - 80), write_at(NOW_MS + 20)],
        [NOW_MS, NOW_MS + 10, NOW_MS + 20]
    );
}
