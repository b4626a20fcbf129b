use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep};

use super::{Clock, FIRST_PAUSE, HOUR, MS, Reached, SEEDS, STEPS, failed, leader};
use crate::protocol::HttpResponse;
use crate::server::outbound::request_queue::{
    Action, DISKS_FULL, MAX_BATCH_BYTES, MAX_QUEUED_REQUESTS, NewRequest, Outcome, RequestQueue,
};
use crate::server::outbound::requests::Requests;

const NOTHING: [&str; 0] = [];

/// The node lacks the last one.
const ENDPOINTS: [&str; 3] = ["mail", "post", "unknown"];

fn max_concurrency(endpoint: &str) -> Option<usize> {
    match endpoint {
        "mail" => Some(1),
        "post" => Some(2),
        _ => None,
    }
}

fn new_request(id: u64, endpoint: &str, time_left: Duration) -> NewRequest {
    NewRequest { id, endpoint: endpoint.to_owned(), time_left }
}

fn answered(id: u64, body_bytes: usize) -> Outcome {
    let body = Bytes::from(vec![0; body_bytes]);
    Outcome::Answered { id, response: HttpResponse { status: 200, headers: Vec::new(), body, is_truncated: false } }
}

/// Each step returns the actions that follow it.
struct Story {
    queue: RequestQueue,
    clock: Clock,
}

impl Story {
    fn new() -> Self {
        Self { queue: RequestQueue::default(), clock: Clock::new() }
    }

    fn poll(&mut self) -> Vec<String> {
        let show = |action| match action {
            Action::Attempt { id, .. } => format!("attempt {id}"),
            Action::Commit(responses) => format!("commit {:?}", Vec::from_iter(responses.iter().map(|(id, _)| id))),
            Action::Record { retried, cancelled } => {
                format!("record {:?}, end {cancelled:?}", Vec::from_iter(retried.iter().map(|(id, _)| id)))
            }
            Action::Load { ids, .. } => format!("load {ids:?}"),
        };
        self.queue.poll(self.clock.instant, max_concurrency).into_iter().map(show).collect()
    }

    /// Adds requests that have a day until their deadline.
    fn add(&mut self, endpoint: &str, ids: &[u64]) -> Vec<String> {
        let new = ids.iter().map(|id| new_request(*id, endpoint, 24 * HOUR)).collect();
        assert!(self.queue.update(false, 100, new, self.clock.instant));
        self.poll()
    }

    fn set_paused(&mut self, is_paused: bool) -> Vec<String> {
        assert!(self.queue.update(is_paused, 100, Vec::new(), self.clock.instant));
        self.poll()
    }

    fn set_lacks_space(&mut self, lacks_space: bool) -> Vec<String> {
        self.queue.set_lacks_space(lacks_space, self.clock.instant);
        self.poll()
    }

    fn handle(&mut self, outcome: Outcome) -> Vec<String> {
        self.queue.handle(outcome, self.clock.now(), 0);
        self.poll()
    }

    fn fail(&mut self, id: u64, reason: &str, retry_after: Option<Duration>) -> Vec<String> {
        self.handle(Outcome::Failed { id, failed: failed(reason, retry_after) })
    }

    /// The time until the queue asks to be woken.
    fn pause(&self) -> Option<Duration> {
        Some(self.queue.wake_at(self.clock.instant)? - self.clock.instant)
    }

    fn wake(&mut self) -> Vec<String> {
        self.clock.instant += self.pause().unwrap();
        self.poll()
    }
}

#[test]
fn a_dead_endpoint_delays_no_other() {
    let mut story = Story::new();
    assert_eq!(story.add("mail", &[1, 2, 3]), ["attempt 1", "attempt 2"]);
    assert_eq!(story.pause(), None, "the third waits for an outcome");
    assert_eq!(story.add("unknown", &[4, 5]), ["attempt 4"]);
    assert_eq!(story.add("post", &[6]), ["attempt 6"]);
    assert_eq!(story.queue.last_id(), 6);
}

#[test]
fn responses_count_against_their_endpoint_until_they_are_committed() {
    let mut story = Story::new();
    story.add("mail", &[1, 2, 3, 4]);
    assert_eq!(story.handle(answered(2, 0)), ["commit [2]"]);
    assert_eq!(story.handle(answered(1, 0)), NOTHING);
    assert_eq!(story.handle(Outcome::Committed), ["attempt 3", "commit [1]"]);
    assert_eq!(story.handle(Outcome::Gone { id: 3 }), ["attempt 4"]);
}

