//! The history of a check: a log, and queries between its entries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::calls::Calls;
use super::samples::Step;
use crate::access::{ADMIN_PREFIX, CLIENT_PREFIX};
use crate::comparison::{JsonAnswer, JsonCall};
use crate::machine::{Caller, Command, SessionTerms};
use crate::protocol::{CommandError, CommandReply};
use crate::raft::{Entry, Payload};
use crate::types::{Digest, Index, SessionId, Term};

/// The time of the first entry: a day in 2026.
const START_MS: u64 = 1_780_000_000_000;

/// Milliseconds from one entry to the next.
const STEP_MS: u64 = 1;

/// Maximum number of entries that run timers, within one wait and in all. Further waits only move the clock.
const MAX_TIMERS_PER_WAIT: usize = 1_000;
const MAX_TIMERS: usize = 5_000;

/// Returns when the next timer is due after these entries, which begin with those of the previous call.
pub(super) type Deadlines<'a> = &'a mut dyn FnMut(&[Entry]) -> Option<u64>;

/// A log, and queries between its entries.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The log, from index 1.
    pub(super) entries: Vec<Entry>,
    /// How many entries the samples have made in their own order, before the random steps.
    pub(super) ordered_entries: usize,
    /// The queries, each with the number of entries before it, in ascending order.
    pub(super) queries: Vec<(usize, Message)>,
    /// The commands among the entries.
    pub(super) commands: BTreeMap<Index, Message>,
    /// The number of ephemeral ones among these.
    pub(super) ephemerals: usize,
    /// The number of entries that end a session.
    pub(super) ends: usize,
    /// The service's functions, if the component is a service.
    pub(super) calls: Option<Calls>,
}

/// A command or a query, and its sender.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Message {
    pub(super) caller: Caller,
    pub(super) request: Bytes,
}

impl History {
    /// Creates a history from steps. Omits the end of a session that is not open, because it has no effect.
    pub(super) fn of(ordered: Vec<Step>, random: Vec<Step>, calls: Option<Calls>, deadlines: Deadlines<'_>) -> Self {
        let history = Self { calls, ..Self::default() };
        let mut writer = Writer { history, time_ms: START_MS, open: BTreeMap::new(), deadlines, timers: 0 };
        ordered.into_iter().for_each(|step| writer.add(step, None));
        writer.history.ordered_entries = writer.history.entries.len();
        random.into_iter().for_each(|step| writer.add(step, None));
        writer.history
    }

    /// The queries, each once, in their order.
    pub(super) fn distinct_queries(&self) -> impl Iterator<Item = &Message> {
        let mut seen = BTreeSet::new();
        self.queries.iter().map(|(_, query)| query).filter(move |query| seen.insert(*query))
    }

    /// Describes the data of a command or a query for people.
    pub(super) fn message(&self, data: &Bytes) -> String {
        self.call(data).map_or_else(|| shorten(data), |call| call.to_string())
    }

    /// Whether an entry's command was refused, or its function has returned an error.
    pub(super) fn is_refused(&self, entry: &Entry, reply: &CommandReply) -> bool {
        let is_error = || {
            let call = self.call(&self.commands.get(&entry.index)?.request)?;
            Some(matches!(JsonAnswer::of(call.function, reply), JsonAnswer::Error(_)))
        };
        matches!(reply, Err(CommandError::Refused(_))) || is_error() == Some(true)
    }

    fn call(&self, data: &Bytes) -> Option<JsonCall<'_>> {
        JsonCall::decode(&self.calls.as_ref()?.0, data)
    }

    /// Describes the state after this many entries for people, by the command that led to it.
    pub(super) fn after(&self, entries: usize) -> String {
        if entries == 0 { "at the start".to_owned() } else { format!("after {}", self.describe(Index(entries as u64))) }
    }

    /// Describes an entry for people.
    pub(super) fn describe(&self, index: Index) -> String {
        let entry = usize::try_from(index.0).ok().and_then(|index| self.entries.get(index.checked_sub(1)?));
        let command = entry.and_then(|entry| match &entry.payload {
            Payload::Data(data) => Command::decode(data).ok().map(Command::without_claims),
            _ => None,
        });
        let what = match command {
            Some(Command::Write { data } | Command::WriteOnce { data, .. }) => format!("write {}", self.message(&data)),
            Some(Command::WriteBy { client, data }) => format!("write {} by {client}", self.message(&data)),
            Some(Command::SessionWrite { session, data, .. }) => format!("ephemeral {session} {}", self.message(&data)),
            Some(Command::CloseSession { session } | Command::ExpireSession { session }) => format!("end {session}"),
            Some(Command::AdvanceTime | Command::RunTimers { .. }) => "a timer".to_owned(),
            Some(
                Command::OpenSession(_)
                | Command::DroppedWrite { .. }
                | Command::SetAccess { .. }
                | Command::RaiseLevel { .. }
                | Command::SetSeed { .. }
                | Command::HandOver { .. }
                | Command::ChangeSettings { .. }
                | Command::ChangeTimer { .. }
                | Command::Import { .. }
                | Command::Outside { .. }
                | Command::WriteData { .. }
                | Command::WithClaims { .. },
            )
            | None => "nothing".to_owned(),
        };
        format!("entry {index} ({what})")
    }
}

