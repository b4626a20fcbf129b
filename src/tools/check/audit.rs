//! Finds the mistakes of a backend that a cluster cannot notice: a refusal that changes the state, an answer that changes
//! without its keys, and ephemeral data that outlives its session.
//!
//! Samples seldom send each command in the state in which it goes wrong. So before an entry, the other commands are tried
//! too, each on a copy, and again after the timer that is due next.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::context::{CheckContext, MAX_DEATHS, ReferenceRun};
use super::history::{Message, shorten};
use super::promises::CheckAbort;
use super::report::AuditSummary;
use crate::comparison::reply_of;
use crate::machine::{
    Applied, BackendAnswer, Command, Fault, Image, Key, Machine, NoOtherBackends, Rulings, SnapshotError,
};
use crate::protocol::CommandError;
use crate::raft::{Entry, Payload};
use crate::trial::ReplySummary;
use crate::types::{Index, SessionId};

/// Maximum number of different commands that are tried at other points, and of queries whose answers are compared.
const MAX_MESSAGES: usize = 100;

/// Maximum number of entries that are tried, and of the bytes of memory that are copied for them.
const MAX_ATTEMPTS: u64 = 2_000;
const MAX_COPIED_BYTES: u64 = 4 << 30;

/// How many entries are audited if there are no samples.
const RANDOM_ENTRIES: usize = 50;

/// A query that watches this key says that its trigger ignores some changes on purpose.
const PARTIAL_KEY: &[u8] = b"\xffpartial";

/// Maximum number of keys that a message names.
const MAX_NAMED_KEYS: usize = 5;

pub(super) fn run(context: &CheckContext<'_>, first: &ReferenceRun) -> Result<AuditSummary, CheckAbort> {
    let mut audit = Audit {
        context,
        first,
        queries: context.history.distinct_queries().take(MAX_MESSAGES).collect(),
        has_keys: BTreeMap::new(),
        sessions: BTreeMap::new(),
        mistakes: BTreeMap::new(),
        spare: None,
        deaths: 0,
    };
    audit.run()?;
    Ok(AuditSummary { keyless_query: audit.keyless_query(), mistakes: audit.mistakes.into_values().collect() })
}

/// What a mistake is about. Each is reported once.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Refusal(String),
    Query(Bytes),
    Session(SessionId),
}

/// What is known of a session's data.
#[derive(Default)]
struct SessionData {
    /// Its first command that has made the state larger.
    added_by: Option<Index>,
    /// Whether its end would have changed the state at any point.
    is_removed: bool,
}

/// The backend before an entry.
struct Before<'a> {
    image: Image,
    state: Vec<u8>,
    /// The answers with keys, at the entry's time, since time alone can change them.
    answers: Vec<(&'a Message, BackendAnswer)>,
}

struct Audit<'a> {
    context: &'a CheckContext<'a>,
    first: &'a ReferenceRun,
    queries: Vec<&'a Message>,
    /// Whether each query has watched a key in any answer, if it had one.
    has_keys: BTreeMap<&'a Bytes, bool>,
    sessions: BTreeMap<SessionId, SessionData>,
    mistakes: BTreeMap<Subject, String>,
    /// The last copy, whose instance the next one reuses.
    spare: Option<Machine>,
    deaths: usize,
}

impl<'a> Audit<'a> {
    fn run(&mut self) -> Result<(), CheckAbort> {
        let history = self.context.history;
        let max_attempts = MAX_ATTEMPTS.min(MAX_COPIED_BYTES / self.first.usage.memory_bytes.max(1)).max(1) as usize;
        let count = if history.ordered_entries > 0 { history.ordered_entries } else { RANDOM_ENTRIES };
        let entries = &history.entries[..count.min(history.entries.len()).min(max_attempts)];

        let commands: BTreeSet<_> = history.commands.values().filter(|_| history.ordered_entries > 0).collect();
        let commands: Vec<_> = commands.iter().copied().step_by(commands.len().div_ceil(MAX_MESSAGES).max(1)).collect();
        let stride = (entries.len() * commands.len()).div_ceil(max_attempts).max(1);

        let mut machine = self.context.start()?;
        let after_last = entries.last().map(|last| following(last, Payload::Noop));
        for (position, entry) in entries.iter().chain(&after_last).enumerate() {
            let Some(image) = machine.image(None).filter(|_| self.deaths < MAX_DEATHS) else { return Ok(()) };
            if let Some(before) = self.on_copy(|audit| audit.observe(image, entry))? {
                self.on_copy(|audit| audit.attempt(&before, entry, &history.describe(entry.index)))?;
                if position % stride == 0 {
                    let when = history.after(position);
                    self.attempt_all(&before, entry, &commands, &when)?;
                    if let Some(due_ms) = machine.next_deadline_ms().filter(|due_ms| *due_ms < u64::MAX) {
                        self.attempt_after_timer(&before.image, entry, due_ms, &commands, &when)?;
                    }
                }
            }
            apply(&mut machine, entry).map_err(|fault| CheckAbort::of(&history.describe(entry.index), fault))?;
        }

        self.find_remaining_data();
        Ok(())
    }

