//! Chooses the time that a node assigns to new entries: its own clock, as long as that is plausible.
//!
//! Time in a log never goes backwards, so a clock that is a month ahead for one minute would put its clusters' time ahead
//! for many months. Nodes therefore exchange their time every five seconds, and a node whose clock is far from the
//! majority's uses the majority's time. Without a majority, a slow clock does less harm than a fast one, so the node
//! uses the earliest plausible clock.
//!
//! # When a jump is believed
//! A jump is a change of more than ten seconds against the monotonic clock.
//! - A jump backwards is believed at once, unless another clock contradicts it.
//! - A jump forwards is believed once it has held for five minutes on the monotonic clock, **even if all clocks share
//!   it**. A further jump restarts the wait. Meanwhile the earlier time runs on.
//! - It is believed at once if the kernel reports a suspend of that length, or if the earlier time was not plausible. A
//!   paused VM reports none, and waits.
//! - A node that starts cannot tell downtime from a jump. A cluster of one node gets its clock at once. The others get
//!   the first time on which two clocks agree, and until then continue from their logs, for at most five minutes.
//! - A time outside [`PLAUSIBLE_MS`] never replaces a plausible one. A node that knows only a time beyond it behaves as
//!   if its clock were not set, so its logs continue from their last entries.
//!
//! A cluster without peers on other nodes does not wait for other nodes to confirm the clock ([`Clocks`]).
//!
//! All clocks are compared by their *offset*: how far a wall clock is ahead of this node's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::machine::PLAUSIBLE_MS;
use crate::replica::Now;
use crate::types::{Incarnation, NodeAddr};

/// Clocks that differ by at most this much agree.
const MAX_DIFFERENCE_MS: u64 = 10_000;

/// The local clock is only compared again once it has drifted by this much.
const DRIFT_MS: u64 = 1_000;

/// Interval at which the time is sent to other nodes.
const SEND_INTERVAL_MS: u64 = 5_000;

/// How long another node's reported time remains valid.
const FORGET_AFTER_MS: u64 = 30_000;

/// How long a clock must stay ahead before it is trusted.
const ACCEPT_JUMP_AFTER_MS: u64 = 300_000;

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
    /// How long the host has been suspended since it booted, as far as that is accounted for.
    asleep_ms: Option<u64>,
    /// The peers whose logs are ahead, and have been logged as such.
    pub(crate) logs_ahead: BTreeSet<Incarnation>,
}

/// One moment, as the two kinds of clusters see it.
#[derive(Clone, Copy)]
pub(crate) struct Times {
    /// The time of clusters with peers on other nodes.
    pub(crate) compared: Now,
    /// The time of single-node clusters.
    pub(crate) lone: Now,
}

impl Times {
    /// Whether either time has jumped since `before`.
    pub(crate) fn has_jumped_since(self, before: Self) -> bool {
        let offsets = |times: Self| [times.compared, times.lone].map(|now| offset(now.wall_ms, now.monotonic_ms));
        offsets(self).into_iter().zip(offsets(before)).any(|(now, before)| has_drifted(now, before))
    }
}

impl Clocks {
    /// See [`Clock::new`] for `logged_ms`.
    pub(crate) fn new(node: &NodeAddr, clocks: Now, logged_ms: Option<u64>) -> Self {
        Self {
            compared: Clock::new(node.clone(), clocks, logged_ms),
            lone: Clock::new(node.clone(), clocks, None),
            asleep_ms: None,
            logs_ahead: BTreeSet::new(),
        }
    }

    /// Returns how long the host was suspended before these readings, if it was. Call it before [`correct`](Self::correct).
    /// `total_asleep_ms` takes system calls, so it is only asked after a jump.
    pub(crate) fn find_suspend(&mut self, clocks: Now, total_asleep_ms: impl FnOnce() -> u64) -> Option<u64> {
        if self.asleep_ms.is_some() && !has_drifted(self.lone.own, offset(clocks.wall_ms, clocks.monotonic_ms)) {
            return None;
        }
        let total_ms = total_asleep_ms();
        let asleep_ms = total_ms.saturating_sub(*self.asleep_ms.get_or_insert(total_ms));
        if asleep_ms < DRIFT_MS {
            return None;
        }

        self.asleep_ms = Some(total_ms);
        self.compared.skip(asleep_ms);
        self.lone.skip(asleep_ms);
        Some(asleep_ms)
    }

