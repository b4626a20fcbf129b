//! Keepalive: pings, and whether the client may rely on its session being alive.

use std::collections::VecDeque;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

/// The client's side of a session's timeout.
///
/// The leader expires a session after it has heard nothing for the timeout, counted from when the last message
/// *arrived*. The client counts from when that message was *sent*, which is earlier. So while the client considers the
/// session alive, it is.
///
/// Only what a majority has confirmed counts: a pong, an attached stream, the reply to a write. The answer to a query
/// does not: the entry that expires the session may already be in the log, after the index that was read. A
/// trigger can revoke a lease, so while triggers are being armed on a new stream, only an answer behind theirs counts.
///
/// On a slow link, a ping or its pong can wait behind data. The stream has not stalled while anything arrives on it,
/// but only the leader's answer confirms the session. So after half of the timeout, a ping is sent *out of band*. A
/// request to resume can wait behind data too, so those pings continue without a stream. They then only postpone the expiry.
#[derive(Debug)]
pub(super) struct Keepalive {
    timeout_ms: u64,
    /// When the latest confirmed message was sent.
    confirmed_at_ms: Option<u64>,
    is_suspended: bool,
    /// Whether triggers were sent on this stream, and no pong has shown yet that they are armed.
    is_rearming: bool,
    /// The unanswered pings on this stream: number and send time, oldest first.
    pings: VecDeque<(u64, u64)>,
    last_number: u64,
    /// When a ping was last sent on this stream.
    pinged_at_ms: u64,
    /// When one was last sent out of band.
    out_of_band_at_ms: u64,
    /// When anything last arrived on the stream, as far as that was reported.
    progress_at_ms: u64,
    /// How long the loss of a packet can hold up the stream.
    repair_ms: u64,
}

/// Whether the client has lost or regained the certainty that its session is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LivenessChange {
    Suspended,
    Resumed,
}

impl Keepalive {
    /// Pings per session timeout, if nothing else confirms the session.
    const PINGS_PER_TIMEOUT: u64 = 4;
    /// Maximum interval between pings, whatever the session timeout.
    const MAX_INTERVAL_MS: u64 = 5000;
    /// Maximum interval between pings while a call is waiting for an answer, so that a hung node is noticed soon.
    const MAX_BUSY_INTERVAL_MS: u64 = 500;
    /// How long a ping may stay unanswered, without progress, before the stream counts as stalled, unless the link is slow.
    const MAX_SILENCE_MS: u64 = 2000;
    /// Maximum number of unanswered pings.
    const MAX_PINGS: usize = 4;
    /// Idle sessions ping slightly early, at a multiple of this. The pings of many then arrive together, and the leader
    /// confirms them with one round of heartbeats.
    const SLOT_MS: u64 = 50;
    /// Shorter intervals are kept exactly.
    const MIN_SLOTTED_INTERVAL_MS: u64 = 1000;