#[test]
fn responses_that_arrive_during_a_commit_share_entries_of_a_limited_size() {
    let mut story = Story::new();
    story.add("post", &[1, 2, 3, 4]);
    for id in 1..=4 {
        story.handle(answered(id, MAX_BATCH_BYTES / 2));
    }
    assert_eq!(story.handle(Outcome::Committed), ["commit [2, 3]"]);
    assert_eq!(story.handle(Outcome::Committed), ["commit [4]"]);
}

#[test]
fn a_pause_begins_no_attempt_but_commits_the_responses_under_way() {
    let mut story = Story::new();
    story.add("mail", &[1, 2, 3]);
    story.set_paused(true);
    assert_eq!(story.fail(1, "refused", None), NOTHING);
    assert_eq!(story.handle(answered(2, 0)), ["commit [2]"]);
    assert_eq!(story.pause(), None);
    assert_eq!(story.set_paused(false), ["attempt 3"]);
    assert!(!story.queue.update(false, 3, Vec::new(), story.clock.instant), "other entries do not wake the driver");
}

#[test]
fn a_failing_request_is_forgotten_at_its_deadline() {
    let mut story = Story::new();
    story.add("post", &[1]);
    story.clock.instant += 23 * HOUR;
    story.fail(1, "refused", Some(2 * HOUR));
    assert_eq!(story.queue.counts().failing, 1);
    assert_eq!(story.pause(), Some(HOUR));
    assert_eq!(story.wake(), NOTHING);
    assert_eq!(story.queue.counts().failing, 0);
}

#[test]
fn a_cancelled_request_ends_once_no_response_is_under_way() {
    let mut story = Story::new();
    story.add("post", &[1, 2, 3]);
    story.fail(1, "refused", None);
    story.queue.set_cancelled([1, 2, 3, 9].into());
    assert_eq!(story.set_paused(true), ["record [], end [1, 9]"]);

    let response = HttpResponse { status: 503, headers: Vec::new(), body: Bytes::new(), is_truncated: false };
    story.queue.note_response(2, &response);
    assert_eq!(story.fail(2, "refused", None), NOTHING);
    assert_eq!(story.handle(answered(3, 0)), ["commit [3]"]);
    assert_eq!(story.handle(Outcome::Recorded), ["record [2], end [2]"]);
    assert_eq!(story.handle(Outcome::Committed), NOTHING);
    assert_eq!(story.handle(Outcome::Recorded), NOTHING);
    assert_eq!(story.set_paused(false), NOTHING);
    assert_eq!(story.pause(), None);
}

#[test]
fn an_outage_records_few_of_its_responses_and_a_stopping_node_waits_for_those() {
    let mut story = Story::new();
    story.add("post", &[1]);
    let mut is_recorded = |status, body: u8| {
        let response = HttpResponse { status, headers: Vec::new(), body: vec![body].into(), is_truncated: false };
        story.queue.note_response(1, &response);
        let is_recorded = !story.poll().is_empty();
        assert_eq!(story.queue.wind_down(), is_recorded);
        story.handle(Outcome::Recorded);
        is_recorded
    };
    assert_eq!(Vec::from_iter((1..10).filter(|_| is_recorded(502, 0))), [1]);
    assert_eq!(Vec::from_iter((1..10).filter(|trace| is_recorded(500, *trace))), [1, 2, 4, 8]);
}

#[test]
fn a_backlog_stays_in_the_machine_until_its_queue_has_room() {
    let mut story = Story::new();
    let queued = MAX_QUEUED_REQUESTS as u64;
    story.add("mail", &Vec::from_iter(1..=queued + 1));
    assert_eq!(story.add("post", &[10_002]), ["attempt 10002"]);
    assert!(!story.queue.retry(Some(10_001), story.clock.instant));

    assert_eq!(story.handle(Outcome::Gone { id: 1 }), ["attempt 3", "load 10001..=10001"]);
    assert_eq!(story.add("mail", &[10_003]), NOTHING);
    let load = |requests, next_id| Outcome::Loaded { endpoint: "mail".to_owned(), requests, next_id };
    assert_eq!(story.handle(load(vec![new_request(10_001, "mail", HOUR)], 10_002)), NOTHING);
    assert_eq!(story.handle(Outcome::Gone { id: 2 }), ["attempt 4", "load 10002..=10003"]);
    story.handle(load(vec![new_request(10_002, "post", HOUR), new_request(10_003, "mail", HOUR)], 10_004));

    let rest: Vec<_> = (3..=queued).flat_map(|id| story.handle(Outcome::Gone { id })).collect();
    assert_eq!(rest[9_995..], ["attempt 10000", "attempt 10001", "attempt 10003"]);
}

