//! Chooses the time that a node assigns to new entries: its own clock, as long as that is plausible.
//!
//! Time in a log never goes backwards, so a clock that is a month ahead for one minute would freeze its clusters' time
//! for a month. Nodes therefore exchange their time every few seconds, and a node whose clock is far from the
//! majority's uses the majority's time. Without a majority, a slow clock does less harm than a fast one, so the node
//! uses the earliest plausible clock. If that clock jumps forward, the node accepts the new time only after five
//! minutes.
//!
//! A cluster without peers on other nodes does not wait for other nodes to confirm the clock ([`Clocks`]).
//!
//! All clocks are compared by their *offset*: how far a wall clock is ahead of this node's monotonic clock.

use std::collections::BTreeMap;

use crate::replica::Now;
use crate::types::NodeAddr;

/// Clocks that differ by at most this much agree.
const MAX_DIFFERENCE_MS: u64 = 10_000;

/// The local clock is only compared again once it has drifted by this much.
const DRIFT_MS: u64 = 1_000;

/// Interval at which the time is sent to other nodes.
const SEND_INTERVAL_MS: u64 = 5_000;

/// How long another node's reported time remains valid.
const FORGET_AFTER_MS: u64 = 30_000;

/// How long an unconfirmed clock must stay ahead before it is trusted.
const ACCEPT_JUMP_AFTER_MS: u64 = 300_000;

/// The start of 2025. An earlier time means that the host's clock has not been set yet.
const EARLIEST_MS: u64 = 1_735_689_600_000;

/// Maximum number of nodes whose clocks are tracked.
const MAX_NODES: usize = 1024;

/// How far a wall clock is ahead of this node's monotonic clock, in milliseconds.
type Offset = i128;

/// The clocks that a node's clusters take their time from.
pub(crate) struct Clocks {
    /// For clusters with peers on other nodes.
    pub(crate) compared: Clock,
    /// For single-node clusters, while no other node confirms a time. It never receives the times of other nodes.
    lone: Clock,
}

/// One moment, as the two kinds of clusters see it.
#[derive(Clone, Copy)]
pub(crate) struct Times {
    /// The time of clusters with peers on other nodes.
    pub(crate) compared: Now,
    /// The time of single-node clusters.
    pub(crate) lone: Now,
}

impl Clocks {
    /// See [`Clock::new`] for `logged_ms`.
    pub(crate) fn new(node: &NodeAddr, clocks: Now, logged_ms: Option<u64>) -> Self {
        Self { compared: Clock::new(node.clone(), clocks, logged_ms), lone: Clock::new(node.clone(), clocks, None) }
    }

    /// Returns the times to use, given the readings of this node's clocks.
    pub(crate) fn correct(&mut self, clocks: Now) -> Times {
        let (compared, lone) = (self.compared.correct(clocks), self.lone.correct(clocks));
        Times { compared, lone: if self.compared.is_agreed { compared } else { lone } }
    }

    /// Like [`Clock::find_wrong`], but logs that are older than the local clock are not enough to report it as wrong.
    pub(crate) fn find_wrong(&mut self, monotonic_ms: u64) -> Vec<(NodeAddr, Option<Offset>)> {
        let trusted = if self.compared.others.is_empty() { self.lone.trusted } else { self.compared.trusted };
        self.compared.find_wrong(monotonic_ms, trusted)
    }
}

/// This node's clock, compared with those of other nodes.
pub(crate) struct Clock {
    node: NodeAddr,
    /// The offset of the local clock.
    own: Offset,
    /// The offset in use.
    trusted: Offset,
    /// The offset on which the clocks last agreed, or that of the logs at startup. A clock that is behind it is wrong.
    confirmed: Option<Offset>,
    /// Whether another node confirmed the trusted offset when the clocks were last compared.
    is_agreed: bool,
    /// The local offset when it was last verified. Comparing all clocks in every round would be too expensive.
    checked: Option<Offset>,
    /// The first reading of a clock that is ahead of the trusted time and not yet accepted.
    doubted: Option<Reading>,
    others: BTreeMap<NodeAddr, Reading>,
    /// When the time was last sent to other nodes.
    sent_at_ms: Option<u64>,
    /// The nodes whose clocks are wrong, and by how much: positive if ahead.
    wrong: BTreeMap<NodeAddr, Offset>,
}

/// One reading of a clock.
struct Reading {
    offset: Offset,
    at_ms: u64,
}

