//! Finds the mistakes that a cluster cannot notice: a refusal that changes the state, an answer that changes without its
//! keys, and ephemeral data that outlives its session.
//!
//! A test seldom sends each command in the state in which it goes wrong. So before an entry, the test's other commands
//! are tried too, each on a copy, and again after the timer that is due next.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::checks::{CONFIRMATIONS, Outcome, is_like};
use super::snapshots::{are_alike, copy_from, written_once};
use super::{Action, Cluster, Record, as_data};
use crate::context::PARTIAL_KEY;
use crate::{Backend, Caller, Decode, Encode, Query, calls};

/// Maximum number of different commands that are tried at other points.
const MAX_COMMANDS: usize = 100;

/// Those attempts are thinned out to about this number, and to about this many bytes of copied state.
const MAX_ATTEMPTS: usize = 2_000;
const MAX_COPIED_BYTES: usize = 16 << 20;

/// Maximum number of mistakes that are printed. Further ones usually have the same cause.
const MAX_SHOWN: usize = 5;

type Asked<'a> = (&'a Caller, &'a [u8]);

/// A reply, and the keys that its query has watched.
type Answer = (calls::Reply, Vec<Vec<u8>>);

/// What a mistake is about. Each is reported once.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Refusal(String),
    Query(Vec<u8>),
    Session(u64),
}

/// What is known of a session's data.
#[derive(Default)]
struct SessionData {
    /// Its first command that has made the state larger.
    added_by: Option<String>,
    /// Whether its end would have changed the state at any point.
    is_removed: bool,
}

struct Audit<'a, B> {
    cluster: &'a Cluster<B>,
    queries: Vec<Asked<'a>>,
    /// Whether each query has watched a key in any answer, if it had one.
    has_keys: BTreeMap<&'a [u8], bool>,
    sessions: BTreeMap<u64, SessionData>,
    mistakes: BTreeMap<Subject, String>,
}

impl<B: Backend> Cluster<B>
where
    B::Codec: Encode<B::Command> + Encode<B::Query> + Decode<B::Reply>,
{
    pub(super) fn audit(&self) {
        let mut audit = Audit {
            cluster: self,
            queries: self.distinct_queries(),
            has_keys: BTreeMap::new(),
            sessions: BTreeMap::new(),
            mistakes: BTreeMap::new(),
        };
        audit.run();

        // The test harness would hide `eprintln!`.
        if let Some(note) = audit.note_on_keyless_queries() {
            let _ = writeln!(std::io::stderr(), "note: {note}");
        }
        let mistakes: Vec<_> = audit.mistakes.into_values().take(MAX_SHOWN).collect();
        assert!(!B::STRICT_CHECKS || mistakes.is_empty(), "{}", mistakes.join("\n"));
        for mistake in mistakes {
            let _ = writeln!(std::io::stderr(), "warning: {mistake}");
        }
    }

    /// One record for each different command, spread over the history if there are too many.
    fn distinct_commands(&self) -> Vec<&Record> {
        let mut commands = BTreeMap::new();
        for record in &self.history {
            if let Action::Apply { data, session, .. } = &record.action {
                commands.entry((data, session.is_some())).or_insert(record);
            }
        }
        let stride = commands.len().div_ceil(MAX_COMMANDS).max(1);
        commands.into_values().step_by(stride).collect()
    }
}