#[test]
fn a_stopping_node_waits_only_for_the_attempts_that_have_left() {
    let mut story = Story::new();
    story.add("mail", &[1, 2, 3]);
    assert!(story.queue.begin_sending(1) && story.queue.wind_down());
    assert!(!story.queue.begin_sending(2));
    assert_eq!(story.handle(answered(1, 0)), ["commit [1]"]);
    assert!(story.queue.wind_down());
    assert_eq!(story.handle(Outcome::Committed), NOTHING);
    assert!(!story.queue.wind_down());
}

#[test]
fn an_id_that_the_state_has_twice_gets_one_attempt() {
    let mut story = Story::new();
    assert_eq!(story.add("post", &[1]), ["attempt 1"]);
    assert_eq!(story.add("mail", &[1]), NOTHING);
}

#[test]
fn room_on_the_disks_ends_no_pause_that_an_endpoint_has_asked_for() {
    let mut story = Story::new();
    story.add("post", &[1, 2]);
    story.fail(1, "the endpoint has answered with the status 429", Some(HOUR));
    story.set_lacks_space(true);
    story.fail(2, DISKS_FULL, None);
    assert_eq!(story.set_lacks_space(false), ["attempt 2"]);
    assert_eq!(story.pause(), Some(HOUR));
}

/// Returns a request that has been held back for so long that its pauses take minutes. Its next attempt has begun.
fn held_request() -> Story {
    let mut story = Story::new();
    story.set_lacks_space(true);
    story.add("post", &[1]);
    for attempt in 0..10 {
        story.fail(1, DISKS_FULL, None);
        assert_eq!(story.pause(), Some(FIRST_PAUSE * (1 << attempt)));
        assert_eq!(story.wake(), ["attempt 1"]);
    }
    story
}

#[test]
fn the_backoff_of_a_held_request_starts_again_at_its_endpoint() {
    let mut story = held_request();
    story.set_lacks_space(false);
    story.fail(1, "the connection was refused", None);
    assert_eq!(story.pause(), Some(FIRST_PAUSE));
}

#[test]
fn a_request_is_due_at_once_if_the_disks_got_room_during_its_attempt() {
    let mut story = held_request();
    assert_eq!(story.set_lacks_space(false), NOTHING);
    assert_eq!(story.fail(1, DISKS_FULL, None), ["attempt 1"]);
}

/// The clock is paused, so each sleep ends only when the driver is idle.
#[tokio::test(start_paused = true)]
async fn the_driver_wakes_for_a_new_request_for_a_retry_and_after_a_backoff() {
    let requests = Arc::new(Requests::new(leader(Box::new(|_| unreachable!("there is no response")))));
    let attempts = || requests.inspect(|queue| queue.failure(1)).map(|failure| failure.attempts);
    let story = async {
        sleep(MS).await;
        requests.update(false, 1, vec![new_request(1, "post", HOUR)]);
        sleep(MS).await;
        assert_eq!(attempts(), Some(1));
        assert!(requests.retry(Some(1)));
        sleep(MS).await;
        assert_eq!(attempts(), Some(2));
        sleep(2 * FIRST_PAUSE + MS).await;
        assert_eq!(attempts(), Some(3));
    };
    tokio::select! {
        () = story => {}
        () = requests.run() => unreachable!(),
    }
}

/// A machine, endpoints and a log around one queue. Like the driver, it polls only after a change, or when woken.
struct World {
    rng: ChaCha8Rng,
    clock: Clock,
    queue: RequestQueue,
    wake_at: Option<Instant>,
    /// The requests that have not ended, as the world knows them from the queue's actions.
    requests: BTreeMap<u64, Request>,
    last_id: u64,
    is_paused: bool,
    lacks_space: bool,
    reached: Reached,
}