    /// Tries each command in place of `entry`. `when` describes the state before that.
    fn attempt_all(
        &mut self,
        before: &Before<'_>,
        entry: &Entry,
        commands: &[&Message],
        when: &str,
    ) -> Result<(), CheckAbort> {
        for command in commands {
            let what = format!("{when}, the command {}", self.context.history.message(&command.request));
            let other = Entry { payload: payload_of(command), ..entry.clone() };
            self.on_copy(|audit| audit.attempt(before, &other, &what))?;
        }
        Ok(())
    }

    /// Lets the next timer run in place of `entry`, and tries the commands after it.
    fn attempt_after_timer(
        &mut self,
        image: &Image,
        entry: &Entry,
        due_ms: u64,
        commands: &[&Message],
        when: &str,
    ) -> Result<(), CheckAbort> {
        let payload = Payload::Data(Command::AdvanceTime.encode());
        let timer = Entry { payload, time_ms: due_ms.max(entry.time_ms), ..entry.clone() };
        let next = following(&timer, Payload::Noop);
        let after_timer = self.on_copy(|audit| {
            let mut copy = audit.copy_of(image)?;
            apply(&mut copy, &timer)?;
            copy.image(None).map(|image| audit.observe(image, &next)).transpose()
        })?;
        after_timer
            .flatten()
            .map_or(Ok(()), |before| self.attempt_all(&before, &next, commands, &format!("{when} and a timer")))
    }

    /// Returns `None` if the work has killed its copy. A cluster undoes such a call.
    fn on_copy<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<Option<T>, CheckAbort> {
        if self.deaths >= MAX_DEATHS {
            return Ok(None);
        }
        match work(self) {
            Ok(result) => Ok(Some(result)),
            Err(Fault::Host(message)) => Err(CheckAbort::Host(message)),
            Err(Fault::Guest { .. }) => {
                self.deaths += 1;
                Ok(None)
            }
        }
    }

    fn copy_of(&mut self, image: &Image) -> Result<Machine, Fault> {
        self.spare.take().map_or_else(|| image.load(), |spare| image.load_over(spare))
    }

    fn observe(&mut self, image: Image, entry: &Entry) -> Result<Before<'a>, Fault> {
        let mut copy = self.copy_of(&image)?;
        apply(&mut copy, &Entry { payload: Payload::Noop, ..entry.clone() })?;
        let state = state_of(&mut copy)?;

