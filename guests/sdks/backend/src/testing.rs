//! Runs a backend in `cargo test`, as an in-process cluster with one replica and no WebAssembly.
//!
//! ```
//! # use zraft_backend::{Apply, Backend, Bincode, Query};
//! # #[derive(serde::Serialize, serde::Deserialize)]
//! # struct Counter(i64);
//! # impl Backend for Counter {
//! #     const VERSION: &str = "counter 1";
//! #     type Codec = Bincode;
//! #     type Command = i64;
//! #     type Query = ();
//! #     type Reply = i64;
//! #     fn init(_config: &[u8]) -> Result<Self, String> {
//! #         Ok(Counter(0))
//! #     }
//! #     fn apply(&mut self, by: i64, _at: &mut Apply) -> Result<i64, String> {
//! #         self.0 = self.0.checked_add(by).ok_or("the counter is full")?;
//! #         Ok(self.0)
//! #     }
//! #     fn query(&self, _: (), _at: &mut Query) -> Result<i64, String> {
//! #         Ok(self.0)
//! #     }
//! # }
//! use zraft_backend::testing::Cluster;
//!
//! let mut cluster = Cluster::<Counter>::start(b"").unwrap();
//! assert_eq!(cluster.write(&3), Ok(3));
//! let (sum, trigger) = cluster.watch(&());
//! assert_eq!(sum, Ok(3));
//! assert!(!cluster.has_fired(trigger));
//! assert!(cluster.write(&i64::MAX).is_err());
//! assert_eq!(cluster.write(&4), Ok(7));
//! assert!(cluster.has_fired(trigger));
//! cluster.check();
//! ```
//!
//! Messages go through the backend's codec, like those of clients. A backend that is derived takes its calls through
//! `Cluster::call`.

mod audit;
mod checks;
mod events;
mod fixture;
mod snapshots;
mod timers;
#[cfg(feature = "calls")]
mod typed;
mod unordered;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

pub use crate::Session;
use crate::{Apply, Backend, Caller, Decode, Encode, Query, calls, check_migrations, check_streams};
use events::Effects;
pub use fixture::Fixture;
use fixture::START_MS;
use snapshots::restored;
use timers::TimerFunctions;

/// The default memory budget.
const MEMORY_BUDGET_BYTES: u64 = 1 << 30;

/// The time between consecutive entries, in milliseconds.
const STEP_MS: u64 = 1;

/// A cluster with one replica of the backend `B`.
///
/// Its methods panic, like test assertions, if the backend violates its contract with zraft.
pub struct Cluster<B> {
    backend: B,
    config: Vec<u8>,
    /// What the history begins with, instead of `init`.
    upgraded_from: Option<Fixture>,
    index: u64,
    time_ms: u64,
    memory_budget_bytes: u64,
    caller: Caller,
    /// The caller that opened each session.
    owners: BTreeMap<u64, Caller>,
    history: Vec<Record>,
    /// The keys of each trigger. One without any fires after every entry that runs the backend.
    triggers: Vec<BTreeSet<Vec<u8>>>,
    fired: BTreeSet<usize>,
    changed: Vec<Vec<u8>>,
    /// By the name of the stream.
    events: BTreeMap<String, Vec<Vec<u8>>>,
    timers: Option<TimerFunctions<B>>,
}

/// A trigger, which fires once when the result of its query might have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trigger(usize);

/// A recorded call to the backend, with its result.
#[derive(Clone, Debug)]
struct Record {
    index: u64,
    time_ms: u64,
    memory_budget_bytes: u64,
    action: Action,
}

#[derive(Clone, Debug)]
enum Action {
    Apply { caller: Caller, session: Option<u64>, data: Vec<u8>, outcome: (calls::Reply, Effects) },
    Query { caller: Caller, request: Vec<u8> },
    ActAs(Caller),
    End { session: u64, effects: Effects },
    Due { effects: Effects },
    Open,
    Wait { ms: u64 },
    Skip { ms: u64 },
}