impl Clock {
    /// `logged_ms` is the newest time in the logs of clusters whose other nodes will soon report their time. If the
    /// local clock is far ahead of it, either the node was down for a long time or its clock is wrong. Time then
    /// continues from the logged time until another node confirms the clock.
    fn new(node: NodeAddr, clocks: Now, logged_ms: Option<u64>) -> Self {
        let own = offset(clocks.wall_ms, clocks.monotonic_ms);
        let confirmed = logged_ms.map(|logged_ms| offset(logged_ms, clocks.monotonic_ms));
        let trusted = confirmed.filter(|logged| differ(own, *logged)).unwrap_or(own);
        let (others, wrong) = (BTreeMap::new(), BTreeMap::new());
        Self {
            node,
            own,
            trusted,
            confirmed,
            is_agreed: false,
            checked: None,
            doubted: None,
            others,
            sent_at_ms: None,
            wrong,
        }
    }

    /// Returns the time to use, given the readings of this node's clocks.
    fn correct(&mut self, clocks: Now) -> Now {
        let Now { wall_ms, monotonic_ms } = clocks;
        self.own = offset(wall_ms, monotonic_ms);
        if self.checked.is_some_and(|checked| checked.abs_diff(self.own) < u128::from(DRIFT_MS)) {
            self.trusted = self.own;
            return clocks;
        }
        let agreed = self.agreed(monotonic_ms);
        self.is_agreed = agreed.is_some();
        self.confirmed = agreed.or(self.confirmed);
        if let Some(trusted) = agreed.or_else(|| self.earliest_plausible(monotonic_ms)) {
            self.trusted = trusted;
            self.doubted = None;
        }
        self.checked = Some(self.own).filter(|own| *own == self.trusted);
        let wall_ms = u64::try_from(self.trusted + Offset::from(monotonic_ms)).unwrap_or(0);
        Now { wall_ms, monotonic_ms }
    }

    /// Returns the majority's offset, or else the local one if another clock agrees with it.
    fn agreed(&self, monotonic_ms: u64) -> Option<Offset> {
        let agreed = match self.majority(monotonic_ms) {
            Some(majority) => Some(if differ(majority, self.own) { majority } else { self.own }),
            None => self.recent(monotonic_ms).any(|other| !differ(other, self.own)).then_some(self.own),
        };
        // Hosts that lost power together might all restart in 1970.
        agreed.filter(|agreed| is_set(*agreed, monotonic_ms))
    }

    /// Returns the offset of the earliest plausible clock, unless that clock has only just jumped forward.
    fn earliest_plausible(&mut self, monotonic_ms: u64) -> Option<Offset> {
        let is_behind = |offset: Offset| self.confirmed.is_some_and(|confirmed| is_ahead(confirmed, offset));
        let all = self.recent(monotonic_ms).chain([self.own]);
        let plausible = all.filter(|offset| is_set(*offset, monotonic_ms) && !is_behind(*offset));
        let earliest = plausible.min().unwrap_or(self.own);
        let known = self.confirmed.map_or(self.trusted, |confirmed| confirmed.max(self.trusted));
        if !is_set(known, monotonic_ms) {
            return Some(earliest);
        }
        if !is_set(earliest, monotonic_ms) {
            return Some(self.trusted);
        }
        self.doubted.take_if(|doubted| differ(doubted.offset, earliest));
        let doubted = self.doubted.get_or_insert(Reading { offset: earliest, at_ms: monotonic_ms });
        (!is_ahead(earliest, known) || monotonic_ms - doubted.at_ms >= ACCEPT_JUMP_AFTER_MS).then_some(earliest)
    }

    /// Returns the median offset, if there are more than two clocks including the local one, and most agree with it.
    fn majority(&self, monotonic_ms: u64) -> Option<Offset> {
        let mut offsets: Vec<_> = self.recent(monotonic_ms).chain([self.own]).collect();
        offsets.sort_unstable();
        let median = offsets[offsets.len() / 2];
        let agreeing = offsets.iter().filter(|offset| !differ(**offset, median)).count();
        (offsets.len() > 2 && agreeing > offsets.len() / 2).then_some(median)
    }

    /// Returns the offsets of the other nodes that have reported their time recently.
    fn recent(&self, monotonic_ms: u64) -> impl Iterator<Item = Offset> {
        let is_recent = move |reading: &&Reading| monotonic_ms.saturating_sub(reading.at_ms) < FORGET_AFTER_MS;
        self.others.values().filter(is_recent).map(|reading| reading.offset)
    }

