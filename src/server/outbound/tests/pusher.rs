use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Clock, FIRST_PAUSE, HOUR, MS, Reached, SEEDS, STEPS, cursor, failed, page, push, record};
use crate::feature_level::FeatureLevel;
use crate::machine::{Event, OutboundView, Push};
use crate::protocol::{PushInfo, Record, SendFailure};
use crate::server::outbound::message::Message;
use crate::server::outbound::pusher::{Action, Outcome, PROGRESS_BYTES, PROGRESS_INTERVAL, Pusher};
use crate::server::outbound::{pushes, read_status};
use crate::types::{Index, LogPosition, Term};

const NOTHING: [&str; 0] = [];
const EXPIRED: &str = "events after the cursor are no longer kept";

/// Each step returns the actions that follow it.
struct Story {
    pusher: Pusher,
    clock: Clock,
}

impl Story {
    /// A push whose stored cursor is 10, and whose first read has begun.
    fn new() -> Self {
        Self::after_skip(0)
    }

    /// The same, if it has passed some events of entry 11.
    fn after_skip(passed_events: u64) -> Self {
        let clock = Clock::new();
        let mut story = Self { pusher: Pusher::new(&Push { passed_events, ..push(10) }, clock.instant), clock };
        assert_eq!(story.poll(), ["read after 10"]);
        story
    }

    fn poll(&mut self) -> Vec<String> {
        let show = |action| match action {
            Action::Read { after, wait_ms: 0 } => format!("check after {}", after.index()),
            Action::Read { after, .. } => format!("read after {}", after.index()),
            Action::Send(message) => format!("send {}.{}", message.record.index, message.position),
            Action::Commit(through) => format!("commit {through}"),
            Action::Report(reason) => format!("report {reason}"),
        };
        std::iter::from_fn(|| self.pusher.poll(self.clock.instant)).map(show).collect()
    }

    fn handle(&mut self, outcome: Outcome) -> Vec<String> {
        self.pusher.handle(outcome, self.clock.now(), 0);
        self.poll()
    }

    fn read(&mut self, records: &[Record], through: u64) -> Vec<String> {
        self.handle(Outcome::Read(page(10, records, through)))
    }

    fn fail(&mut self, retry_after: Option<Duration>) -> Vec<String> {
        self.handle(Outcome::Failed(failed("refused", retry_after)))
    }

    fn retry(&mut self) -> Vec<String> {
        assert!(self.pusher.retry());
        self.poll()
    }

    /// Lets time pass, and checks that the pusher asks to be woken exactly then.
    #[track_caller]
    fn wake_after(&mut self, pause: Duration) -> Vec<String> {
        assert_eq!(self.pusher.wake_at(), Some(self.clock.instant + pause));
        self.clock.instant += pause - MS;
        assert_eq!(self.poll(), NOTHING);
        self.clock.instant += MS;
        self.poll()
    }

    /// What an operator sees if the replicated state says that the stored cursor has expired.
    fn listed(&self) -> PushInfo {
        let mut info = PushInfo { stopped: Some(EXPIRED.to_owned()), ..pushes::info(("notes".to_owned(), push(10))) };
        self.pusher.describe(&mut info);
        info
    }
}

#[test]
fn the_cursor_passes_an_entry_only_when_all_its_events_were_accepted() {
    let mut story = Story::new();
    assert_eq!(story.read(&[record(11, &[1, 1]), record(13, &[1])], 20), ["send 11.0"]);
    assert_eq!(story.handle(Outcome::Accepted), ["send 11.1"]);
    assert_eq!(story.listed().cursor, cursor(10));
    assert_eq!(story.handle(Outcome::Accepted), ["commit 11", "send 13.0"]);
    assert_eq!(story.handle(Outcome::Accepted), ["read after 20"]);
    assert_eq!(story.listed().cursor, cursor(13));

    assert_eq!(story.handle(Outcome::Committed), NOTHING);
    assert_eq!(story.wake_after(PROGRESS_INTERVAL), ["commit 13"]);
}

#[test]
fn a_push_continues_right_after_a_skipped_event() {
    let records = [record(11, &[1, 1, 1]), record(13, &[1])];
    assert_eq!(Story::after_skip(3).read(&records, 20), ["commit 11", "send 13.0"]);

    let mut story = Story::after_skip(2);
    assert_eq!(story.read(&records, 20), ["send 11.2"]);
    story.handle(Outcome::Stop("gone".to_owned()));
    story.retry();
    assert_eq!(story.read(&records, 20), ["send 11.2"]);
    assert_eq!(story.handle(Outcome::Accepted), ["commit 11", "send 13.0"]);
}

