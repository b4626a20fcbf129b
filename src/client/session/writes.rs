//! The unanswered writes of a session: numbered once, sent in order, and sent again on the next stream.

use std::time::Duration;

use bytes::Bytes;

use crate::client::connection::timeout::node_timeout_ms;
use crate::client::session::outstanding::Outstanding;
use crate::client::session::{Ending, MAX_UNANSWERED_WRITES, SessionFailure};
use crate::protocol::SessionRequest;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{DeadlineRequest, WireSessionRequest};

/// Unanswered writes.
///
/// - A write keeps its number however often it is sent. The cluster runs each number once.
/// - A number that was sent stays here until it is answered, even if its caller gives up, because the later numbers depend
///   on it.
/// - Only a write with a deadline is left out: withdrawn before it is sent, dropped by a leader, or given up after
///   refusals. Its data is then never sent again.
/// - Writes before the first unanswered one are acknowledged, so the cluster never discards a reply that is still
///   needed.
/// - At most `window` writes are sent beyond the last acknowledged one.
#[derive(Debug)]
pub(super) struct Writes {
    unanswered: Outstanding<Write>,
    /// All writes before this number were sent on this stream.
    next_to_send: u64,
    /// The highest number that was sent on any stream.
    last_sent: u64,
    window: u64,
    window_changed_at_ms: u64,
    backoff_until_ms: u64,
    /// Replies after this number must be kept, because another program might still need them. `None` if there is no
    /// such program.
    needed_after: Option<u64>,
}

#[derive(Debug)]
struct Write {
    /// `None` once it was dropped or given up.
    data: Option<Bytes>,
    is_ephemeral: bool,
    deadline_ms: Option<u64>,
    /// When it was last sent on this stream. `None` if it must be sent.
    sent_at_ms: Option<u64>,
    /// Whether it was sent on an earlier stream, which may have lost the answer.
    may_have_run: bool,
    /// Whether a leader has refused an attempt. Only then is its cluster known to take the entry that stands in for it.
    was_refused: bool,
}

impl Default for Writes {
    fn default() -> Self {
        Self::after(0)
    }
}

impl Writes {
    /// How long no write is sent after a node has reported a full disk.
    const BACKOFF_MS: u64 = 1000;

    /// A window that has shrunk doubles in this time. If the cluster's limit was the cause, each try costs a new stream.
    const DOUBLING_MS: u64 = 1000;

    /// Creates the queue for a session in which another program has sent the writes up to this number.
    pub(super) fn after(number: u64) -> Self {
        let unanswered = Outstanding::after(number);
        let window = MAX_UNANSWERED_WRITES as u64;
        Self {
            next_to_send: unanswered.first(),
            last_sent: number,
            unanswered,
            window,
            window_changed_at_ms: 0,
            backoff_until_ms: 0,
            needed_after: None,
        }
    }

    /// Keeps the replies after this number, until this is called with a higher one.
    pub(super) fn keep_replies_after(&mut self, number: u64) {
        self.needed_after = self.needed_after.max(Some(number));
    }

    /// Queues a write. Returns its number.
    pub(super) fn add(&mut self, data: Bytes, is_ephemeral: bool, deadline_ms: Option<u64>) -> u64 {
        self.unanswered.push(Write {
            data: Some(data),
            is_ephemeral,
            deadline_ms,
            sent_at_ms: None,
            may_have_run: false,
            was_refused: false,
        })
    }

    /// Removes a write that has a deadline and was never sent. Returns whether it did. The later ones move up by one number.
    pub(super) fn withdraw(&mut self, seq: u64) -> bool {
        let may_withdraw = seq > self.last_sent && self.unanswered.get(seq).is_some_and(|it| it.deadline_ms.is_some());
        if may_withdraw {
            self.unanswered.withdraw(seq);
        }
        may_withdraw
    }

    /// Records that the leader has dropped the last attempt of a write. Returns whether no attempt can have run.
    pub(super) fn dropped(&mut self, seq: u64) -> bool {
        let Some(write) = self.unanswered.get_mut(seq) else { return false };
        write.data = None;
        !write.may_have_run
    }

    /// Records that the leader has kept the writes from this number on out of its log. Returns the time until which
    /// another attempt would probably not be answered.
    pub(super) fn refused_from(&mut self, seq: u64, now_ms: u64) -> u64 {
        for seq in seq.max(self.unanswered.first())..=self.last_sent {
            self.unanswered.get_mut(seq).into_iter().for_each(|write| write.was_refused = true);
            self.send_again(seq);
        }
        self.back_off(now_ms);
        self.backoff_until_ms + Self::BACKOFF_MS / 2
    }

