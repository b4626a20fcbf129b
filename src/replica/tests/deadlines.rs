//! The leader advances the log's time when a deadline is due, and the cluster is quiescent until then.

use super::*;

/// Raises the cluster to the feature level at which leaders advance the time.
fn raise_level(harness: &mut Harness) {
    let index = harness.last();
    let outcome = Outcome::Level(FeatureLevel::SERVICES);
    harness.replica.session_outcome(index, &outcome);
    harness.replica.levels.cluster = FeatureLevel::SERVICES;
}

pub(super) fn is_advance(payload: &Payload) -> bool {
    matches!(command_of(payload), Some(Command::AdvanceTime | Command::RunTimers { .. }))
}

fn command_of(payload: &Payload) -> Option<Command> {
    let Payload::Data(data) = payload else { return None };
    Command::decode(data).ok()
}

impl Harness {
    /// The timestamps of the entries that advanced the time.
    pub(super) fn advances(&self) -> Vec<u64> {
        self.disk.entries().filter(|entry| is_advance(&entry.payload)).map(|entry| entry.time_ms).collect()
    }

    /// Advances the time without ticks, as for a quiescent replica.
    fn sleep_ms(&mut self, ms: u64) {
        self.now_ms += ms;
    }
}

#[test]
fn the_leader_advances_time_at_the_first_tick_after_the_deadline() {
    let mut harness = Harness::alone(settings());
    raise_level(&mut harness);
    let deadline_ms = harness.now_ms + 35;
    harness.replica.deadline_changed(Some(deadline_ms));
    harness.advance_ms(30);
    assert!(harness.advances().is_empty());
    harness.tick();
    assert_eq!(harness.advances(), [deadline_ms + 5]);
    harness.advance_ms(100);
    assert_eq!(harness.advances().len(), 1, "one at a time");
    harness.run_jobs();
    harness.advance_ms(100);
    assert_eq!(harness.advances().len(), 1);
    harness.replica.deadline_changed(Some(deadline_ms));
    harness.tick();
    assert_eq!(harness.advances().len(), 2, "a deadline in the past is due at once");
}

#[test]
fn the_leader_proposes_the_count_of_timers_that_its_machine_has_reported() {
    let mut harness = Harness::alone(settings());
    raise_level(&mut harness);
    for count in [None, Some(16), Some(1)] {
        harness.replica.timers_per_entry_changed(count);
        harness.replica.deadline_changed(Some(0));
        harness.tick();
        harness.run_jobs();
    }

    let commands: Vec<_> = harness.disk.entries().filter_map(|entry| command_of(&entry.payload)).collect();
    assert_eq!(commands, [Command::AdvanceTime, Command::RunTimers { count: 16 }, Command::RunTimers { count: 1 }]);
}

#[test]
fn no_entry_is_proposed_that_a_peer_might_not_support() {
    let mut harness = Harness::alone(settings());
    harness.replica.deadline_changed(Some(0));
    harness.advance_ms(100);
    assert_eq!((harness.advances(), harness.replica.wakes_at_ms()), (vec![], None));
    raise_level(&mut harness);
    harness.tick();
    assert_eq!(harness.advances().len(), 1);
}

#[test]
fn a_new_leader_meets_a_deadline_only_after_applying_earlier_terms() {
    let mut harness = Harness::follower();
    raise_level(&mut harness);
    harness.replica.deadline_changed(Some(1));
    harness.advance_ms(50);
    assert!(harness.advances().is_empty(), "a follower leaves it to the leader");
    harness.win_election();
    harness.advance_ms(30);
    assert!(harness.advances().is_empty());
    harness.replicate();
    harness.run_jobs();
    harness.tick();
    assert_eq!(harness.advances().len(), 1);
}

#[test]
fn a_clock_set_forward_triggers_deadlines_and_one_set_back_does_not_stop_time() {
    let mut harness = Harness::alone(settings());
    raise_level(&mut harness);
    harness.replica.deadline_changed(Some(1_000_000));
    harness.tick();
    assert!(harness.advances().is_empty());
    let now = harness.now();
    harness.replica.tick(Now { wall_ms: 2_000_000, ..now });
    harness.settle();
    assert_eq!(harness.advances(), [2_000_000]);
    harness.run_jobs();

    // The clock is correct again. The log's time advances a tenth slower.
    harness.replica.deadline_changed(Some(2_000_100));
    harness.advance_ms(100);
    assert_eq!(harness.advances().len(), 1);
    harness.advance_ms(30);
    let advances = harness.advances();
    assert!(matches!(advances[..], [2_000_000, 2_000_100..2_000_110]), "{advances:?}");
}