        let mut answers = Vec::new();
        for query in &self.queries {
            let answer = copy.query_repeatably(&query.caller, &query.request)?;
            if answer.reply.is_ok() {
                *self.has_keys.entry(&query.request).or_default() |= !answer.watched.is_empty();
            }
            // The trigger of a refusal has no keys.
            if answer.reply.is_ok() && !answer.watched.is_empty() {
                answers.push((*query, answer));
            }
        }
        self.spare = Some(copy);
        Ok(Before { image, state, answers })
    }

    /// Applies an entry to a copy, and records its mistakes. `what` describes it.
    fn attempt(&mut self, before: &Before<'_>, entry: &Entry, what: &str) -> Result<(), Fault> {
        let mut copy = self.copy_of(&before.image)?;
        let keeps = self.context.meter.keeps();
        let applied = apply(&mut copy, entry)?;

        let is_kept = self.context.meter.keeps() > keeps;

        match reply_of(&applied.outcome) {
            Some(Err(CommandError::Refused(reason))) if !is_kept && self.differs(&before.state, &mut copy)? => {
                let message = format!(
                    "{what} is refused with '{}', but changes the state. Refuse before the first change, or call `keep` \
                     (in Rust, `at.keep_changes()`) if that is meant",
                    shorten(reason.as_bytes())
                );
                self.mistakes.entry(Subject::Refusal(reason.clone())).or_insert(message);
            }
            _ => {}
        }

        for (query, answer) in &before.answers {
            if is_missed(answer, &copy.query_repeatably(&query.caller, &query.request)?, &applied.changed) {
                let keys: Vec<_> = answer.watched.iter().take(MAX_NAMED_KEYS).map(|key| shorten(key)).collect();
                let message = format!(
                    "{what} changes the answer to the query {}, but none of its keys ({}), so followers miss that. \
                     Report one of them as changed, or watch no key",
                    self.context.history.message(&query.request),
                    keys.join(", ")
                );
                self.mistakes.entry(Subject::Query(query.request.clone())).or_insert(message);
            }
        }

        // Without samples, nothing says that a command is meant to be ephemeral.
        if let (Some(Ok(_)), Some(session)) = (reply_of(&applied.outcome), session_of(entry))
            && !is_kept
            && self.context.history.ordered_entries > 0
        {
            self.follow_session(session, entry, &before.state, &mut copy)?;
        }
        self.spare = Some(copy);
        Ok(())
    }

    fn differs(&self, state: &[u8], machine: &mut Machine) -> Result<bool, Fault> {
        Ok(self.first.difference_between(state, &state_of(machine)?).is_some())
    }

    /// After an ephemeral command, tries what the end of its session would do.
    fn follow_session(
        &mut self,
        session: SessionId,
        entry: &Entry,
        before: &[u8],
        copy: &mut Machine,
    ) -> Result<(), Fault> {
        let after = state_of(copy)?;
        apply(copy, &following(entry, Payload::Data(Command::CloseSession { session }.encode())))?;
        let is_removed = self.differs(&after, copy)?;

        let data = self.sessions.entry(session).or_default();
        data.is_removed |= is_removed;
        if after.len() > before.len() {
            data.added_by.get_or_insert(entry.index);
        }
        Ok(())
    }

    fn find_remaining_data(&mut self) {
        for (session, data) in &self.sessions {
            if let SessionData { added_by: Some(index), is_removed: false } = data {
                let message = format!(
                    "{} adds ephemeral data, but the end of its session removes nothing. Store the session with the data, \
                     and remove that in `expire-session`, or call `keep` if it is meant to stay",
                    self.context.history.describe(*index)
                );
                self.mistakes.insert(Subject::Session(*session), message);
            }
        }
    }

    /// A query without keys is right. But if most have keys, the author has probably meant to give it some.
    fn keyless_query(&self) -> Option<String> {
        let keyless: Vec<_> = self.has_keys.iter().filter(|(_, has_keys)| !**has_keys).collect();
        let (request, _) = keyless.first().filter(|_| 2 * keyless.len() < self.has_keys.len())?;
        Some(self.context.history.message(request))
    }
}

/// Whether an answer has changed without one of its keys.
fn is_missed(answer: &BackendAnswer, next: &BackendAnswer, changed: &[Key]) -> bool {
    !ReplySummary::of(&answer.reply).is_like(&ReplySummary::of(&next.reply))
        && !answer.watched.iter().any(|key| key == PARTIAL_KEY || changed.contains(key))
}

fn apply(machine: &mut Machine, entry: &Entry) -> Result<Applied, Fault> {
    let mut applied = machine.apply(std::slice::from_ref(entry), &Rulings::default(), &mut NoOtherBackends)?;
    Ok(applied.pop().expect("each entry has a result"))
}

fn state_of(machine: &mut Machine) -> Result<Vec<u8>, Fault> {
    let mut bytes = Vec::new();
    let written = machine.write_state(Machine::MAX_CHUNK_BYTES, &mut |chunk: Bytes| {
        bytes.extend_from_slice(&chunk);
        Ok(())
    });
    match written {
        Ok(()) => Ok(bytes),
        Err(SnapshotError::Fault(fault)) => Err(fault),
        Err(SnapshotError::Sink(reason)) => Err(Fault::Host(reason)),
    }
}

fn following(entry: &Entry, payload: Payload) -> Entry {
    Entry { term: entry.term, index: entry.index.next(), time_ms: entry.time_ms, payload }
}

/// An ephemeral command becomes an ordinary one, since its session is not open at all points.
fn payload_of(Message { caller, request }: &Message) -> Payload {
    let data = request.clone();
    let command = match caller.client.clone() {
        Some(client) => Command::WriteBy { client, data },
        None => Command::Write { data },
    };
    Payload::Data(command.encode())
}

fn session_of(entry: &Entry) -> Option<SessionId> {
    let Payload::Data(data) = &entry.payload else { return None };
    let Ok(Command::SessionWrite { session, .. }) = Command::decode(data) else { return None };
    Some(session)
}