    /// Leaves out a write whose deadline is at most `by_ms`, if no attempt of it can have run. Returns whether it did.
    pub(super) fn give_up(&mut self, seq: u64, by_ms: u64) -> bool {
        let is_late = |write: &&mut Write| write.deadline_ms.is_some_and(|at_ms| at_ms <= by_ms);
        let Some(write) = self.unanswered.get_mut(seq).filter(is_late) else { return false };
        let is_refused = write.was_refused && write.sent_at_ms.is_none() && !write.may_have_run;
        if is_refused {
            write.data = None;
        }
        is_refused
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// The highest number up to which all replies have arrived and are not needed by another program.
    pub(super) fn acked_up_to(&self) -> u64 {
        let arrived = self.unanswered.first() - 1;
        self.needed_after.map_or(arrived, |needed_after| needed_after.min(arrived))
    }

    /// Whether the cluster can run the unanswered writes if it expects this number next.
    pub(super) fn can_continue_with(&self, expected: u64) -> bool {
        expected >= self.unanswered.first()
    }

    /// The first write that must still be sent on this stream.
    fn unsent(&self) -> Option<u64> {
        let is_unsent = |seq: &u64| self.unanswered.get(*seq).is_some_and(|write| write.sent_at_ms.is_none());
        (self.next_to_send.max(self.unanswered.first())..self.unanswered.next()).find(is_unsent)
    }

    /// The write to send now, if the window and the back-off allow one.
    pub(super) fn next_to_send(&self, now_ms: u64) -> Option<u64> {
        let may_send = |seq: &u64| *seq <= self.acked_up_to() + self.window && now_ms >= self.backoff_until_ms;
        self.unsent().filter(may_send)
    }

    /// Whether writes are blocked until the other program [needs](Self::keep_replies_after) fewer replies.
    #[cfg(feature = "server")]
    pub(super) fn is_held_back(&self) -> bool {
        self.unsent().is_some_and(|seq| seq == self.unanswered.first() && seq > self.acked_up_to() + self.window)
    }

    /// When the back-off ends, if a write waits for that.
    pub(super) fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        (now_ms < self.backoff_until_ms && self.unsent().is_some()).then_some(self.backoff_until_ms)
    }

    /// Records that the [next write](Self::next_to_send) is sent, and returns its frame.
    pub(super) fn send(&mut self, seq: u64, now_ms: u64) -> Option<WireSessionRequest> {
        let acked_up_to = self.acked_up_to();
        let write = self.unanswered.get_mut(seq)?;
        write.sent_at_ms = Some(now_ms);
        self.next_to_send = seq + 1;
        self.last_sent = self.last_sent.max(seq);

        let Some(data) = write.data.clone() else {
            return Some(Wire::Extension(DeadlineRequest::DropWrite { seq, acked_up_to }));
        };
        let request = SessionRequest::Write { seq, acked_up_to, is_ephemeral: write.is_ephemeral, data };
        Some(with_time_left(request, write.deadline_ms, now_ms))
    }

    /// Removes a write that has its final answer. Returns when it was sent on this stream, or `None` if it was answered
    /// before, or never sent.
    pub(super) fn answered(&mut self, seq: u64) -> Option<u64> {
        if seq > self.last_sent {
            return None;
        }
        Some(self.unanswered.remove(seq)?.sent_at_ms.unwrap_or_default())
    }

    /// Schedules a write that was not run to be sent again.
    pub(super) fn send_again(&mut self, seq: u64) {
        if let Some(write) = self.unanswered.get_mut(seq) {
            write.sent_at_ms = None;
            self.next_to_send = self.next_to_send.min(seq);
        }
    }

    /// Halves the window: the cluster might accept fewer writes at a time than were sent.
    pub(super) fn shrink_window(&mut self, now_ms: u64) {
        self.window = (self.window / 2).max(1);
        self.window_changed_at_ms = now_ms;
    }

    /// Lets the window grow back, since its cause may have been another limit, or the cluster's may have been raised.
    pub(super) fn grow_window(&mut self, now_ms: u64) {
        let max_window = MAX_UNANSWERED_WRITES as u64;
        while self.window < max_window && self.window_changed_at_ms + Self::DOUBLING_MS <= now_ms {
            self.window = max_window.min(2 * self.window);
            self.window_changed_at_ms += Self::DOUBLING_MS;
        }
    }

    /// Pauses sending, because one of the cluster's disks is full, or the leader's memory.
    pub(super) fn back_off(&mut self, now_ms: u64) {
        self.backoff_until_ms = now_ms + Self::BACKOFF_MS;
    }

    /// The stream has ended: all unanswered writes must be sent again on the next one.
    pub(super) fn detached(&mut self) {
        for write in self.unanswered.iter_mut() {
            write.may_have_run |= write.sent_at_ms.take().is_some();
        }
        self.next_to_send = self.unanswered.first();
    }

    /// Removes all writes because the session has ended, and returns how each has failed. A node reports the end after
    /// all replies on that stream. So a write that was sent only on this stream and has no reply was not run.
    pub(super) fn end(&mut self, ending: &Ending) -> impl Iterator<Item = (u64, SessionFailure)> {
        self.unanswered.take().map(move |(seq, write)| {
            let failure = if write.may_have_run { SessionFailure::Unknown } else { SessionFailure::Ended };
            (seq, failure(ending.clone()))
        })
    }
}