    /// An origin for a session's clock, which gives it the same slots as others. Those on other machines have them too, as
    /// far as their wall clocks agree.
    pub(super) fn clock_origin() -> Instant {
        // Simulated time has no wall clock, and its runs must be reproducible.
        if cfg!(test) {
            return Instant::now();
        }
        let in_second_us = u64::from(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_micros());
        Instant::now() - Duration::from_micros(in_second_us % (Self::SLOT_MS * 1000))
    }

    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            confirmed_at_ms: None,
            is_suspended: false,
            is_rearming: false,
            pings: VecDeque::new(),
            last_number: 0,
            pinged_at_ms: 0,
            out_of_band_at_ms: 0,
            progress_at_ms: 0,
            repair_ms: 0,
        }
    }

    fn interval_ms(&self) -> u64 {
        (self.timeout_ms / Self::PINGS_PER_TIMEOUT).clamp(1, Self::MAX_INTERVAL_MS)
    }

    /// Records that the cluster has confirmed a message that was sent at this time.
    pub(super) fn confirmed(&mut self, sent_at_ms: u64) {
        self.confirmed_at_ms = self.confirmed_at_ms.max(Some(sent_at_ms));
    }

    /// A node serves the session on a stream that was requested at this time.
    pub(super) fn attached(&mut self, requested_at_ms: u64, has_triggers: bool) {
        self.is_rearming = has_triggers;
        self.out_of_band_at_ms = 0;
        self.confirmed_out_of_band(requested_at_ms);
    }

    /// Like [`confirmed`](Self::confirmed), for a message that might have arrived before the stream's requests.
    pub(super) fn confirmed_out_of_band(&mut self, sent_at_ms: u64) {
        if !self.is_rearming {
            self.confirmed(sent_at_ms);
        }
    }

    /// Forgets the pings of a stream that has ended.
    pub(super) fn detached(&mut self) {
        self.pings.clear();
        self.pinged_at_ms = 0;
    }

    fn next_ping_ms(&self, is_busy: bool) -> Option<u64> {
        if self.is_rearming && self.pings.is_empty() {
            return Some(0);
        }
        let last = self.confirmed_at_ms?.max(self.pinged_at_ms);
        let max_interval_ms = if is_busy { Self::MAX_BUSY_INTERVAL_MS } else { u64::MAX };
        let interval_ms = self.interval_ms().min(max_interval_ms);
        let mut due_ms = last + interval_ms;
        if interval_ms >= Self::MIN_SLOTTED_INTERVAL_MS {
            due_ms -= due_ms % Self::SLOT_MS;
        }
        (self.pings.len() < Self::MAX_PINGS).then_some(due_ms)
    }

    /// Whether to send a ping now. `is_busy`: a call waits for an answer.
    pub(super) fn is_ping_due(&self, is_busy: bool, now_ms: u64) -> bool {
        self.next_ping_ms(is_busy).is_some_and(|at| at <= now_ms)
    }

    /// Records that a ping is sent, and returns its number.
    pub(super) fn ping(&mut self, now_ms: u64) -> u64 {
        self.last_number += 1;
        self.pinged_at_ms = now_ms;
        self.pings.push_back((self.last_number, now_ms));
        self.last_number
    }

    pub(super) fn pong(&mut self, number: u64) {
        let Some(at) = self.pings.iter().position(|(ping, _)| *ping == number) else { return };
        let sent_at_ms = self.pings[at].1;
        self.pings.drain(..=at);
        self.is_rearming = false;
        self.confirmed(sent_at_ms);
    }

    fn next_out_of_band_ms(&self) -> Option<u64> {
        Some(self.confirmed_at_ms?.max(self.out_of_band_at_ms) + (self.timeout_ms / 2).max(1))
    }

    /// Returns whether a ping is due out of band, and records it as sent. Its answer [confirms](Self::confirmed) this
    /// time.
    pub(super) fn ping_out_of_band(&mut self, now_ms: u64) -> bool {
        let is_due = self.next_out_of_band_ms().is_some_and(|at| at <= now_ms);
        if is_due {
            self.out_of_band_at_ms = now_ms;
        }
        is_due
    }

    /// How long a ping out of band may stay unanswered. Half of the timeout has passed, and some must be left to find
    /// another node.
    pub(super) fn out_of_band_timeout(&self) -> Duration {
        Duration::from_millis(self.repair_ms.min(self.timeout_ms / 5 * 2).max(self.timeout_ms / 4))
    }

    /// Whether nothing has been confirmed since a ping was sent out of band at this time.
    pub(super) fn is_unconfirmed_since(&self, sent_at_ms: u64) -> bool {
        self.confirmed_at_ms.is_some_and(|at| at + self.timeout_ms / 2 <= sent_at_ms)
    }

    /// Records that something has arrived on the stream at this time, for any of its users, and how long a loss can hold
    /// up what follows.
    pub(super) fn progressed(&mut self, at_ms: u64, repair_ms: u64) {
        self.progress_at_ms = at_ms;
        self.repair_ms = repair_ms;
    }

    /// Whether a ping is unanswered.
    pub(super) fn is_waiting(&self) -> bool {
        !self.pings.is_empty()
    }

    fn stalls_at_ms(&self) -> Option<u64> {
        let silence_ms = Self::MAX_SILENCE_MS.max(self.repair_ms).min(2 * self.interval_ms());
        self.pings.front().map(|(_, sent_at_ms)| self.progress_at_ms.max(*sent_at_ms) + silence_ms)
    }

    /// Whether the oldest ping has been unanswered for too long.
    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.stalls_at_ms().is_some_and(|at| at <= now_ms)
    }

    /// The time until which the session is certainly alive.
    pub(super) fn alive_until_ms(&self) -> Option<u64> {
        self.confirmed_at_ms.map(|at| at + self.timeout_ms)
    }

    /// Whether the session may have expired, or is about to. If a write went out now on a stream that has broken
    /// meanwhile, nobody could tell whether it has run.
    pub(super) fn holds_writes(&self, now_ms: u64) -> bool {
        self.alive_until_ms().is_some_and(|until_ms| until_ms <= now_ms + self.timeout_ms / 10)
    }

    /// Returns whether the session has become suspended or has resumed since the last call.
    pub(super) fn liveness_change(&mut self, now_ms: u64) -> Option<LivenessChange> {
        let is_suspended = self.alive_until_ms()? <= now_ms;
        let has_changed = std::mem::replace(&mut self.is_suspended, is_suspended) != is_suspended;
        has_changed.then_some(if is_suspended { LivenessChange::Suspended } else { LivenessChange::Resumed })
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// When the next ping, stall or suspension is due. `is_attached`: there is a stream for pings.
    pub(super) fn deadline_ms(&self, is_attached: bool, is_busy: bool) -> Option<u64> {
        let of_session = if self.is_suspended { None } else { self.alive_until_ms() };
        let next_ping_ms = if is_attached { self.next_ping_ms(is_busy) } else { None };
        [of_session, next_ping_ms, self.next_out_of_band_ms(), self.stalls_at_ms()].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_counts_from_when_the_last_confirmed_message_was_sent() {
        let mut keepalive = Keepalive::new(1000);
        assert_eq!(
            (keepalive.liveness_change(u64::MAX), keepalive.deadline_ms(true, false)),
            (None, None),
            "no timeout runs before the session is open"
        );
        keepalive.confirmed(100);
        assert!(!keepalive.is_ping_due(false, 349) && keepalive.is_ping_due(false, 350));
        let number = keepalive.ping(350);
        assert!(!keepalive.is_ping_due(false, 599) && keepalive.is_ping_due(false, 600));
        keepalive.pong(number);
        assert_eq!(keepalive.liveness_change(1349), None, "the ping was sent at 350");
        assert_eq!(keepalive.liveness_change(1350), Some(LivenessChange::Suspended));
        assert_eq!(keepalive.liveness_change(1351), None);
        keepalive.confirmed(300);
        assert_eq!(keepalive.liveness_change(1351), None, "the confirmation is too old");
        keepalive.confirmed(1340);
        assert_eq!(keepalive.liveness_change(1351), Some(LivenessChange::Resumed));
    }

    #[test]
    fn a_stream_without_pongs_has_stalled() {
        let mut keepalive = Keepalive::new(1000);
        keepalive.confirmed(0);
        let first = keepalive.ping(250);
        keepalive.ping(500);
        assert!(!keepalive.is_stalled(749) && keepalive.is_stalled(750));
        keepalive.pong(first);
        assert!(!keepalive.is_stalled(999) && keepalive.is_stalled(1000));
        keepalive.detached();
        assert!(!keepalive.is_stalled(u64::MAX));
        keepalive.pong(2);
        assert_eq!(keepalive.confirmed_at_ms, Some(250), "a pong on an earlier stream is ignored");
    }

    #[test]
    fn progress_postpones_a_stall_but_confirms_nothing() {
        let mut keepalive = Keepalive::new(1000);
        keepalive.confirmed(0);
        keepalive.ping(250);
        keepalive.progressed(900, 0);
        assert!(!keepalive.is_stalled(1399) && keepalive.is_stalled(1400));
        assert_eq!(keepalive.liveness_change(1000), Some(LivenessChange::Suspended));
    }

    #[test]
    fn a_slow_link_gets_the_time_to_repair_a_loss_up_to_half_of_the_timeout() {
        for (repair_ms, stalls_at_ms) in [(100, 2000), (4000, 4000), (9000, 5000)] {
            let mut keepalive = Keepalive::new(10_000);
            keepalive.ping(0);
            keepalive.progressed(0, repair_ms);
            assert_eq!(keepalive.stalls_at_ms(), Some(stalls_at_ms));
        }
    }

    #[test]
    fn a_ping_goes_out_of_band_after_half_of_the_timeout() {
        let mut keepalive = Keepalive::new(1000);
        keepalive.confirmed(100);
        keepalive.ping(400);
        assert_eq!(keepalive.deadline_ms(true, false), Some(600));
        assert!(!keepalive.ping_out_of_band(599) && keepalive.ping_out_of_band(600));
        assert!(!keepalive.ping_out_of_band(1099) && keepalive.ping_out_of_band(1100));
        assert!(keepalive.is_unconfirmed_since(1100));
        keepalive.confirmed(1500);
        assert!(!keepalive.is_unconfirmed_since(1100));
        assert!(!keepalive.ping_out_of_band(1999));
    }

    #[test]
    fn idle_sessions_ping_together_and_never_late() {
        for (confirmed_at_ms, due_ms) in [(100, 2600), (149, 2600), (150, 2650)] {
            let mut keepalive = Keepalive::new(10_000);
            keepalive.confirmed(confirmed_at_ms);
            assert_eq!(keepalive.next_ping_ms(false), Some(due_ms));
            assert_eq!(keepalive.next_ping_ms(true), Some(confirmed_at_ms + Keepalive::MAX_BUSY_INTERVAL_MS));
        }
    }

    #[test]
    fn a_long_timeout_does_not_make_pings_rare() {
        let mut keepalive = Keepalive::new(24 * 60 * 60 * 1000);
        keepalive.confirmed(0);
        assert!(keepalive.is_ping_due(false, Keepalive::MAX_INTERVAL_MS));
        assert!(keepalive.is_ping_due(true, Keepalive::MAX_BUSY_INTERVAL_MS), "a call waits for an answer");
        keepalive.ping(0);
        assert!(keepalive.is_stalled(Keepalive::MAX_SILENCE_MS));
        for at in 1..Keepalive::MAX_PINGS as u64 {
            keepalive.ping(at);
        }
        assert!(!keepalive.is_ping_due(false, u64::MAX), "the number of unanswered pings is bounded");
    }
}