#[test]
fn a_cluster_sleeps_until_its_deadline_is_near() {
    let values = ConfigValues { quiesce_ticks: 5, ..values() };
    let mut harness = Harness::new(1, settings(), values);
    harness.tick_until(RoleName::Leader);
    harness.run_jobs();
    raise_level(&mut harness);

    let deadline_ms = harness.now_ms + 10_000;
    harness.replica.deadline_changed(Some(deadline_ms));
    harness.advance_ms(200);
    assert!(harness.replica.is_quiescent());
    let wakes_at_ms = harness.replica.wakes_at_ms().unwrap();
    assert!((deadline_ms - 500..deadline_ms).contains(&wakes_at_ms), "{wakes_at_ms} for {deadline_ms}");

    let asleep_ms = wakes_at_ms - harness.now_ms;
    harness.sleep_ms(asleep_ms);
    harness.replica.wake();
    while harness.advances().is_empty() {
        harness.tick();
        assert!(!harness.replica.is_quiescent(), "it stays awake");
    }
    let advances = harness.advances();
    assert!((deadline_ms..deadline_ms + TICK_MS).contains(&advances[0]), "{advances:?} for {deadline_ms}");
}

/// An idle cluster, whose log is far ahead of the clock. Returns it with the time of its last entry.
fn idle_and_ahead() -> (Harness, u64) {
    const AHEAD_MS: u64 = 30 * 86_400_000;
    let mut harness = Harness::new(1, settings(), ConfigValues { quiesce_ticks: 5, ..values() });
    harness.tick_until(RoleName::Leader);
    harness.run_jobs();
    raise_level(&mut harness);

    harness.replica.deadline_changed(Some(0));
    let now = harness.now();
    harness.replica.tick(Now { wall_ms: AHEAD_MS, ..now });
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.advances(), [AHEAD_MS]);
    (harness, AHEAD_MS)
}

/// Lets the leader sleep until it wants to wake, and returns the time of the entry that it then appends.
fn sleep_until_advance(harness: &mut Harness) -> u64 {
    harness.advance_ms(200);
    assert!(harness.replica.is_quiescent());
    let asleep_ms = harness.replica.wakes_at_ms().unwrap() - harness.now_ms;
    harness.sleep_ms(asleep_ms);
    harness.replica.wake();

    let count = harness.advances().len();
    while harness.advances().len() == count {
        assert!(!harness.replica.is_quiescent(), "it stays awake");
        harness.tick();
    }
    harness.run_jobs();
    harness.advances()[count]
}

#[test]
fn a_timer_fires_in_an_idle_cluster_whose_log_is_ahead() {
    let (mut harness, last_ms) = idle_and_ahead();
    let start_ms = harness.now_ms;
    harness.replica.deadline_changed(Some(last_ms + 30_000));
    assert!(sleep_until_advance(&mut harness) >= last_ms + 30_000);
    let waited_ms = harness.now_ms - start_ms;
    assert!((33_300..33_400).contains(&waited_ms), "{waited_ms}");
}

#[test]
fn a_log_that_is_ahead_records_its_time_on_the_way_to_a_distant_deadline() {
    let (mut harness, last_ms) = idle_and_ahead();
    let seconds = [(); 2].map(|()| {
        // The harness clears the deadline with each advance.
        harness.replica.deadline_changed(Some(last_ms + 86_400_000));
        (sleep_until_advance(&mut harness) - last_ms) / 1000
    });
    assert_eq!(seconds, [300, 600]);
}

#[test]
fn the_archive_needs_an_advance_only_if_work_was_due() {
    let mut harness = Harness::alone(settings());
    raise_level(&mut harness);
    let mut unneeded_after_advance = |deadline_ms| {
        harness.replica.deadline_changed(Some(deadline_ms));
        harness.replica.present.own_ms = Some(harness.now_ms + 1);
        harness.tick();
        harness.run_jobs();
        harness.last().0 - harness.replica.archive_needs().0
    };
    assert_eq!([u64::MAX, u64::MAX, 0, u64::MAX].map(&mut unneeded_after_advance), [1, 2, 0, 1]);
}