    /// The reading of the local clock, even if it is not trusted.
    pub(crate) fn own_ms(&self, monotonic_ms: u64) -> u64 {
        time_of(self.lone.own, monotonic_ms)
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
    /// Whether some clocks agreed when they were last compared.
    is_agreed: bool,
    /// Whether they have ever agreed. Before that, the trusted offset is only a guess.
    has_agreed: bool,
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
        let logged_ms = logged_ms.filter(|logged_ms| *logged_ms < PLAUSIBLE_MS.end);
        let confirmed = logged_ms.map(|logged_ms| offset(logged_ms, clocks.monotonic_ms));
        let trusted = confirmed.filter(|logged| differ(own, *logged)).unwrap_or(own);
        let (others, wrong) = (BTreeMap::new(), BTreeMap::new());
        Self {
            node,
            own,
            trusted,
            confirmed,
            is_agreed: false,
            has_agreed: false,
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
        if self.checked.is_some_and(|checked| !has_drifted(checked, self.own)) {
            self.trusted = self.own;
            return clocks;
        }

        let agreed = self.agreed(monotonic_ms);
        self.is_agreed = agreed.is_some();
        let chosen = match agreed {
            Some(agreed) => self.confirm(agreed, monotonic_ms),
            None => self.earliest_plausible(monotonic_ms),
        };
        if let Some(trusted) = chosen {
            self.trusted = trusted;
            self.doubted = None;
        }
        if time_of(self.trusted, monotonic_ms) >= PLAUSIBLE_MS.end {
            self.trusted = 0;
        }

        self.checked = Some(self.own).filter(|own| *own == self.trusted);
        Now { wall_ms: time_of(self.trusted, monotonic_ms), monotonic_ms }
    }

    /// Accounts for time that the monotonic clock has missed.
    fn skip(&mut self, missed_ms: u64) {
        self.trusted += Offset::from(missed_ms);
        self.confirmed = self.confirmed.map(|confirmed| confirmed + Offset::from(missed_ms));
        self.checked = None;
        self.others.clear();
    }

    /// Returns the offset on which the clocks agree, unless they have only just jumped forward together.
    fn confirm(&mut self, agreed: Offset, monotonic_ms: u64) -> Option<Offset> {
        let is_jump = self.has_agreed && is_plausible(self.trusted, monotonic_ms) && is_ahead(agreed, self.trusted);
        if is_jump && !self.has_held(agreed, monotonic_ms) {
            return None;
        }
        self.has_agreed = true;
        self.confirmed = Some(agreed);
        Some(agreed)
    }

    /// Whether a jump to this offset has lasted long enough to be believed.
    fn has_held(&mut self, offset: Offset, monotonic_ms: u64) -> bool {
        self.doubted.take_if(|doubted| differ(doubted.offset, offset));
        let doubted = self.doubted.get_or_insert(Reading { offset, at_ms: monotonic_ms });
        monotonic_ms - doubted.at_ms >= ACCEPT_JUMP_AFTER_MS
    }

    /// Returns the majority's offset, or else the local one if another clock agrees with it.
    fn agreed(&self, monotonic_ms: u64) -> Option<Offset> {
        let agreed = match self.majority(monotonic_ms) {
            Some(majority) => Some(if differ(majority, self.own) { majority } else { self.own }),
            None => self.recent(monotonic_ms).any(|other| !differ(other, self.own)).then_some(self.own),
        };
        // Hosts that lost power together might all restart in 1970.
        agreed.filter(|agreed| is_plausible(*agreed, monotonic_ms))
    }

    /// Returns the offset of the earliest plausible clock, unless that clock has only just jumped forward.
    fn earliest_plausible(&mut self, monotonic_ms: u64) -> Option<Offset> {
        let is_behind = |offset: Offset| self.confirmed.is_some_and(|confirmed| is_ahead(confirmed, offset));
        let all = self.recent(monotonic_ms).chain([self.own]);
        let plausible = all.filter(|offset| is_plausible(*offset, monotonic_ms) && !is_behind(*offset));
        let earliest = plausible.min().unwrap_or(self.own);
        let known = self.confirmed.map_or(self.trusted, |confirmed| confirmed.max(self.trusted));
        if !is_plausible(known, monotonic_ms) {
            return Some(earliest);
        }
        if !is_plausible(earliest, monotonic_ms) {
            return Some(self.trusted);
        }
        let is_believed = !is_ahead(earliest, known) || self.has_held(earliest, monotonic_ms);
        is_believed.then_some(earliest)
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
    /// ahead, and corrected ones with `None`. Without a majority that is believed, `trusted` is taken as the
    /// correct offset.
    fn find_wrong(&mut self, monotonic_ms: u64, trusted: Offset) -> Vec<(NodeAddr, Option<Offset>)> {
        let is_doubted = |majority: &Offset| self.has_agreed && is_ahead(*majority, trusted);
        let majority = self.majority(monotonic_ms).filter(|majority| !is_doubted(majority));
        let right = majority.filter(|majority| is_plausible(*majority, monotonic_ms)).unwrap_or(trusted);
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

/// Formats a duration in the largest unit of which it has at least two.
pub(crate) fn rough_duration(ms: u64) -> String {
    let units = [("years", 31_557_600_000), ("days", 86_400_000), ("h", 3_600_000), ("min", 60_000)];
    let (unit, unit_ms) = units.into_iter().find(|&(_, unit_ms)| ms >= 2 * unit_ms).unwrap_or(("s", 1_000));
    format!("{} {unit}", ms.saturating_add(unit_ms / 2) / unit_ms)
}

fn time_of(offset: Offset, monotonic_ms: u64) -> u64 {
    u64::try_from((offset + Offset::from(monotonic_ms)).max(0)).unwrap_or(u64::MAX)
}

fn has_drifted(one: Offset, other: Offset) -> bool {
    one.abs_diff(other) >= u128::from(DRIFT_MS)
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

fn is_plausible(offset: Offset, monotonic_ms: u64) -> bool {
    PLAUSIBLE_MS.contains(&time_of(offset, monotonic_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In 2026.
    const START_MS: u64 = 1_800_000_000_000;
    const MONTH_MS: u64 = 30 * 86_400_000;
    const MINUTE_MS: u64 = 60_000;
    /// Beyond the range of IDs.
    const CENTURY_MS: u64 = 1_200 * MONTH_MS;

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
        // The other nodes have been silent for a long time.
        assert_eq!(clock.majority(3_000 + FORGET_AFTER_MS), None);
    }

    #[test]
    fn a_jump_that_all_clocks_share_is_reported_and_believed_only_after_five_minutes() {
        for others in [1, 2] {
            let (right, ahead) = (vec![0; others], vec![MONTH_MS.cast_signed(); others]);
            let mut clock = clock();
            assert_eq!(times(&mut clock, [0, 1, 2], 0, &right), [0, 1, 2]);
            assert_eq!(times(&mut clock, [3, 4, 7], MONTH_MS, &ahead), [3, 4, 7]);
            assert_eq!(clock.find_wrong(7 * MINUTE_MS, clock.trusted).len(), 1 + others);

            assert_eq!(times(&mut clock, [8, 9, 10], 0, &right), [8, 9, 10]);
            assert_eq!(times(&mut clock, [11, 15, 16], MONTH_MS, &ahead), [11, 15, 16 + MONTH_MS / MINUTE_MS]);
        }
    }

    #[test]
    fn a_time_that_would_use_up_the_ids_is_never_used() {
        let others = [CENTURY_MS.cast_signed(); 2];
        assert_eq!(times(&mut clock(), [0, 5, 60], CENTURY_MS, &others), [0, 5, 60]);

        for logged_ms in [None, Some(START_MS), Some(START_MS + CENTURY_MS)] {
            let own = |monotonic_ms| Now { wall_ms: START_MS + CENTURY_MS + monotonic_ms, monotonic_ms };
            let mut clocks = Clocks::new(&node(1), own(0), logged_ms);
            for monotonic_ms in [0, 60 * MINUTE_MS] {
                let Times { compared, lone } = clocks.correct(own(monotonic_ms));
                assert!(compared.wall_ms.max(lone.wall_ms) <= START_MS + monotonic_ms, "{logged_ms:?}");
            }
            let right = Now { wall_ms: START_MS + 61 * MINUTE_MS, monotonic_ms: 61 * MINUTE_MS };
            let Times { compared, lone } = clocks.correct(right);
            assert_eq!([compared, lone], [right; 2]);
        }
    }

    #[test]
    fn a_suspend_that_the_kernel_reports_is_believed_at_once() {
        let at = |ahead_ms, monotonic_ms| Now { wall_ms: START_MS + ahead_ms + monotonic_ms, monotonic_ms };
        let mut clocks = Clocks::new(&node(1), at(0, 0), None);
        assert_eq!(clocks.find_suspend(at(0, 0), || MINUTE_MS), None, "it was before the start");
        let before = clocks.correct(at(0, 0));

        assert_eq!(clocks.find_suspend(at(MONTH_MS, 1), || MINUTE_MS + MONTH_MS), Some(MONTH_MS));
        let after = clocks.correct(at(MONTH_MS, 1));
        assert_eq!([after.compared, after.lone], [at(MONTH_MS, 1); 2]);
        assert!(after.has_jumped_since(before));

        assert_eq!(clocks.find_suspend(at(2 * MONTH_MS, 2), || MINUTE_MS + MONTH_MS), None);
        assert!(!clocks.correct(at(2 * MONTH_MS, 2)).has_jumped_since(after));
    }
}