struct Request {
    endpoint: &'static str,
    deadline: Instant,
    stage: Stage,
    is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Until this time. The queue may take another millisecond, because the listed time of a retry is rounded down.
    Waiting(Instant),
    Attempted,
    Answered,
    Proposed,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            clock: Clock::new(),
            queue: RequestQueue::default(),
            wake_at: None,
            requests: BTreeMap::new(),
            last_id: 0,
            is_paused: false,
            lacks_space: false,
            reached: Reached::new(),
        }
    }

    fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..15 => self.add(),
            15..60 => self.end_attempt(true),
            60..72 => self.end_commit(),
            72..88 => {
                let pause = MS * self.rng.random_range(1..700);
                self.sleep(pause);
            }
            88..92 => self.retry(),
            92..96 => {
                self.is_paused = self.rng.random_ratio(1, 4);
                self.update(Vec::new());
            }
            _ => {
                let lacks_space = self.rng.random_ratio(1, 3);
                self.set_lacks_space(lacks_space);
            }
        }
    }

    fn add(&mut self) {
        self.last_id += 1;
        let endpoint = ENDPOINTS[self.rng.random_range(0..ENDPOINTS.len())];
        let time_left = if self.rng.random() { 24 * HOUR } else { MS * self.rng.random_range(0..3_000) };
        let now = self.clock.instant;
        let request = Request { endpoint, deadline: now + time_left, stage: Stage::Waiting(now), is_held: false };
        self.requests.insert(self.last_id, request);
        self.update(vec![new_request(self.last_id, endpoint, time_left)]);
    }

    fn update(&mut self, new: Vec<NewRequest>) {
        if self.queue.update(self.is_paused, self.requests.len() as u64, new, self.clock.instant) {
            self.poll();
        }
        self.check_nothing_is_overdue();
    }

    fn sleep(&mut self, pause: Duration) {
        self.clock.instant += pause;
        if self.wake_at.is_some_and(|at| at <= self.clock.instant) {
            self.poll();
        }
        self.check_nothing_is_overdue();
    }

    fn retry(&mut self) {
        let only = if self.rng.random() { self.requests.keys().copied().choose(&mut self.rng) } else { None };
        let is_chosen = |id, _: &Request| only.is_none_or(|only| only == id);
        let now = self.clock.instant;
        let is_waiting = |request: &Request| matches!(request.stage, Stage::Waiting(_));
        let chosen: Vec<_> = self.requests.iter().filter(|(id, it)| is_chosen(**id, it) && is_waiting(it)).collect();

        // The queue may have forgotten those that have expired.
        if self.queue.retry(only, now) {
            assert!(!chosen.is_empty());
        } else {
            assert!(chosen.iter().all(|(_, request)| request.deadline <= now));
        }
        self.make_due(is_chosen);
        self.poll();
    }

    fn set_lacks_space(&mut self, lacks_space: bool) {
        if self.lacks_space && !lacks_space {
            self.make_due(|_, request| request.is_held);
        }
        self.lacks_space = lacks_space;
        self.queue.set_lacks_space(lacks_space, self.clock.instant);
        self.poll();
    }

    fn make_due(&mut self, is_chosen: impl Fn(u64, &Request) -> bool) {
        for (id, request) in &mut self.requests {
            if matches!(request.stage, Stage::Waiting(_)) && is_chosen(*id, request) {
                request.stage = Stage::Waiting(self.clock.instant - MS);
            }
        }
    }

    fn end_attempt(&mut self, may_fail: bool) {
        let Some(id) = self.in_stage(Stage::Attempted).into_iter().choose(&mut self.rng) else { return };
        match self.rng.random_range(0..10) {
            0 if may_fail => self.fail(id, DISKS_FULL),
            1..5 if may_fail => self.fail(id, if self.lacks_space { DISKS_FULL } else { "refused" }),
            5 => {
                self.requests.remove(&id);
                self.queue.handle(Outcome::Gone { id }, self.clock.now(), 0);
            }
            _ => {
                self.requests.get_mut(&id).unwrap().stage = Stage::Answered;
                self.queue.handle(answered(id, 0), self.clock.now(), 0);
            }
        }
        self.poll();
    }

    fn fail(&mut self, id: u64, reason: &str) {
        self.queue.handle(Outcome::Failed { id, failed: failed(reason, None) }, self.clock.now(), self.rng.random());
        let retry_at = self.clock.start + Duration::from_millis(self.queue.failure(id).unwrap().retry_at_ms);
        assert!(retry_at >= self.clock.instant + FIRST_PAUSE / 2);

        let request = self.requests.get_mut(&id).unwrap();
        request.is_held = reason == DISKS_FULL;
        request.stage = Stage::Waiting(retry_at);
        if request.is_held && !self.lacks_space {
            request.stage = Stage::Waiting(self.clock.instant - MS);
            self.reached.insert("a release is missed");
        }
    }

    fn end_commit(&mut self) {
        if !self.in_stage(Stage::Proposed).is_empty() {
            self.requests.retain(|_, request| request.stage != Stage::Proposed);
            self.queue.handle(Outcome::Committed, self.clock.now(), 0);
            self.poll();
        }
    }

    fn poll(&mut self) {
        let now = self.clock.instant;
        for action in self.queue.poll(now, max_concurrency) {
            match action {
                Action::Attempt { id, endpoint } => self.begin_attempt(id, &endpoint),
                Action::Commit(responses) => self.begin_commit(responses.iter().map(|(id, _)| *id).collect()),
                other => panic!("nothing calls for {other:?}"),
            }
        }
        self.wake_at = self.queue.wake_at(now);
        assert!(self.wake_at.is_none_or(|at| at > now), "the driver must not spin");
        self.check_nothing_is_overdue();
    }

    fn begin_attempt(&mut self, id: u64, endpoint: &str) {
        let now = self.clock.instant;
        assert!(!self.is_paused && self.has_room(endpoint));
        let request = self.requests.get_mut(&id).expect("a request that has ended gets no attempt");
        assert!(matches!(request.stage, Stage::Waiting(until) if until <= now), "{:?}", request.stage);
        assert!(request.endpoint == endpoint && now < request.deadline);
        request.stage = Stage::Attempted;
        if !self.has_room(endpoint) {
            self.reached.insert("an endpoint is at its limit");
        }
    }

    fn begin_commit(&mut self, mut ids: Vec<u64>) {
        assert!(self.in_stage(Stage::Proposed).is_empty(), "one commit is in progress at a time");
        ids.sort_unstable();
        assert_eq!(ids, self.in_stage(Stage::Answered));
        if ids.len() > 1 {
            self.reached.insert("responses share an entry");
        }
        for id in ids {
            self.requests.get_mut(&id).unwrap().stage = Stage::Proposed;
        }
    }

    fn check_nothing_is_overdue(&self) {
        let now = self.clock.instant;
        for (id, request) in &self.requests {
            let is_due = matches!(request.stage, Stage::Waiting(until) if until + MS <= now) && now < request.deadline;
            assert!(!is_due || self.is_paused || !self.has_room(request.endpoint), "request {id} is overdue");
        }
        let is_committing = !self.in_stage(Stage::Proposed).is_empty();
        assert!(is_committing || self.in_stage(Stage::Answered).is_empty(), "a commit is overdue");
    }

    fn has_room(&self, endpoint: &str) -> bool {
        let is_busy = |it: &&Request| it.endpoint == endpoint && !matches!(it.stage, Stage::Waiting(_));
        self.requests.values().filter(is_busy).count() < max_concurrency(endpoint).map_or(1, |attempts| 2 * attempts)
    }

    fn in_stage(&self, stage: Stage) -> Vec<u64> {
        self.requests.iter().filter(|(_, request)| request.stage == stage).map(|(id, _)| *id).collect()
    }
}

#[test]
fn a_queue_keeps_its_rules_through_failures_pauses_and_full_disks() {
    let mut reached = Reached::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }

        // Once nothing fails, each request ends or expires, and the queue keeps nothing of it.
        world.is_paused = false;
        world.update(Vec::new());
        world.sleep(HOUR);
        while world.requests.values().any(|request| !matches!(request.stage, Stage::Waiting(_))) {
            world.end_attempt(false);
            world.end_commit();
        }
        assert!(world.requests.values().all(|request| request.deadline <= world.clock.instant));
        assert!(!world.queue.retry(None, world.clock.instant));
        assert_eq!(world.queue.counts().failing, 0);
        if !world.requests.is_empty() {
            world.reached.insert("a request expires");
        }
        reached.append(&mut world.reached);
    }
    assert_eq!(reached.len(), 4, "{reached:?}");
}