#[test]
fn an_event_blocks_from_its_failure_until_it_is_accepted_or_expires() {
    let blocking = |story: &Story| story.pusher.blocking().map(|message| message.position);
    let mut story = Story::new();
    story.read(&[record(11, &[1, 1])], 11);
    story.fail(None);
    story.retry();
    story.read(&[], 11);
    assert_eq!(blocking(&story), Some(0));
    story.handle(Outcome::Accepted);
    story.handle(Outcome::NotSent(failed("held back", None)));
    assert_eq!((blocking(&story), story.pusher.next_event().position), (None, 1));

    story.retry();
    story.read(&[], 11);
    story.handle(Outcome::Stop("gone".to_owned()));
    assert_eq!(blocking(&story), Some(1));
    story.retry();
    story.handle(Outcome::Stop(EXPIRED.to_owned()));
    assert_eq!(blocking(&story), None);
}

#[test]
fn a_stopping_node_awaits_the_response_and_commits_it_at_once() {
    let mut story = Story::new();
    story.read(&[11, 12, 13].map(|index| record(index, &[1])), 13);
    story.handle(Outcome::Accepted);
    story.handle(Outcome::Committed);
    assert!(story.pusher.begin_attempt() && story.pusher.wind_down());

    assert_eq!(story.handle(Outcome::Accepted), ["commit 12", "send 13.0"]);
    assert!(!story.pusher.begin_attempt() && story.pusher.wind_down());
    story.handle(Outcome::Committed);
    assert!(!story.pusher.wind_down());
}

/// A commit is an entry itself, so the push would otherwise never come to rest.
#[test]
fn an_idle_push_stores_nothing() {
    let mut story = Story::new();
    assert_eq!(story.read(&[], 20), ["read after 20"]);
    assert_eq!(story.pusher.wake_at(), None);
    assert_eq!(story.pusher.pause(), None);
}

#[test]
fn an_expired_push_is_listed_as_stopped_before_its_first_read_has_ended() {
    let mut story = Story::new();
    assert_eq!(story.listed().stopped.as_deref(), Some(EXPIRED));
    assert_eq!(story.handle(Outcome::Stop("refused".to_owned())), ["report refused"]);
    assert_eq!(story.listed().stopped.as_deref(), Some("refused"));

    assert_eq!(story.retry(), ["read after 10"]);
    assert_eq!(story.listed().stopped.as_deref(), Some(EXPIRED));
}

#[test]
fn a_push_that_has_read_is_not_listed_as_stopped_when_its_stored_cursor_expires() {
    let mut story = Story::new();
    story.read(&[record(11, &[1])], 11);
    assert_eq!(story.listed().stopped, None);
}

/// Returns a push that has committed entry 11, has delivered 12, and is sending 13.
fn ahead_of_its_stored_cursor() -> Story {
    let mut story = Story::new();
    story.read(&[record(11, &[1]), record(12, &[1]), record(13, &[1])], 13);
    assert_eq!(story.handle(Outcome::Accepted), ["commit 11", "send 12.0"]);
    story.handle(Outcome::Committed);
    assert_eq!(story.handle(Outcome::Accepted), ["send 13.0"]);
    story
}

#[test]
fn a_pause_commits_the_progress_without_waiting_for_the_interval() {
    assert_eq!(ahead_of_its_stored_cursor().pusher.pause(), Some(Index(12)));

    // The pause also interrupts a commit, which might be lost.
    let mut story = ahead_of_its_stored_cursor();
    assert_eq!(story.wake_after(PROGRESS_INTERVAL), ["commit 12"]);
    assert_eq!(story.pusher.pause(), Some(Index(12)));
}

#[test]
fn a_paused_push_begins_nothing_and_lists_its_true_cursor() {
    let mut story = ahead_of_its_stored_cursor();
    story.pusher.pause();
    assert_eq!(story.listed().cursor, cursor(12));
    assert_eq!(story.listed().stopped, None);

    // Its task can take one more outcome before it ends.
    assert_eq!(story.handle(Outcome::Accepted), NOTHING);
    assert_eq!(story.pusher.wake_at(), None);
}