struct Writer<'a> {
    history: History,
    time_ms: u64,
    /// The open sessions by name, each with the number of its commands so far.
    open: BTreeMap<String, (SessionId, u64)>,
    deadlines: Deadlines<'a>,
    /// The number of entries that run timers.
    timers: usize,
}

impl Writer<'_> {
    /// `caller` is `None` unless the samples name one.
    fn add(&mut self, step: Step, caller: Option<Caller>) {
        match step {
            Step::As(client, step) => self.add(*step, Some(Caller { client, ..Caller::default() })),
            Step::Write(data) => {
                self.append(&match caller.clone().and_then(|caller| caller.client) {
                    Some(client) => Command::WriteBy { client, data: data.clone() },
                    None => Command::Write { data: data.clone() },
                });
                self.note_command(caller, data);
            }
            Step::Open(name) => {
                self.open(name, caller);
            }
            Step::Ephemeral(name, data) => {
                let (session, seq) = self.open(name, caller.clone());
                *seq += 1;
                let (session, seq) = (*session, *seq);
                self.history.ephemerals += 1;
                // The client has received all earlier replies.
                let acked_up_to = seq - 1;
                self.append(&Command::SessionWrite {
                    session,
                    seq,
                    acked_up_to,
                    is_ephemeral: true,
                    data: data.clone(),
                });
                // Which session it is makes no other sample of it.
                self.note_command(Some(Caller { session: Some(0), ..caller.unwrap_or_default() }), data);
            }
            Step::End(name) => {
                if let Some((session, _)) = self.open.remove(&name) {
                    self.history.ends += 1;
                    self.append(&Command::CloseSession { session });
                }
            }
            Step::Query(request) => {
                let query = Message { caller: caller.unwrap_or_default(), request };
                self.history.queries.push((self.history.entries.len(), query));
            }
            Step::Wait(ms) => self.wait_until(self.time_ms.saturating_add(ms)),
            Step::Skip(ms) => self.time_ms = self.time_ms.saturating_add(ms),
        }
    }

    /// Appends an entry at each deadline on the way, as the SDK's test cluster does.
    fn wait_until(&mut self, end_ms: u64) {
        for _ in 0..MAX_TIMERS_PER_WAIT.min(MAX_TIMERS - self.timers) {
            let Some(due_ms) = (self.deadlines)(&self.history.entries).filter(|due_ms| *due_ms <= end_ms) else {
                break;
            };
            self.time_ms = self.time_ms.max(due_ms);
            self.timers += 1;
            self.append_now(&Command::AdvanceTime);
        }
        self.time_ms = end_ms;
    }

    /// Records that the last entry is this command.
    fn note_command(&mut self, caller: Option<Caller>, request: Bytes) {
        let index = Index(self.history.entries.len() as u64);
        self.history.commands.insert(index, Message { caller: caller.unwrap_or_default(), request });
    }

    /// Returns the session with this name, and opens it if necessary.
    fn open(&mut self, name: String, caller: Option<Caller>) -> &mut (SessionId, u64) {
        if !self.open.contains_key(&name) {
            // Only an administrator may call all functions of a description.
            let is_described = self.history.calls.as_ref().is_some_and(|calls| calls.0.rules.is_some());
            let identity = match caller {
                Some(Caller { client: Some(client), .. }) => format!("{CLIENT_PREFIX}{client}"),
                None if !is_described => "check".to_owned(),
                _ => format!("{ADMIN_PREFIX}check"),
            };
            let terms = SessionTerms { identity, secret: Digest::of(b"check"), timeout_ms: 10_000 };
            self.append(&Command::OpenSession(terms));
        }
        self.open.entry(name).or_insert((SessionId(self.history.entries.len() as u64), 0))
    }

    fn append(&mut self, command: &Command) {
        self.time_ms = self.time_ms.saturating_add(STEP_MS);
        self.append_now(command);
    }

    fn append_now(&mut self, command: &Command) {
        let index = Index(self.history.entries.len() as u64 + 1);
        let payload = Payload::Data(command.encode());
        self.history.entries.push(Entry { term: Term(1), index, time_ms: self.time_ms, payload });
    }
}

/// Names the likely cause if two different contents have the same bytes in another order.
pub(super) fn order_hint(is_same_but_for_order: bool) -> &'static str {
    if is_same_but_for_order { "; these are the same bytes in another order, as from a hash table" } else { "" }
}

/// Returns the beginning of a message, as text if it is printable, and otherwise in hex.
pub(super) fn shorten(data: &[u8]) -> String {
    const MAX_CHARS: usize = 40;
    let (text, rest) = match std::str::from_utf8(data) {
        Ok(text) if !text.contains(char::is_control) => {
            let shown = crate::util::text::shorten(text, MAX_CHARS);
            (shown.to_owned(), text.len() - shown.len())
        }
        _ => {
            let shown = &data[..data.len().min(MAX_CHARS / 2)];
            (format!("hex:{}", data_encoding::HEXLOWER.encode(shown)), data.len() - shown.len())
        }
    };
    if rest == 0 { text } else { format!("{text}… and {rest} bytes") }
}