impl Action {
    /// Names an entry that runs the backend, for a message.
    fn describe(&self) -> String {
        match self {
            Self::Apply { data, .. } => format!("the command {}", as_data(data)),
            Self::End { session, .. } => format!("the end of session {session}"),
            _ => "a timer".to_owned(),
        }
    }
}

impl<B: Backend> Cluster<B>
where
    B::Codec: Encode<B::Command> + Encode<B::Query> + Decode<B::Reply>,
{
    /// Creates a cluster with the given configuration.
    ///
    /// # Errors
    /// Returns the backend's error if it refuses the configuration.
    pub fn start(config: &[u8]) -> Result<Self, String> {
        Ok(Self::new(B::init(config)?, config))
    }

    /// Upgrades the cluster of an earlier build to this backend, and continues its log and its clock. That runs the
    /// [`Migration`](crate::Migration) for its version, if there is one.
    ///
    /// Unlike a node, this does not look for [dropped fields](Backend::STRICT_UPGRADES), so assert what must survive.
    ///
    /// # Errors
    /// Returns the backend's error if it refuses the configuration or the snapshot.
    ///
    /// # Panics
    /// Panics if the backend then cannot restore its own snapshot, as every later upgrade must.
    pub fn upgrade_from(fixture: Fixture) -> Result<Self, String> {
        let mut cluster = Self::new(fixture.hand_over()?, &fixture.config);
        drop(restored(&cluster.backend, &cluster.config));

        cluster.index = fixture.index;
        cluster.time_ms = fixture.time_ms;
        cluster.upgraded_from = Some(fixture);
        Ok(cluster)
    }

    /// Takes a snapshot, from which a later build can [upgrade](Self::upgrade_from).
    #[must_use]
    pub fn fixture(&self) -> Fixture {
        let fixture = Fixture::new(B::VERSION, &self.backend).with_config(&self.config);
        Fixture { index: self.index, time_ms: self.time_ms, ..fixture }
    }

    fn new(backend: B, config: &[u8]) -> Self {
        check_streams(B::STREAMS);
        check_migrations(B::VERSION, B::MIGRATIONS);
        Self {
            backend,
            config: config.to_vec(),
            upgraded_from: None,
            index: 0,
            time_ms: START_MS,
            memory_budget_bytes: MEMORY_BUDGET_BYTES,
            caller: Caller::Administrator,
            owners: BTreeMap::new(),
            history: Vec::new(),
            triggers: Vec::new(),
            fired: BTreeSet::new(),
            changed: Vec::new(),
            events: BTreeMap::new(),
            timers: None,
        }
    }

    /// Makes the following commands and queries come from this caller, instead of an administrator. A session keeps the
    /// caller that has opened it.
    ///
    /// # Panics
    /// Panics for [`Caller::Host`], which sends nothing.
    pub fn act_as(&mut self, caller: Caller) -> &mut Self {
        assert!(caller != Caller::Host, "the host sends no commands or queries");
        self.record(Action::ActAs(caller.clone()));
        self.caller = caller;
        self
    }

    /// Applies a command.
    ///
    /// # Errors
    /// Returns the backend's error if it refuses the command.
    pub fn write(&mut self, command: &B::Command) -> Result<B::Reply, String> {
        self.apply(None, encode::<B, _>(command))
    }

    /// Applies an ephemeral command of a session.
    ///
    /// # Errors
    /// Returns the backend's error if it refuses the command.
    pub fn write_ephemeral(&mut self, session: Session, command: &B::Command) -> Result<B::Reply, String> {
        self.apply(Some(session.0), encode::<B, _>(command))
    }

    /// Applies raw bytes as a command, to test invalid input.
    ///
    /// # Errors
    /// Returns an error if the bytes cannot be decoded or the backend refuses the command.
    pub fn write_bytes(&mut self, command: &[u8]) -> Result<B::Reply, String> {
        self.apply(None, command.to_vec())
    }

    /// Opens a session.
    pub fn open_session(&mut self) -> Session {
        self.next_entry();
        self.record(Action::Open);
        self.owners.insert(self.index, self.caller.clone());
        Session(self.index)
    }

    /// Ends a session, as if its client had closed it or it had expired.
    pub fn end_session(&mut self, Session(session): Session) {
        let at = self.next_entry();
        let effects = end(&mut self.backend, session, at);
        self.record_effects(Action::End { session, effects: effects.clone() }, effects);
    }

    /// Runs a query.
    ///
    /// # Errors
    /// Returns the backend's error if it refuses the query.
    pub fn query(&mut self, query: &B::Query) -> Result<B::Reply, String> {
        self.watch(query).0
    }

    /// Runs a query, and sets a trigger on its result.
    pub fn watch(&mut self, query: &B::Query) -> (Result<B::Reply, String>, Trigger) {
        let (request, at) = (encode::<B, _>(query), Query::default().with_caller(self.caller.clone()));
        let (reply, watched) = calls::query(&self.backend, request.clone(), at);
        self.record(Action::Query { caller: self.caller.clone(), request });
        self.triggers.push(if reply.is_ok() { watched.into_iter().collect() } else { BTreeSet::new() });
        (reply.map(decode::<B>), Trigger(self.triggers.len() - 1))
    }

    /// Returns whether a trigger has fired, that is, whether a key that it watches has changed since its query ran.
    /// If the query has watched none, or was refused, any command, timer or end of a session fires it.
    #[must_use]
    pub fn has_fired(&self, trigger: Trigger) -> bool {
        self.fired.contains(&trigger.0)
    }

    /// Returns the keys changed by the most recent command, session expiry or timer.
    #[must_use]
    pub fn changed(&self) -> &[Vec<u8>] {
        &self.changed
    }

    /// Returns all events of a stream, oldest first.
    ///
    /// # Panics
    /// Panics if the backend has no such stream.
    #[must_use]
    pub fn events(&self, stream: &str) -> &[Vec<u8>] {
        events::check_declared::<B>(stream);
        self.events.get(stream).map_or(&[], Vec::as_slice)
    }

    /// Returns the log index of the last entry.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Advances the clock by `ms` milliseconds.
    pub fn wait_ms(&mut self, ms: u64) {
        let end_ms = self.time_ms + ms;
        self.record(if self.timers.is_some() { Action::Wait { ms } } else { Action::Skip { ms } });
        self.run_timers(end_ms);
        self.time_ms = end_ms;
    }

    /// Advances the clock without running timers. The next command then overtakes those that are due, as it can on a
    /// node.
    pub fn skip_ms(&mut self, ms: u64) {
        self.record(Action::Skip { ms });
        self.time_ms += ms;
    }

    /// Sets the cluster's memory budget, in bytes, to test that the backend refuses commands when it is full. The
    /// default is 1 GiB.
    pub fn set_memory_budget(&mut self, bytes: u64) {
        self.memory_budget_bytes = bytes;
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self) -> &B {
        &self.backend
    }

    /// Hands the state over to a new instance through its snapshot, as an upgrade or an erasure does. A node that
    /// restarts needs none, since it continues the very instance.
    ///
    /// # Panics
    /// Panics if the backend refuses its own snapshot, or if the restored state has other values.
    pub fn restart(&mut self) {
        self.backend = restored(&self.backend, &self.config);
    }

    /// Returns all calls so far, one per line, for `zraft component check --samples`.
    #[must_use]
    pub fn samples(&self) -> String {
        let mut lines = String::new();
        for Record { index, action, .. } in &self.history {
            // Writing to a string cannot fail.
            let _ = match action {
                Action::Apply { session: None, data, .. } => writeln!(lines, "write {}", as_data(data)),
                Action::Apply { session: Some(session), data, .. } => {
                    writeln!(lines, "ephemeral s{session} {}", as_data(data))
                }
                Action::Query { request, .. } => writeln!(lines, "query {}", as_data(request)),
                Action::ActAs(Caller::User(name)) => writeln!(lines, "user {name}"),
                Action::ActAs(Caller::Anonymous) => writeln!(lines, "anonymous"),
                Action::ActAs(_) => writeln!(lines, "admin"),
                Action::End { session, .. } => writeln!(lines, "end s{session}"),
                Action::Open => writeln!(lines, "session s{index}"),
                Action::Wait { ms } => writeln!(lines, "wait {ms}"),
                Action::Skip { ms } => writeln!(lines, "skip {ms}"),
                // Timer calls are implied by the `wait` lines.
                Action::Due { .. } => Ok(()),
            };
        }
        lines
    }

    fn apply(&mut self, session: Option<u64>, data: Vec<u8>) -> Result<B::Reply, String> {
        let caller = session.and_then(|session| self.owners.get(&session)).unwrap_or(&self.caller).clone();
        let at = self.next_entry().ephemeral(session).with_caller(caller.clone());
        let outcome = apply(&mut self.backend, data.clone(), at);
        let (reply, effects) = outcome.clone();
        self.record_effects(Action::Apply { caller, session, data, outcome }, effects);
        reply.map(decode::<B>)
    }

    fn next_entry(&mut self) -> Apply {
        self.index += 1;
        self.time_ms += STEP_MS;
        Apply::at(self.index, self.time_ms).with_memory_budget(self.memory_budget_bytes)
    }

    fn record_effects(&mut self, action: Action, Effects { changed, events, .. }: Effects) {
        let is_affected =
            |watched: &BTreeSet<Vec<u8>>| watched.is_empty() || changed.iter().any(|key| watched.contains(key));
        let affected = self.triggers.iter().enumerate().filter(|(_, watched)| is_affected(watched));
        self.fired.extend(affected.map(|(trigger, _)| trigger));
        self.changed = changed;

        for (stream, event) in events {
            self.events.entry(stream).or_default().push(event);
        }
        self.record(action);
    }

    fn record(&mut self, action: Action) {
        let Self { index, time_ms, memory_budget_bytes, .. } = *self;
        self.history.push(Record { index, time_ms, memory_budget_bytes, action });
    }
}