#[test]
fn large_events_are_committed_before_the_smallest_retention_can_overtake_the_stored_cursor() {
    let half = PROGRESS_BYTES / 2 - Event::OVERHEAD_BYTES;
    let mut story = Story::new();
    story.read(&[record(11, &[1]), record(12, &[half]), record(13, &[half]), record(14, &[2 * half, half])], 14);
    story.handle(Outcome::Accepted);
    story.handle(Outcome::Committed);
    assert_eq!(story.handle(Outcome::Accepted), ["send 13.0"]);
    assert_eq!(story.handle(Outcome::Accepted), ["commit 13", "send 14.0"]);

    // What is delivered during a commit counts for the next.
    story.handle(Outcome::Accepted);
    assert_eq!(story.handle(Outcome::Accepted), ["read after 14"]);
    assert_eq!(story.handle(Outcome::Committed), ["commit 14"]);
}

#[test]
fn a_paused_push_is_not_advised_to_move_before_it_was_tried() {
    let advice = |is_paused| {
        let view = OutboundView {
            applied: LogPosition { index: Index(20), term: Term(1) },
            time_ms: 0,
            level: FeatureLevel::NEWEST,
            is_paused,
            is_full: false,
            pushes: BTreeMap::from([("notes".to_owned(), push(10))]),
            expired_pushes: BTreeMap::from([("notes".to_owned(), EXPIRED.to_owned())]),
            state: None,
        };
        read_status(view, 0).unwrap().pushes.remove(0).stopped.unwrap()
    };
    assert!(advice(true).contains("if the push is still stopped after sending has resumed"));
    assert!(advice(false).contains("a retry cannot help"));
}

#[test]
fn a_failing_push_backs_off_and_stops_when_retention_overtakes_it() {
    let mut story = Story::new();
    story.read(&[record(11, &[1, 1])], 11);
    story.handle(Outcome::Accepted);
    assert_eq!(story.fail(None), NOTHING);
    assert_eq!(story.wake_after(FIRST_PAUSE), ["check after 10"]);
    assert_eq!(story.read(&[record(11, &[1, 1])], 11), ["send 11.1"]);

    story.fail(None);
    let failure = SendFailure { attempts: 2, reason: "refused".to_owned(), retry_at_ms: 1_500 };
    assert_eq!(story.listed().failure, Some(failure));
    assert_eq!(story.wake_after(2 * FIRST_PAUSE), ["check after 10"]);
    assert_eq!(story.handle(Outcome::Stop("overtaken".to_owned())), ["report overtaken"]);
    assert_eq!(story.listed().failure, None);
    assert_eq!(story.pusher.wake_at(), None);
}

#[test]
fn a_retry_during_an_attempt_counts_for_that_message_only() {
    let mut story = Story::new();
    story.read(&[record(11, &[1, 1])], 11);
    assert!(!story.pusher.retry());
    story.fail(Some(HOUR));
    assert_eq!(story.retry(), ["check after 10"]);
    story.read(&[], 10);
    assert_eq!(story.retry(), NOTHING);
    assert_eq!(story.fail(Some(HOUR)), ["check after 10"]);

    story.read(&[], 10);
    story.retry();
    assert_eq!(story.handle(Outcome::Accepted), ["send 11.1"]);
    assert_eq!(story.handle(Outcome::Stop("gone".to_owned())), ["report gone"]);
}

#[test]
fn a_damaged_page_stops_the_push_after_its_valid_entries() {
    let mut story = Story::new();
    let mut damaged = page(10, &[record(11, &[]), record(12, &[1]), record(13, &[1])], 13);
    damaged.records.truncate(damaged.records.len() - 1);
    assert_eq!(story.handle(Outcome::Read(damaged)), ["commit 11", "send 12.0"]);
    assert_eq!(story.handle(Outcome::Accepted), ["report a page of the stream is damaged"]);
    assert_eq!(story.retry(), ["read after 12"]);
}

#[test]
fn a_message_has_an_id_that_depends_on_its_place_and_its_contents() {
    let message = |record, position| Message { record: Arc::new(record), position, format: None };
    let first = message(record(11, &[3, 3]), 0);
    let body: Value = serde_json::from_slice(&first.request("shop", &push(10)).unwrap().body).unwrap();
    let expected = json!({
        "type": "notes", "timestamp": "1970-01-01T00:00:01.000Z", "cluster": "shop", "index": 11, "position": 0,
        "data": "eHh4", "base64": true,
    });
    assert_eq!(body, expected);

    assert_eq!(first.id(&push(10)), first.id(&push(5)));
    for other in [message(record(11, &[3, 3]), 1), message(record(12, &[3]), 0), message(record(11, &[4]), 0)] {
        assert_ne!(first.id(&push(10)), other.id(&push(10)));
    }
}

