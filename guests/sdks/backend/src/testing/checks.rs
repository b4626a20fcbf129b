//! The checks of the test cluster, which replay its history.
//!
//! In a test, the clock, random numbers and the order of hash tables differ in every replay. On a cluster they are the
//! same on all replicas. So a difference only counts if it is the same every time, and has no other cause.

use std::io::Write as _;

use super::events::Effects;
use super::snapshots::{LOSS, are_alike, copy_from, restored, written};
use super::{Action, Cluster, Record, apply, as_data, end, unordered};
use crate::{Apply, Backend, Caller, Decode, Encode, Query, calls};

/// How often a difference must recur. Two small hash tables can have the same order by chance.
pub(super) const CONFIRMATIONS: usize = 32;

/// Maximum number of different queries whose answers are compared.
const MAX_QUERIES: usize = 100;

/// What an entry has returned and caused.
pub(super) type Outcome = (calls::Reply, Effects);

/// What an instance can be asked without changing it.
#[derive(Clone, Copy, PartialEq)]
enum Question<'a> {
    Query(&'a Caller, &'a [u8]),
    Deadline,
}

impl<B: Backend> Cluster<B>
where
    B::Codec: Encode<B::Command> + Encode<B::Query> + Decode<B::Reply>,
{
    /// Replays all calls so far, and tells three things apart:
    ///
    /// - **Wrong now:** a query changes the state, or what a later command does. Or a refusal changes the state, an answer
    ///   changes without its keys, or ephemeral data outlives its session. To find those three, it also tries the test's
    ///   commands at other points. They are only warnings, unless the backend has
    ///   [`STRICT_CHECKS`](Backend::STRICT_CHECKS).
    /// - **Lost in an upgrade:** after a [hand-over](Self::restart) at any point, a stored value, the answer to one of
    ///   the queries, or the next deadline differs.
    /// - **Harmless:** the clock, random numbers, and the order of a hash table.
    ///
    /// If only a command returns something else after a hand-over, this prints a note, since that can be a library's
    /// next key. All instances of a test share the global variables, so only `zraft component check` finds all of those.
    ///
    /// # Panics
    /// Panics for the first two.
    pub fn check(&self) {
        self.check_that_queries_change_nothing();
        self.check_queries();
        self.note_other_outcome();
        self.audit();
    }

    /// The part of [`check`](Self::check) that finds what an upgrade would lose.
    ///
    /// # Panics
    /// Panics if a hand-over changes a stored value, an answer or a deadline.
    pub fn check_queries(&self) {
        let queries = self.distinct_queries().into_iter().map(|(caller, request)| Question::Query(caller, request));
        let questions: Vec<_> = [Question::Deadline].into_iter().chain(queries).collect();

        // The clock can tick between two answers, but not at the same point of each attempt.
        let find_loss = |backend: &B| self.find_loss(backend, &questions);
        let mut backend = self.replayed(0);
        for (position, record) in self.history.iter().enumerate() {
            if self.repeat(record, &mut backend).is_some()
                && let Some(loss) = find_loss(&backend)
            {
                let is_chance = (0..CONFIRMATIONS).any(|_| find_loss(&self.replayed(position + 1)).is_none());
                assert!(is_chance, "after a hand-over at entry {}, {loss}{LOSS}", record.index);
            }
        }

        // Only this instance has the random IDs that later commands have named.
        if let Some(loss) = find_loss(&self.backend) {
            let is_chance = (0..CONFIRMATIONS).any(|_| find_loss(&self.backend).is_none());
            assert!(is_chance, "after a hand-over at the end, {loss}{LOSS}");
        }
    }

    pub(super) fn distinct_queries(&self) -> Vec<(&Caller, &[u8])> {
        let mut queries = Vec::new();
        for record in &self.history {
            if let Action::Query { caller, request } = &record.action
                && queries.len() < MAX_QUERIES
                && !queries.contains(&(caller, &request[..]))
            {
                queries.push((caller, &request[..]));
            }
        }
        queries
    }

    fn check_that_queries_change_nothing(&self) {
        const RULE: &str = "\nEach query runs on one replica only, so it must change nothing: do that in a command.";

        let mut backend = self.replayed(0);
        for record in &self.history {
            if let Action::Query { caller, request } = &record.action {
                let before = written(&backend);
                drop(self.ask(&backend, Question::Query(caller, request)));
                assert!(
                    are_alike(&written(&backend), &before),
                    "the query {} after entry {} changes the state{RULE}",
                    as_data(request),
                    record.index
                );
            }
            self.repeat(record, &mut backend);
        }

        // What a snapshot omits shows in later commands.
        let Some((position, difference)) = self.first_difference(&|_| false) else { return };
        let recurs = || self.first_difference(&|_| false).is_some_and(|(again, _)| again == position);
        let needs_no_queries = || self.first_difference(&|_| true).is_some_and(|(again, _)| again <= position);
        if (0..CONFIRMATIONS).any(|_| !recurs() || needs_no_queries()) {
            return;
        }

        for (_, culprit) in self.distinct_queries() {
            if let Some((_, difference)) = self.first_difference(&|request| request != culprit) {
                panic!("without the queries {}, {difference}{RULE}", as_data(culprit));
            }
        }
        panic!("without the queries, {difference}{RULE}");
    }

    /// Replays the history with some of its queries, and returns where it first differs from the original run.
    fn first_difference(&self, is_asked: &dyn Fn(&[u8]) -> bool) -> Option<(usize, String)> {
        let mut backend = self.replayed(0);
        for (position, record) in self.history.iter().enumerate() {
            if let Action::Query { caller, request } = &record.action
                && is_asked(request)
            {
                drop(self.ask(&backend, Question::Query(caller, request)));
            }
            if let Some((again, original)) = self.repeat(record, &mut backend).zip(record.outcome())
                && again != original
            {
                let (entry, difference) = (record.action.describe(), difference(&again, &original));
                return Some((position, format!("entry {} {difference} ({entry})", record.index)));
            }
        }
        let is_same = are_alike(&written(&backend), &written(&self.backend));
        (!is_same).then(|| (self.history.len(), "the final snapshot differs".to_owned()))
    }

    /// Hands a state over, and returns the first answer that this changes.
    fn find_loss(&self, backend: &B, questions: &[Question<'_>]) -> Option<String> {
        let answers: Vec<_> = questions.iter().map(|question| [(); 2].map(|()| self.ask(backend, *question))).collect();
        let snapshot = written(backend);
        let copy = restored(backend, &self.config);

        questions.iter().zip(answers).find_map(|(question, [answer, again])| {
            let other = self.ask(&copy, *question);
            let recurs = |_| is_like(&self.ask(&copy_from(&snapshot, &self.config), *question), &other);
            let is_lost = is_like(&answer, &again) && !is_like(&answer, &other) && (0..CONFIRMATIONS).all(recurs);
            let name = match question {
                Question::Query(_, request) => format!("the answer to the query {}", as_data(request)),
                Question::Deadline => "the next deadline".to_owned(),
            };
            is_lost.then(|| format!("{name} is {} instead of {}", show(&other), show(&answer)))
        })
    }

    /// Prints the first entry that has another outcome after a hand-over.
    fn note_other_outcome(&self) {
        let mut backend = self.replayed(0);
        for record in self.history.iter().filter(|record| record.outcome().is_some()) {
            let snapshot = written(&backend);
            let outcome = self.repeat(record, &mut backend);
            let on_copy = || self.repeat(record, &mut copy_from(&snapshot, &self.config));

            if let Some((other, outcome)) = on_copy().zip(outcome).filter(|(other, outcome)| other != outcome)
                && Some(&outcome) == record.outcome().as_ref()
                && (0..CONFIRMATIONS).all(|_| on_copy().as_ref() == Some(&other))
            {
                // The test harness would hide `eprintln!`.
                let _ = writeln!(
                    std::io::stderr(),
                    "note: after an upgrade, entry {} {}. That is harmless for the next key or the order of ties, but \
                     not for a counter in a skipped field or a global variable.",
                    record.index,
                    difference(&other, &outcome)
                );
                return;
            }
        }
    }

    /// Returns a new instance that has applied the entries among the first records.
    pub(super) fn replayed(&self, records: usize) -> B {
        let mut backend = match &self.upgraded_from {
            Some(fixture) => fixture.hand_over().expect("a snapshot that was accepted is accepted again"),
            None => B::init(&self.config).expect("a config that was accepted is accepted again"),
        };
        for record in &self.history[..records] {
            self.repeat(record, &mut backend);
        }
        backend
    }

    /// Applies a record to another instance, if it is an entry that runs the backend.
    pub(super) fn repeat(&self, record: &Record, backend: &mut B) -> Option<Outcome> {
        let at = Apply::at(record.index, record.time_ms).with_memory_budget(record.memory_budget_bytes);
        let effects = match &record.action {
            Action::Apply { caller, session, data, .. } => {
                return Some(apply(backend, data.clone(), at.ephemeral(*session).with_caller(caller.clone())));
            }
            Action::End { session, .. } => end(backend, *session, at),
            Action::Due { .. } => self.timers.as_ref()?.call_if_due(backend, at),
            Action::Query { .. } | Action::ActAs(_) | Action::Open | Action::Wait { .. } | Action::Skip { .. } => {
                return None;
            }
        };
        Some((Ok(Vec::new()), effects))
    }

    fn ask(&self, backend: &B, question: Question<'_>) -> calls::Reply {
        let Question::Query(caller, request) = question else {
            let deadline = self.timers.as_ref().and_then(|timers| timers.next_due_ms(backend));
            return Ok(format!("{deadline:?}").into_bytes());
        };
        calls::query(backend, request.to_vec(), Query::default().with_caller(caller.clone())).0
    }
}

impl Record {
    pub(super) fn outcome(&self) -> Option<Outcome> {
        match &self.action {
            Action::Apply { outcome, .. } => Some(outcome.clone()),
            Action::End { effects, .. } | Action::Due { effects } => Some((Ok(Vec::new()), effects.clone())),
            Action::Query { .. } | Action::ActAs(_) | Action::Open | Action::Wait { .. } | Action::Skip { .. } => None,
        }
    }
}

pub(super) fn is_like(one: &calls::Reply, other: &calls::Reply) -> bool {
    match (one, other) {
        (Ok(one), Ok(other)) => unordered::of_bytes(one) == unordered::of_bytes(other),
        _ => one == other,
    }
}

fn difference((reply, effects): &Outcome, (expected_reply, expected_effects): &Outcome) -> String {
    if reply == expected_reply {
        return format!("has {effects:?} instead of {expected_effects:?}");
    }
    format!("returns {} instead of {}", show(reply), show(expected_reply))
}

fn show(reply: &calls::Reply) -> String {
    match reply {
        Ok(bytes) => as_data(bytes),
        Err(refusal) => format!("the refusal {refusal:?}"),
    }
}
