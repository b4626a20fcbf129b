//! Seeded runs of backlogs against simulated providers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::Instant;

use super::SECOND;
use crate::protocol::SendFailure;
use crate::server::outbound::backoff::{Failed, Now};
use crate::server::outbound::endpoint::breakers::Attempt;
use crate::server::outbound::endpoint::queue::{Feedback, Queue, Ticket, Turn};

const SEEDS: u64 = 4;
const SLOTS: usize = 16;
const STEP: Duration = Duration::from_millis(2);

/// The requests that a provider allows in a second.
const LIMIT: f64 = 25.0;

/// The provider always refuses the paths that begin so.
const BANNED: &str = "/banned";

#[derive(Clone, Copy, Debug)]
enum Limiter {
    FixedWindow,
    TokenBucket,
    Unlimited,
}

struct Request {
    cluster: &'static str,
    path: String,
    failure: Option<SendFailure>,
    ticket: Option<Ticket>,
}

/// Like a cluster's real queue, it lets only its oldest requests wait for slots.
#[derive(Default)]
struct Backlog {
    due: BTreeSet<(Instant, usize)>,
    busy: usize,
}

struct World {
    rng: ChaCha8Rng,
    start: Instant,
    now: Instant,
    queue: Queue<usize>,
    requests: Vec<Request>,
    backlogs: BTreeMap<&'static str, Backlog>,
    responses: BTreeMap<(Instant, usize), Feedback>,
    limiter: Limiter,
    retry_after: Duration,
    tokens: f64,
    attempts: usize,
    accepted: usize,
}

impl World {
    fn new(seed: u64, limiter: Limiter, retry_after: Duration) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let start = Instant::now();
        Self {
            now: start + STEP * rng.random_range(0..500_u32),
            rng,
            start,
            queue: Queue::new(SLOTS, false),
            requests: Vec::new(),
            backlogs: BTreeMap::new(),
            responses: BTreeMap::new(),
            limiter,
            retry_after,
            tokens: LIMIT,
            attempts: 0,
            accepted: 0,
        }
    }

    fn add(&mut self, cluster: &'static str, count: usize, path: impl Fn(usize) -> String) {
        for number in 0..count {
            self.backlogs.entry(cluster).or_default().due.insert((self.now, self.requests.len()));
            self.requests.push(Request { cluster, path: path(number), failure: None, ticket: None });
        }
    }

    /// Returns how long it takes until this many requests were accepted in all.
    fn run_until(&mut self, accepted: usize) -> Duration {
        let began_at = self.now;
        while self.accepted < accepted {
            assert!(self.now - began_at < 300 * SECOND, "the backlog is stuck at {}", self.accepted);
            self.advance();
            self.send();
        }
        self.now - began_at
    }

    /// The next leader knows nothing of the limit, and repeats what has no response.
    fn change_leader(&mut self) {
        self.queue = Queue::new(SLOTS, false);
        self.responses.clear();
        for (id, request) in self.requests.iter_mut().enumerate() {
            if request.ticket.take().is_some() {
                let backlog = self.backlogs.get_mut(request.cluster).unwrap();
                backlog.busy -= 1;
                backlog.due.insert((self.now, id));
            }
        }
    }

    fn advance(&mut self) {
        self.now += STEP;
        self.tokens = match self.limiter {
            Limiter::TokenBucket => LIMIT.min(self.tokens + LIMIT * STEP.as_secs_f64()),
            Limiter::FixedWindow if (self.now - self.start).subsec_millis() != 0 => self.tokens,
            Limiter::FixedWindow | Limiter::Unlimited => LIMIT,
        };
        while let Some(entry) = self.responses.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let ((_, id), feedback) = entry.remove_entry();
            self.end(id, feedback, self.retry_after);
        }

        for (cluster, backlog) in &mut self.backlogs {
            while backlog.busy < 2 * SLOTS && backlog.due.first().is_some_and(|(at, _)| *at <= self.now) {
                let (_, id) = backlog.due.pop_first().unwrap();
                backlog.busy += 1;
                self.requests[id].ticket = Some(self.queue.join(cluster, id));
            }
        }
    }

    fn send(&mut self) {
        while let Some(&id) = self.queue.next_waiter(self.now) {
            let Request { cluster, path, ticket, .. } = &self.requests[id];
            if self.queue.poll(ticket.as_ref().unwrap(), self.now) != Turn::Go {
                return;
            }
            let attempt = Attempt::new(cluster, path, &id.to_string(), self.now);
            if let Err(pause) = self.queue.admit(cluster, &attempt) {
                self.end(id, Feedback::NotSent, pause);
                continue;
            }

            self.attempts += 1;
            let feedback = if self.tokens < 1.0 || path.starts_with(BANNED) {
                Feedback::Refused(attempt, self.retry_after)
            } else {
                self.tokens -= 1.0;
                Feedback::Accepted(attempt)
            };
            self.responses.insert((self.now + STEP * self.rng.random_range(1..10_u32), id), feedback);
            assert!(self.responses.len() <= SLOTS);
        }
    }

    fn end(&mut self, id: usize, feedback: Feedback, pause: Duration) {
        let request = &mut self.requests[id];
        self.queue.leave(&request.ticket.take().unwrap(), feedback, self.now);
        let backlog = self.backlogs.get_mut(request.cluster).unwrap();
        backlog.busy -= 1;
        if matches!(feedback, Feedback::Accepted(_)) {
            self.accepted += 1;
            return;
        }

        let failed = Failed { retry_after: Some(pause), ..String::new().into() };
        let pause = failed.record(&mut request.failure, Now { instant: self.now, wall_clock_ms: 0 }, self.rng.random());
        backlog.due.insert((self.now + pause, id));
    }
}