/// A stream, an endpoint and a log around one pusher. Like the driver, it polls only after a call, or when woken.
struct World {
    rng: ChaCha8Rng,
    clock: Clock,
    stream: Vec<Record>,
    last_index: u64,
    /// The cursor in the replicated state.
    stored: Index,
    pusher: Pusher,
    expected: Expected,
    reached: Reached,
}

/// What the world knows of the current pusher, from its actions alone.
#[derive(Default)]
struct Expected {
    /// The read or the attempt in progress.
    action: Option<Action>,
    commit: Option<Index>,
    delivered: Index,
    /// How many events of the next entry were accepted.
    position: usize,
    unproposed_bytes: usize,
    interval_ends_at: Option<Instant>,
    /// When the backoff ends.
    retry_at: Option<Instant>,
    needs_check: bool,
    is_failing: bool,
    is_stopped: bool,
    has_retry: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let clock = Clock::new();
        let mut world = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            pusher: Pusher::new(&push(0), clock.instant),
            clock,
            stream: Vec::new(),
            last_index: 0,
            stored: Index::ZERO,
            expected: Expected::default(),
            reached: Reached::new(),
        };
        world.poll();
        world
    }

    fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..12 => self.append(),
            12..65 => self.end_action(true),
            65..80 => self.end_commit(),
            80..94 => {
                let pause = MS * self.rng.random_range(1..700);
                self.sleep(pause);
            }
            94..98 => self.retry(),
            98 => self.restart(),
            _ => {
                self.stored = self.pusher.pause().unwrap_or(self.stored);
                assert_eq!(self.stored, self.expected.delivered, "a pause loses no progress");
                assert!(self.pusher.poll(self.clock.instant + HOUR).is_none());
                self.restart();
            }
        }
    }

    fn append(&mut self) {
        self.last_index += 1;
        let max_bytes = if self.rng.random_ratio(1, 3) { PROGRESS_BYTES } else { 10 };
        let sizes: Vec<_> = (0..self.rng.random_range(0..4)).map(|_| self.rng.random_range(0..max_bytes)).collect();
        if !sizes.is_empty() {
            self.stream.push(record(self.last_index, &sizes));
        }
    }

    /// A new leader continues at the stored cursor.
    fn restart(&mut self) {
        if self.stored < self.expected.delivered {
            self.reached.insert("a new leader repeats events");
        }
        self.pusher = Pusher::new(&push(self.stored.0), self.clock.instant);
        self.expected = Expected { delivered: self.stored, ..Expected::default() };
        self.poll();
    }

    fn retry(&mut self) {
        let is_waiting = self.expected.is_failing || self.expected.is_stopped;
        assert_eq!(self.pusher.retry(), is_waiting);
        self.expected.has_retry |= is_waiting;
        self.poll();
    }

    fn sleep(&mut self, pause: Duration) {
        self.clock.instant += pause;
        if self.pusher.wake_at().is_some_and(|at| at <= self.clock.instant) {
            self.poll();
        }
        self.check_nothing_is_overdue();
    }

    fn end_commit(&mut self) {
        let Some(through) = self.expected.commit.take() else { return };
        self.stored = through;
        self.expected.interval_ends_at = Some(self.clock.instant + PROGRESS_INTERVAL);
        self.handle(Outcome::Committed);
    }

    fn end_action(&mut self, may_fail: bool) {
        let Some(action) = self.expected.action.take() else { return };
        if may_fail && self.rng.random_ratio(1, 60) {
            self.expected.is_stopped = true;
            self.expected.is_failing = false;
            self.expected.needs_check = false;
            self.expected.position = 0;
            return self.handle(Outcome::Stop("gone".to_owned()));
        }
        let outcome = match action {
            Action::Read { after, .. } => self.read(after.index()),
            Action::Send(_) if may_fail && self.rng.random_ratio(1, 6) => return self.fail(),
            Action::Send(message) => self.accept(&message.record),
            Action::Commit(_) | Action::Report(_) => unreachable!(),
        };
        self.handle(outcome);
    }

    fn read(&mut self, after: Index) -> Outcome {
        self.expected.needs_check = false;
        let through = self.rng.random_range(after.0..=self.last_index.min(after.0 + 4));
        let is_covered = |record: &&Record| record.index > after && record.index.0 <= through;
        let records: Vec<_> = self.stream.iter().filter(is_covered).cloned().collect();
        Outcome::Read(page(after.0, &records, through))
    }

    fn accept(&mut self, record: &Record) -> Outcome {
        let expected = &mut self.expected;
        expected.is_failing = false;
        expected.has_retry = false;
        expected.position += 1;
        if expected.position == record.events.len() {
            expected.position = 0;
            expected.delivered = record.index;
            expected.unproposed_bytes += record.events.iter().map(|it| it.len() + Event::OVERHEAD_BYTES).sum::<usize>();
        }
        Outcome::Accepted
    }

    fn fail(&mut self) {
        self.pusher.handle(Outcome::Failed(failed("refused", None)), self.clock.now(), self.rng.random());
        let retry_at_ms = self.listed().failure.expect("a failure is listed").retry_at_ms;
        self.expected.retry_at = Some(self.clock.start + Duration::from_millis(retry_at_ms));
        self.expected.is_failing = true;
        self.expected.needs_check = true;
        self.poll();
    }

    fn handle(&mut self, outcome: Outcome) {
        self.pusher.handle(outcome, self.clock.now(), 0);
        self.poll();
    }

    fn poll(&mut self) {
        while let Some(action) = self.pusher.poll(self.clock.instant) {
            match action {
                Action::Commit(through) => self.begin_commit(through),
                Action::Report(_) => assert!(self.expected.is_stopped),
                action => self.begin_action(action),
            }
        }
        self.check_nothing_is_overdue();

        let listed = self.listed();
        assert_eq!(listed.cursor.index(), self.expected.delivered);
        assert_eq!(listed.failure.is_some(), self.expected.is_failing);
        assert_eq!(listed.stopped.is_some(), self.expected.is_stopped);
    }

    fn begin_commit(&mut self, through: Index) {
        assert!(self.is_commit_due(), "a commit needs progress, a reason, and the end of the last one");
        assert_eq!(through, self.expected.delivered);
        if self.expected.interval_ends_at.is_some_and(|at| self.clock.instant < at) {
            self.reached.insert("bytes cause a commit");
        }
        self.expected.commit = Some(through);
        self.expected.unproposed_bytes = 0;
    }

    fn begin_action(&mut self, action: Action) {
        let expected = &mut self.expected;
        assert!(expected.action.is_none(), "one read or attempt is in progress at a time");
        let retry_at = expected.retry_at.take();
        if expected.is_stopped || retry_at.is_some_and(|at| self.clock.instant < at) {
            assert!(expected.has_retry, "only an operator ends a stop, or shortens a backoff");
            self.reached.insert(if expected.is_stopped { "a retry ends a stop" } else { "a retry ends a backoff" });
        }
        if expected.is_stopped || retry_at.is_some() {
            expected.is_stopped = false;
            expected.has_retry = false;
        }

        let next = self.stream.iter().find(|record| record.index > expected.delivered);
        match &action {
            Action::Read { after, wait_ms } => {
                assert!(after.index() >= expected.delivered && next.is_none_or(|next| after.index() < next.index));
                assert_eq!(*wait_ms == 0, expected.needs_check);
            }
            Action::Send(message) => {
                assert!(!expected.needs_check, "a read precedes each retry");
                assert!(Some(&*message.record) == next && message.position == expected.position, "it sends in order");
            }
            Action::Commit(_) | Action::Report(_) => unreachable!(),
        }
        expected.action = Some(action);
    }

    fn is_commit_due(&self) -> bool {
        let Expected { commit, delivered, unproposed_bytes, interval_ends_at, .. } = self.expected;
        let has_interval_ended = interval_ends_at.is_none_or(|at| at <= self.clock.instant);
        commit.is_none() && delivered > self.stored && (has_interval_ended || unproposed_bytes >= PROGRESS_BYTES)
    }

    fn check_nothing_is_overdue(&self) {
        assert!(!self.is_commit_due(), "a commit is overdue");
        // The listed time of a retry is rounded down.
        let is_backing_off = self.expected.retry_at.is_some_and(|at| self.clock.instant < at + MS);
        let may_wait = (self.expected.is_stopped || is_backing_off) && !self.expected.has_retry;
        assert!(self.expected.action.is_some() || may_wait, "the push is stuck");
    }

    fn listed(&self) -> PushInfo {
        let mut info = pushes::info(("notes".to_owned(), push(self.stored.0)));
        self.pusher.describe(&mut info);
        info
    }
}

#[test]
fn a_push_keeps_its_rules_through_failures_pauses_and_new_leaders() {
    let mut reached = Reached::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }

        // Once nothing fails, all events are delivered, and the log knows it.
        world.retry();
        for _ in 0..STEPS {
            world.end_action(false);
            world.end_commit();
            world.sleep(PROGRESS_INTERVAL);
        }
        assert_eq!(world.stored, world.stream.last().unwrap().index);
        reached.append(&mut world.reached);
    }
    assert_eq!(reached.len(), 4, "{reached:?}");
}