/// Adds the time until its deadline to a request, if it has one.
pub(super) fn with_time_left(request: SessionRequest, deadline_ms: Option<u64>, now_ms: u64) -> WireSessionRequest {
    let Some(deadline_ms) = deadline_ms else { return Wire::Public(request) };
    let timeout_ms = node_timeout_ms(Duration::from_millis(deadline_ms.saturating_sub(now_ms)));
    Wire::Extension(DeadlineRequest::Timed { request, timeout_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(count: u64) -> Writes {
        let mut writes = Writes::default();
        (1..=count).for_each(|seq| assert_eq!(writes.add(Bytes::new(), false, None), seq));
        writes
    }

    fn send_all(writes: &mut Writes) -> Vec<(u64, u64)> {
        let mut sent = Vec::new();
        while let Some(next) = writes.next_to_send(0) {
            let Some(Wire::Public(SessionRequest::Write { seq, acked_up_to, .. })) = writes.send(next, 0) else {
                panic!()
            };
            sent.push((seq, acked_up_to));
        }
        sent
    }

    #[test]
    fn writes_before_the_first_unanswered_one_are_acknowledged() {
        let mut writes = with(4);
        send_all(&mut writes);
        assert_eq!(writes.acked_up_to(), 0);
        writes.answered(2);
        assert_eq!(writes.acked_up_to(), 0, "the first write has no reply yet");
        writes.answered(1);
        assert_eq!(writes.acked_up_to(), 2);
        writes.answered(3);
        writes.answered(4);
        assert_eq!(writes.acked_up_to(), 4);
    }

    #[test]
    fn replies_that_another_program_needs_are_not_acknowledged() {
        let mut writes = Writes::after(4);
        writes.keep_replies_after(4);
        assert_eq!(writes.add(Bytes::new(), false, None), 5);
        assert_eq!(send_all(&mut writes), [(5, 4)]);
        writes.answered(5);
        writes.add(Bytes::new(), false, None);
        assert_eq!(send_all(&mut writes), [(6, 4)]);
        writes.answered(6);
        writes.keep_replies_after(5);
        writes.keep_replies_after(3);
        assert_eq!(writes.acked_up_to(), 5);
        writes.keep_replies_after(9);
        assert_eq!(writes.acked_up_to(), 6);
        assert!(writes.can_continue_with(7) && !writes.can_continue_with(6));
    }

    #[test]
    fn a_smaller_window_holds_back_later_writes() {
        let mut writes = with(4);
        (0..8).for_each(|_| writes.shrink_window(0));
        assert_eq!(send_all(&mut writes), [(1, 0)], "the window is at least 1");
        writes.answered(1);
        assert_eq!(send_all(&mut writes), [(2, 1)]);
    }

    #[test]
    fn refused_writes_are_sent_again_before_later_ones() {
        let mut writes = with(3);
        assert_eq!(send_all(&mut writes).len(), 3);
        writes.add(Bytes::new(), false, None);
        writes.send_again(3);
        writes.send_again(2);
        writes.send_again(9);
        assert_eq!(send_all(&mut writes), [(2, 0), (3, 0), (4, 0)]);
    }

    #[test]
    fn writes_wait_while_a_disk_is_full() {
        let mut writes = with(1);
        writes.back_off(5);
        assert_eq!((writes.next_to_send(5), writes.deadline_ms(5)), (None, Some(5 + Writes::BACKOFF_MS)));
        assert_eq!(
            (writes.next_to_send(5 + Writes::BACKOFF_MS), writes.deadline_ms(5 + Writes::BACKOFF_MS)),
            (Some(1), None)
        );
    }

    #[test]
    fn only_a_write_whose_attempts_were_all_refused_is_given_up() {
        let mut writes = Writes::default();
        let send = |writes: &mut Writes, count| {
            (0..count).for_each(|_| assert!(writes.add(Bytes::new(), false, Some(9_000)) > 0));
            while let Some(seq) = writes.next_to_send(5_000) {
                writes.send(seq, 5_000);
            }
        };
        // The stream of the first write is lost. The second one reaches the log.
        send(&mut writes, 1);
        writes.detached();
        send(&mut writes, 3);
        writes.refused_from(3, 0);
        writes.detached();
        send(&mut writes, 0);
        writes.refused_from(1, 0);

        assert!(!writes.give_up(3, 8_999));
        assert_eq!([1, 2, 3, 4].map(|seq| writes.give_up(seq, 9_000)), [false, false, true, true]);
        assert!(matches!(writes.send(3, 0), Some(Wire::Extension(DeadlineRequest::DropWrite { seq: 3, .. }))));
    }

    #[test]
    fn the_end_distinguishes_writes_that_may_have_run_from_those_that_have_not() {
        let mut writes = with(1);
        send_all(&mut writes);
        writes.detached();
        writes.add(Bytes::new(), false, None);
        send_all(&mut writes);
        let failures: Vec<_> = writes.end(&Ending::Expired).collect();
        let expected = [(1, SessionFailure::Unknown(Ending::Expired)), (2, SessionFailure::Ended(Ending::Expired))];
        assert_eq!(failures, expected);
    }
}