    /// Records a node's reported time. Reports from this node are ignored: it connects to itself if it has hosted two
    /// peers of a cluster.
    pub(crate) fn received(&mut self, node: &NodeAddr, wall_ms: u64, monotonic_ms: u64) {
        self.checked = None;
        if *node != self.node && (self.others.len() < MAX_NODES || self.others.contains_key(node)) {
            self.others.insert(node.clone(), Reading { offset: offset(wall_ms, monotonic_ms), at_ms: monotonic_ms });
        }
    }

    /// Whether it is time to send the time to other nodes. If so, also restarts the interval.
    pub(crate) fn is_send_due(&mut self, monotonic_ms: u64) -> bool {
        let is_due = self.sent_at_ms.is_none_or(|at_ms| monotonic_ms.saturating_sub(at_ms) >= SEND_INTERVAL_MS);
        if is_due {
            self.sent_at_ms = Some(monotonic_ms);
            self.others.retain(|_, reading| monotonic_ms.saturating_sub(reading.at_ms) < FORGET_AFTER_MS);
        }
        is_due
    }

    /// Updates the set of nodes with wrong clocks, and returns the changes: newly wrong nodes with how far they are
    /// ahead, and corrected ones with `None`. Without a majority, `trusted` is taken as the correct offset.
    fn find_wrong(&mut self, monotonic_ms: u64, trusted: Offset) -> Vec<(NodeAddr, Option<Offset>)> {
        let right = self.majority(monotonic_ms).unwrap_or(trusted);
        let all = self.others.iter().map(|(node, reading)| (node, reading.offset)).chain([(&self.node, self.own)]);
        let wrong = all.filter(|(_, offset)| differ(*offset, right));
        let wrong = wrong.map(|(node, offset)| (node.clone(), offset - right));
        let before = std::mem::replace(&mut self.wrong, wrong.collect());
        let new = self.wrong.iter().filter(|(node, _)| !before.contains_key(*node));
        let new = new.map(|(node, ahead)| (node.clone(), Some(*ahead)));
        let corrected = before.keys().filter(|node| !self.wrong.contains_key(*node)).map(|node| (node.clone(), None));
        new.chain(corrected).collect()
    }

    /// Returns how far the local clock is ahead of the majority, in milliseconds, or `None` if there is no majority.
    pub(crate) fn ahead_of_majority_ms(&self, monotonic_ms: u64) -> Option<i64> {
        let ahead = self.own - self.majority(monotonic_ms)?;
        Some(i64::try_from(ahead).unwrap_or(if ahead > 0 { i64::MAX } else { i64::MIN }))
    }

    /// The warnings for `zraft status`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.wrong.iter().map(|(node, ahead)| warning(node, *ahead)).collect()
    }
}

/// Formats the warning for a node whose clock is `ahead` milliseconds fast, or slow if that is negative.
pub(crate) fn warning(node: &NodeAddr, ahead: Offset) -> String {
    let direction = if ahead > 0 { "ahead" } else { "behind" };
    format!(
        "the clock of {node} is {} s {direction}: set it, and keep it synchronized with NTP",
        ahead.unsigned_abs() / 1000
    )
}

fn offset(wall_ms: u64, monotonic_ms: u64) -> Offset {
    Offset::from(wall_ms) - Offset::from(monotonic_ms)
}

fn differ(one: Offset, other: Offset) -> bool {
    one.abs_diff(other) > u128::from(MAX_DIFFERENCE_MS)
}

fn is_ahead(one: Offset, other: Offset) -> bool {
    one > other && differ(one, other)
}