fn apply<B: Backend>(backend: &mut B, command: Vec<u8>, mut at: Apply) -> (calls::Reply, Effects) {
    let reply = calls::apply(backend, command, &mut at);
    let effects = if reply.is_ok() { Effects::of::<B>(at) } else { Effects::of_refusal::<B>(at) };
    (reply, effects)
}

fn end<B: Backend>(backend: &mut B, session: u64, at: Apply) -> Effects {
    let mut at = at.with_caller(Caller::Host);
    backend.expire_session(session, &mut at);
    Effects::of_end::<B>(at)
}

fn encode<B: Backend, T>(message: &T) -> Vec<u8>
where
    B::Codec: Encode<T>,
{
    B::Codec::encode(message).expect("the message has an encoding")
}

fn decode<B: Backend>(reply: Vec<u8>) -> B::Reply
where
    B::Codec: Decode<B::Reply>,
{
    B::Codec::decode(reply).expect("the client can read the reply")
}

/// Formats bytes for a samples file: as plain text if that can be parsed back, and as hex otherwise.
fn as_data(bytes: &[u8]) -> String {
    let is_plain = |text: &&str| {
        text.trim() == *text
            && !text.contains(char::is_control)
            && !["hex:", "base64:"].iter().any(|form| text.starts_with(form))
    };
    match std::str::from_utf8(bytes).ok().filter(is_plain) {
        Some(text) => text.to_owned(),
        None => bytes.iter().fold("hex:".to_owned(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        }),
    }
}

#[cfg(test)]
mod tests;