impl<'a, B: Backend> Audit<'a, B>
where
    B::Codec: Encode<B::Command> + Encode<B::Query> + Decode<B::Reply>,
{
    fn run(&mut self) {
        let cluster = self.cluster;
        let entries: Vec<_> = cluster.history.iter().filter(|record| record.outcome().is_some()).collect();
        let commands = cluster.distinct_commands();
        let max_attempts = MAX_ATTEMPTS.min(MAX_COPIED_BYTES / written_once(&cluster.backend).len().max(1));
        let stride = (entries.len() * commands.len()).div_ceil(max_attempts.max(1)).max(1);

        let mut backend = cluster.replayed(0);
        for (position, record) in entries.into_iter().enumerate() {
            let before = written_once(&backend);
            self.attempt(&before, record);
            if position % stride == 0 {
                for command in &commands {
                    self.attempt(&before, &Record { action: command.action.clone(), ..*record });
                }
                self.attempt_after_timer(&before, record, &commands);
            }

            if let Some((Ok(_), effects)) = cluster.repeat(record, &mut backend)
                && !effects.is_kept
            {
                self.follow_session(record, &before, &backend);
            }
        }

        let last = written_once(&backend);
        for command in commands {
            self.attempt(&last, &Record { index: cluster.index + 1, time_ms: cluster.time_ms + 1, ..command.clone() });
        }
        self.find_remaining_data();
    }

    /// Lets the next timer run in place of `record`, and tries the commands after it.
    fn attempt_after_timer(&mut self, snapshot: &[u8], record: &Record, commands: &[&Record]) {
        let Some(timers) = &self.cluster.timers else { return };
        let mut copy = copy_from::<B>(snapshot, &self.cluster.config);
        let Some(due_ms) = timers.next_due_ms(&copy).filter(|due_ms| *due_ms < u64::MAX) else { return };
        let action = Action::Due { effects: Default::default() };
        let timer = Record { action, time_ms: due_ms.max(record.time_ms), ..*record };

        self.attempt(snapshot, &timer);
        if self.apply(&timer, &mut copy).is_some() {
            let after = written_once(&copy);
            for command in commands {
                self.attempt(&after, &Record { action: command.action.clone(), index: timer.index + 1, ..timer });
            }
        }
    }

    /// Applies an entry to a copy of a state, and records its mistakes.
    fn attempt(&mut self, snapshot: &[u8], record: &Record) {
        let mut copy = copy_from::<B>(snapshot, &self.cluster.config);
        let answers: Vec<_> = self.queries.iter().map(|query| (*query, ask(&copy, *query))).collect();
        let Some((reply, effects)) = self.apply(record, &mut copy) else { return };
        let entry = || format!("after entry {}, {}", record.index - 1, record.action.describe());

        if let Err(reason) = reply
            && !effects.is_kept
            && !are_alike(&written_once(&copy), snapshot)
        {
            let message = format!(
                "{} is refused with {reason:?}, but changes the state. Refuse before the first change, or call \
                 `at.keep_changes()` if that is meant.",
                entry()
            );
            self.mistakes.entry(Subject::Refusal(reason)).or_insert(message);
        }

        for (query, answer) in answers {
            if answer.0.is_ok() {
                *self.has_keys.entry(query.1).or_default() |= !answer.1.is_empty();
            }
            let subject = Subject::Query(query.1.to_vec());
            if !answer.1.is_empty()
                && !self.mistakes.contains_key(&subject)
                && is_missed(&answer, &ask(&copy, query), &effects.changed)
                && (0..CONFIRMATIONS).all(|_| self.misses_again(snapshot, record, query))
            {
                let keys: Vec<_> = answer.1.iter().take(MAX_SHOWN).map(|key| as_data(key)).collect();
                let message = format!(
                    "{} changes the answer to the query {}, but none of its keys ({}), so followers miss that. Call \
                     `at.changed` with one of them, or watch no key.",
                    entry(),
                    as_data(query.1),
                    keys.join(", ")
                );
                self.mistakes.insert(subject, message);
            }
        }
    }

    /// An answer can also change with the clock or by chance. That shows in an untouched copy.
    fn misses_again(&self, snapshot: &[u8], record: &Record, query: Asked<'_>) -> bool {
        let [untouched, mut copy] = [(); 2].map(|()| copy_from::<B>(snapshot, &self.cluster.config));
        let (first, before) = (ask(&untouched, query), ask(&copy, query));
        let Some((_, effects)) = self.apply(record, &mut copy) else { return false };
        is_missed(&before, &ask(&copy, query), &effects.changed) && is_like(&first.0, &ask(&untouched, query).0)
    }

    /// Returns `None` after a panic, which a cluster undoes.
    fn apply(&self, record: &Record, copy: &mut B) -> Option<Outcome> {
        catch_unwind(AssertUnwindSafe(|| self.cluster.repeat(record, copy))).ok()?
    }

    /// After an ephemeral command, tries what the end of its session would do.
    fn follow_session(&mut self, record: &Record, before: &[u8], backend: &B) {
        let Action::Apply { session: Some(session), .. } = record.action else { return };
        let after = written_once(backend);
        let mut copy = copy_from::<B>(&after, &self.cluster.config);
        let end = Action::End { session, effects: Default::default() };
        let has_panicked = self.apply(&Record { action: end, index: record.index + 1, ..*record }, &mut copy).is_none();

        let data = self.sessions.entry(session).or_default();
        data.is_removed |= !has_panicked && !are_alike(&written_once(&copy), &after);
        if after.len() > before.len() {
            data.added_by.get_or_insert_with(|| record.action.describe());
        }
    }

    fn find_remaining_data(&mut self) {
        for (session, data) in &self.sessions {
            if let SessionData { added_by: Some(command), is_removed: false } = data {
                let message = format!(
                    "{command} adds ephemeral data, but the end of its session {session} removes nothing. Put it into a \
                     field of the type `Ephemeral`, or remove it in `on_end` or `expire_session`. If it is meant to stay, call \
                     `at.keep_changes()`."
                );
                self.mistakes.insert(Subject::Session(*session), message);
            }
        }
    }

    /// A query without keys is right. But if most have keys, the author has probably meant to give it some.
    fn note_on_keyless_queries(&self) -> Option<String> {
        let keyless: Vec<_> = self.has_keys.iter().filter(|(_, has_keys)| !**has_keys).collect();
        let (request, _) = keyless.first().filter(|_| 2 * keyless.len() < self.has_keys.len())?;
        Some(format!(
            "unlike most queries, {} watches no key, so its followers ask again after every write.",
            as_data(request)
        ))
    }
}

fn ask<B: Backend>(backend: &B, (caller, request): Asked<'_>) -> Answer {
    let answer = || calls::query(backend, request.to_vec(), Query::default().with_caller(caller.clone()));
    // A query that panics has no trigger.
    catch_unwind(AssertUnwindSafe(answer)).unwrap_or_else(|_| (Err("it has panicked".to_owned()), Vec::new()))
}

/// Whether an answer has changed without one of its keys. The trigger of a refusal has none.
fn is_missed((reply, keys): &Answer, (next_reply, _): &Answer, changed: &[Vec<u8>]) -> bool {
    reply.is_ok() && !is_like(reply, next_reply) && !keys.iter().any(|key| key == PARTIAL_KEY || changed.contains(key))
}