fn charge(customer: usize) -> String {
    format!("/customers/{customer}/charges")
}

#[test]
fn a_backlog_keeps_close_to_a_providers_limit_and_regains_its_speed_without_one() {
    for limiter in [Limiter::FixedWindow, Limiter::TokenBucket] {
        for retry_after in [Duration::ZERO, SECOND] {
            for seed in 0..SEEDS {
                let mut world = World::new(seed, limiter, retry_after);
                world.add("shop", 1_000, charge);
                let mut took = Duration::ZERO;
                for change in 1..=seed as usize {
                    took += world.run_until(change * 230);
                    world.change_leader();
                }
                took += world.run_until(1_000);
                let run = format!("{limiter:?}, {retry_after:?}, seed {seed}: {} attempts in {took:?}", world.attempts);
                println!("{run}");
                assert!(world.attempts < 1_200 && took < 50 * SECOND, "{run}");

                world.limiter = Limiter::Unlimited;
                world.add("shop", 2_000, charge);
                assert!(world.run_until(2_000) < 15 * SECOND, "{run}");
                assert!(world.run_until(3_000) < SECOND, "{run}");
            }
        }
    }
}

#[test]
fn a_route_or_a_cluster_that_is_always_refused_gets_only_probes_and_starves_no_other() {
    let one_route: fn(usize) -> String = |number| format!("{BANNED}/{number}");
    let many_routes: fn(usize) -> String = |number| format!("{BANNED}/{}", "x".repeat(number));
    for (cluster, path) in [("shop", one_route), ("other", many_routes)] {
        for (retry_after, seed) in [Duration::ZERO, SECOND, 30 * SECOND].into_iter().zip(0..) {
            let mut world = World::new(seed, Limiter::Unlimited, retry_after);
            world.add(cluster, 500, path);
            world.add("shop", 1_000, charge);
            let took = world.run_until(1_000);
            let run = format!("{cluster}, {retry_after:?}: {} attempts in {took:?}", world.attempts);
            println!("{run}");
            assert!(world.attempts < 1_150 && took < retry_after + 45 * SECOND, "{run}");
        }
    }
}
