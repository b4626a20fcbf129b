//! The history of a check: a log, and queries between its entries.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::calls::Calls;
use super::samples::Step;
use crate::access::ADMIN_PREFIX;
use crate::comparison::{JsonAnswer, JsonCall, call_of};
use crate::machine::{Command, SessionTerms};
use crate::protocol::{CommandError, CommandReply};
use crate::raft::{Entry, Payload};
use crate::types::{Digest, Index, SessionId, Term};

/// The time of the first entry: a day in 2026.
const START_MS: u64 = 1_780_000_000_000;

/// Milliseconds from one entry to the next.
const STEP_MS: u64 = 1;

/// A log, and queries between its entries.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The log, from index 1.
    pub(super) entries: Vec<Entry>,
    /// The queries, each with the number of entries before it, in ascending order.
    pub(super) queries: Vec<(usize, Bytes)>,
    /// The number of commands among the entries.
    pub(super) commands: usize,
    /// The number of ephemeral ones among these.
    pub(super) ephemerals: usize,
    /// The number of entries that end a session.
    pub(super) ends: usize,
    /// The service's functions, if the component is a service.
    pub(super) calls: Option<Calls>,
}

impl History {
    /// Creates a history from steps. Omits the end of a session that is not open, because it has no effect.
    pub(super) fn of(steps: impl IntoIterator<Item = Step>, calls: Option<Calls>) -> Self {
        let mut writer =
            Writer { history: Self { calls, ..Self::default() }, time_ms: START_MS, open: BTreeMap::new() };
        steps.into_iter().for_each(|step| writer.add(step));
        writer.history
    }

    /// Describes the data of a command or a query for people.
    pub(super) fn message(&self, data: &Bytes) -> String {
        self.call(data).map_or_else(|| shorten(data), |call| call.to_string())
    }

    /// Whether an entry's command was refused, or its function has returned an error.
    pub(super) fn is_refused(&self, entry: &Entry, reply: &CommandReply) -> bool {
        let is_error = || {
            let Payload::Data(data) = &entry.payload else { return None };
            let call = self.call(call_of(&mut Command::decode(data).ok()?)?)?;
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
            Some(Command::Write { data } | Command::WriteBy { data, .. } | Command::WriteOnce { data, .. }) => {
                format!("write {}", self.message(&data))
            }
            Some(Command::SessionWrite { session, data, .. }) => format!("ephemeral {session} {}", self.message(&data)),
            Some(Command::CloseSession { session } | Command::ExpireSession { session }) => format!("end {session}"),
            Some(Command::AdvanceTime) => "time".to_owned(),
            Some(
                Command::OpenSession(_)
                | Command::SetAccess { .. }
                | Command::RaiseLevel { .. }
                | Command::SetSeed { .. }
                | Command::ChangeSettings { .. }
                | Command::ChangeTimer { .. }
                | Command::Import { .. }
                | Command::WriteData { .. }
                | Command::WithClaims { .. },
            )
            | None => "nothing".to_owned(),
        };
        format!("entry {index} ({what})")
    }
}

struct Writer {
    history: History,
    time_ms: u64,
    /// The open sessions by name, each with the number of its commands so far.
    open: BTreeMap<String, (SessionId, u64)>,
}

impl Writer {
    fn add(&mut self, step: Step) {
        match step {
            Step::Write(data) => {
                self.history.commands += 1;
                self.append(&Command::Write { data });
            }
            Step::Open(name) => {
                self.open(name);
            }
            Step::Ephemeral(name, data) => {
                let (session, seq) = self.open(name);
                *seq += 1;
                let (session, seq) = (*session, *seq);
                self.history.commands += 1;
                self.history.ephemerals += 1;
                // The client has received all earlier replies.
                self.append(&Command::SessionWrite { session, seq, acked_up_to: seq - 1, is_ephemeral: true, data });
            }
            Step::End(name) => {
                if let Some((session, _)) = self.open.remove(&name) {
                    self.history.ends += 1;
                    self.append(&Command::CloseSession { session });
                }
            }
            Step::Query(request) => self.history.queries.push((self.history.entries.len(), request)),
            Step::Wait(ms) => self.time_ms = self.time_ms.saturating_add(ms),
        }
    }

    /// Returns the session with this name, and opens it if necessary.
    fn open(&mut self, name: String) -> &mut (SessionId, u64) {
        if !self.open.contains_key(&name) {
            // Only an administrator may call all functions of a description.
            let is_described = self.history.calls.as_ref().is_some_and(|calls| calls.0.rules.is_some());
            let identity = format!("{}check", if is_described { ADMIN_PREFIX } else { "" });
            let terms = SessionTerms { identity, secret: Digest::of(b"check"), timeout_ms: 10_000 };
            self.append(&Command::OpenSession(terms));
        }
        self.open.entry(name).or_insert((SessionId(self.history.entries.len() as u64), 0))
    }

    fn append(&mut self, command: &Command) {
        self.time_ms = self.time_ms.saturating_add(STEP_MS);
        let index = Index(self.history.entries.len() as u64 + 1);
        let payload = Payload::Data(command.encode());
        self.history.entries.push(Entry { term: Term(1), index, time_ms: self.time_ms, payload });
    }
}

/// Names the likely cause if two different contents have the same bytes in another order.
pub(super) fn order_hint(is_same_but_for_order: bool) -> &'static str {
    if is_same_but_for_order {
        "; these are the same bytes in another order, as from a hash table: sort its entries, or use an ordered map"
    } else {
        ""
    }
}

/// A checksum of bytes that does not depend on their order.
pub(super) fn unordered_sum<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u64 {
    let mixed = |byte: &u8| {
        let spread = (u64::from(*byte) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (spread ^ (spread >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    };
    bytes.into_iter().map(mixed).fold(0, u64::wrapping_add)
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