fn is_set(offset: Offset, monotonic_ms: u64) -> bool {
    offset + Offset::from(monotonic_ms) >= Offset::from(EARLIEST_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In 2026.
    const START_MS: u64 = 1_800_000_000_000;
    const MONTH_MS: u64 = 30 * 86_400_000;
    const MINUTE_MS: u64 = 60_000;

    fn node(number: u64) -> NodeAddr {
        format!("h{number}:7400").parse().unwrap()
    }

    fn clock() -> Clock {
        Clock::new(node(1), Now { wall_ms: START_MS, monotonic_ms: 0 }, None)
    }

    /// The time since the start that a node uses at `monotonic_ms` when its own clock is ahead by `ahead_ms`.
    fn time(clock: &mut Clock, monotonic_ms: u64, ahead_ms: u64) -> u64 {
        clock.correct(Now { wall_ms: START_MS + monotonic_ms + ahead_ms, monotonic_ms }).wall_ms - START_MS
    }

    #[test]
    fn a_single_node_accepts_a_forward_jump_only_after_five_minutes() {
        let mut clock = clock();
        assert_eq!(time(&mut clock, 1_000, MAX_DIFFERENCE_MS), 1_000 + MAX_DIFFERENCE_MS, "a small correction");
        for second in 2..60 {
            assert_eq!(time(&mut clock, second * 1_000, MONTH_MS), second * 1_000 + MAX_DIFFERENCE_MS);
        }
        assert_eq!(time(&mut clock, MINUTE_MS, 0), MINUTE_MS, "a wrong minute has no effect");
        assert_eq!(time(&mut clock, 2 * MINUTE_MS, MONTH_MS), 2 * MINUTE_MS);
        assert_eq!(time(&mut clock, 6 * MINUTE_MS, MONTH_MS), 6 * MINUTE_MS);
        assert_eq!(time(&mut clock, 7 * MINUTE_MS, MONTH_MS), 7 * MINUTE_MS + MONTH_MS);
        assert_eq!(time(&mut clock, 8 * MINUTE_MS, 0), 8 * MINUTE_MS, "back at once: the log's time never goes back");
    }

    #[test]
    fn a_host_whose_clock_was_not_set_accepts_the_first_plausible_time() {
        let mut clock = Clock::new(node(1), Now { wall_ms: 5_000, monotonic_ms: 0 }, None);
        assert_eq!(clock.correct(Now { wall_ms: 6_000, monotonic_ms: 1_000 }).wall_ms, 6_000);
        assert_eq!(clock.correct(Now { wall_ms: START_MS, monotonic_ms: 2_000 }).wall_ms, START_MS);
    }

    #[test]
    fn a_node_that_starts_far_ahead_of_its_log_uses_the_logs_time_until_it_hears_others() {
        for others_ahead_ms in [0, MONTH_MS] {
            let mut clock = Clock::new(node(1), Now { wall_ms: START_MS + MONTH_MS, monotonic_ms: 0 }, Some(START_MS));
            assert_eq!(time(&mut clock, 1_000, MONTH_MS), 1_000);
            for number in [2, 3] {
                clock.received(&node(number), START_MS + others_ahead_ms + 2_000, 2_000);
            }
            assert_eq!(time(&mut clock, 2_000, MONTH_MS), 2_000 + others_ahead_ms, "wrong, or away for a month");
        }
    }

    #[test]
    fn a_single_node_cluster_uses_the_local_clock_unless_a_majority_contradicts_it() {
        for others_ahead_ms in [0, MONTH_MS] {
            let own = |monotonic_ms| Now { wall_ms: START_MS + MONTH_MS + monotonic_ms, monotonic_ms };
            let mut clocks = Clocks::new(&node(1), own(0), Some(START_MS));
            let times = clocks.correct(own(1_000));
            assert_eq!((times.compared.wall_ms, times.lone.wall_ms), (START_MS + 1_000, own(1_000).wall_ms));
            assert_eq!(clocks.find_wrong(1_000), [], "nothing speaks against the clock yet");
            for number in [2, 3] {
                clocks.compared.received(&node(number), START_MS + others_ahead_ms + 2_000, 2_000);
            }
            assert_eq!(clocks.correct(own(2_000)).lone.wall_ms, START_MS + others_ahead_ms + 2_000);
        }
    }

    /// Returns the time since the start that a node uses at each of these minutes, given how far each clock is ahead.
    fn times(clock: &mut Clock, minutes: [u64; 3], own_ahead_ms: u64, others_ahead_ms: &[i64]) -> [u64; 3] {
        minutes.map(|minute| {
            let now_ms = minute * MINUTE_MS;
            for (number, ahead_ms) in (2..).zip(others_ahead_ms) {
                clock.received(&node(number), (START_MS + now_ms).strict_add_signed(*ahead_ms), now_ms);
            }
            time(clock, now_ms, own_ahead_ms) / MINUTE_MS
        })
    }

    #[test]
    fn a_clock_that_starts_ahead_is_not_used_while_any_other_is_right() {
        let day_ms = 86_400_000;
        let unset_ms = -START_MS.cast_signed();
        for others_ahead_ms in [&[0][..], &[0, 20 * day_ms], &[0, -3 * day_ms], &[0, unset_ms], &[0, 90 * day_ms]] {
            let mut clock = Clock::new(node(1), Now { wall_ms: START_MS + MONTH_MS, monotonic_ms: 0 }, Some(START_MS));
            assert_eq!(times(&mut clock, [0, 1, 60], MONTH_MS, others_ahead_ms), [0, 1, 60], "{others_ahead_ms:?}");
        }
        let mut new = Clock::new(node(1), Now { wall_ms: START_MS + MONTH_MS, monotonic_ms: 0 }, None);
        assert_eq!(times(&mut new, [0, 1, 60], MONTH_MS, &[0]), [0, 1, 60], "a node without logs");
    }

    #[test]
    fn after_downtime_an_agreeing_clock_is_trusted_immediately_and_the_earliest_one_later() {
        let back =
            |ahead_ms| Clock::new(node(1), Now { wall_ms: START_MS + ahead_ms, monotonic_ms: 0 }, Some(START_MS));
        let hour_ms = 60 * MINUTE_MS;
        assert_eq!(times(&mut back(hour_ms), [0, 1, 5], hour_ms, &[hour_ms.cast_signed()]), [60, 61, 65]);
        assert_eq!(times(&mut back(MONTH_MS), [0, 1, 5], MONTH_MS, &[hour_ms.cast_signed()]), [0, 1, 65]);
    }

    #[test]
    fn an_unconfirmed_clock_is_abandoned_when_another_node_disagrees() {
        let mut clock = Clock::new(node(1), Now { wall_ms: START_MS + MONTH_MS, monotonic_ms: 0 }, Some(START_MS));
        assert_eq!(times(&mut clock, [0, 4, 5], MONTH_MS, &[]), [0, 4, 5 + MONTH_MS / MINUTE_MS]);
        assert_eq!(times(&mut clock, [6, 7, 60], MONTH_MS, &[0]), [6, 7, 60]);
    }

    #[test]
    fn a_node_does_not_confirm_its_own_clock() {
        let mut clock = clock();
        clock.received(&node(1), START_MS + MONTH_MS, 0);
        assert_eq!(time(&mut clock, 1_000, MONTH_MS), 1_000);
    }

    #[test]
    fn a_second_jump_restarts_the_waiting_period() {
        let mut clock = clock();
        assert_eq!(times(&mut clock, [0, 1, 4], 60 * MINUTE_MS, &[]), [0, 1, 4]);
        assert_eq!(times(&mut clock, [5, 9, 10], MONTH_MS, &[]), [5, 9, 10 + MONTH_MS / MINUTE_MS]);
    }

    #[test]
    fn one_of_two_clocks_that_falls_behind_is_not_followed() {
        let mut clock = clock();
        assert_eq!(times(&mut clock, [0, 1, 2], 0, &[0]), [0, 1, 2]);
        assert_eq!(times(&mut clock, [3, 4, 60], 0, &[-MONTH_MS.cast_signed()]), [3, 4, 60]);
    }

    #[test]
    fn a_moment_at_1970_does_not_make_the_next_time_plausible() {
        let mut clock = clock();
        assert_eq!(clock.correct(Now { wall_ms: 5_000, monotonic_ms: 1_000 }).wall_ms, START_MS + 1_000);
        assert_eq!(time(&mut clock, 2_000, MONTH_MS), 2_000);
    }

    #[test]
    fn a_clock_far_from_the_majority_is_not_used_and_is_reported() {
        let mut clock = clock();
        let receive = |clock: &mut Clock, now_ms, number| clock.received(&node(number), START_MS + now_ms, now_ms);
        receive(&mut clock, 0, 2);
        receive(&mut clock, 0, 3);
        // This also holds if it was wrong from the start.
        assert_eq!(time(&mut clock, 1_000, MONTH_MS), 1_000);
        assert_eq!(clock.find_wrong(1_000, clock.trusted), [(node(1), Some(Offset::from(MONTH_MS)))]);
        assert_eq!(clock.find_wrong(1_000, clock.trusted), [], "it is known");
        assert!(clock.warnings()[0].contains("h1:7400 is 2592000 s ahead"), "{:?}", clock.warnings());
        assert_eq!(time(&mut clock, 2_000, 0), 2_000);
        assert_eq!(clock.find_wrong(2_000, clock.trusted), [(node(1), None)]);
        clock.received(&node(3), START_MS + MONTH_MS, 3_000);
        assert_eq!(time(&mut clock, 3_000, 0), 3_000, "another node is wrong");
        assert_eq!(clock.find_wrong(3_000, clock.trusted), [(node(3), Some(Offset::from(MONTH_MS) - 3_000))]);
        // The majority has jumped: this host was suspended.
        clock.received(&node(2), START_MS + MONTH_MS + 4_000, 4_000);
        clock.received(&node(3), START_MS + MONTH_MS + 4_000, 4_000);
        assert_eq!(time(&mut clock, 4_000, MONTH_MS), 4_000 + MONTH_MS);
        // The other nodes have been silent for a long time.
        assert_eq!(clock.majority(4_000 + FORGET_AFTER_MS), None);
    }
}
