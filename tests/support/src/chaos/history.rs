//! Records each client operation with its timing and outcome.
//!
//! Times are in nanoseconds since the start of the run. An operation with an unknown outcome stays open forever: it can
//! take effect once, at any time after its call, or never. Its process number is retired, so the operations of one
//! process never overlap, except for calls on a WebSocket and bursts of writes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Maximum number of events in a history. Longer histories are truncated. A one-hour run produces about 70% as many.
pub const MAX_EVENTS: usize = 1 << 20;

/// The kinds of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Workload {
    /// `kv`, light sessions: put, get and compare-and-set on a handful of keys.
    Register,
    /// `bank`, light sessions: appends to lists, and reads of them.
    List,
    /// `counter`, sessions: increments that run exactly once.
    Counter,
    /// `bank`, sessions: transfers that run exactly once.
    Bank,
    /// `kv`, sessions that end in different ways, and light sessions that list the remaining entries.
    Ephemeral,
    /// `kv`, sessions with triggers, and light sessions that change the watched keys.
    Trigger,
    /// `seats`, a service: calls with request IDs that hold and sell seats, and live queries.
    Seats,
    /// `seats`: sessions that are present at an event until they end.
    Presence,
    /// `expiry`, a service: rows that expire, and timers that fail at first.
    Expiry,
    /// `journal`, a service over HTTP: calls with keys, and sessions over WebSockets.
    Journal,
    /// `courier`, a service: consumers and a push of its stream, and its requests to a mock endpoint.
    Courier,
    /// `ticker`, a backend: consumers of its stream.
    Ticker,
    /// `accounts`, through `zraft::connect`: transfers, with bursts that exceed the capacity.
    Accounts,
    /// `hidden`, sessions: increments of a count that the backend does not save.
    Hidden,
}

impl Workload {
    pub const ALL: [Self; 14] = [
        Self::Register,
        Self::List,
        Self::Counter,
        Self::Bank,
        Self::Ephemeral,
        Self::Trigger,
        Self::Seats,
        Self::Presence,
        Self::Expiry,
        Self::Journal,
        Self::Courier,
        Self::Ticker,
        Self::Accounts,
        Self::Hidden,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::List => "list",
            Self::Counter => "counter",
            Self::Bank => "bank",
            Self::Ephemeral => "ephemeral",
            Self::Trigger => "trigger",
            Self::Seats => "seats",
            Self::Presence => "presence",
            Self::Expiry => "expiry",
            Self::Journal => "journal",
            Self::Courier => "courier",
            Self::Ticker => "ticker",
            Self::Accounts => "accounts",
            Self::Hidden => "hidden",
        }
    }
}

/// A request. No value is written twice in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Get {
        key: u32,
    },
    Put {
        key: u32,
        value: u64,
    },
    /// Puts `value` if the key's current value is `expected`.
    CompareAndSet {
        key: u32,
        expected: u64,
        value: u64,
    },
    Append {
        list: u32,
        value: u64,
    },
    ReadList {
        list: u32,
    },
    /// Adds one.
    Increment,
    ReadCounter,
    Transfer {
        id: u64,
        from: u32,
        to: u32,
        amount: u64,
    },
    ReadBalances,
    /// Reads the IDs of all transfers, at the end of a run.
    ReadLedger,
    /// Writes through the handle that was overloaded, at the end of a run.
    WriteAfterBursts,
    /// A command that stores its ID and then panics.
    PanicInCommand {
        id: u64,
    },
    /// A query that panics.
    PanicInQuery,
    /// Puts an ephemeral entry in a session.
    PutEphemeral {
        session: u64,
        key: u32,
    },
    /// Performs a write in a session, which proves that the session is alive.
    Live {
        session: u64,
    },
    Close {
        session: u64,
    },
    /// Lists all ephemeral entries.
    Look,
    /// Changes a watched key.
    Change {
        key: u32,
        value: u64,
    },
    /// Reads a key in a session and arms a trigger on it.
    Watch {
        session: u64,
        key: u32,
    },
    /// Reads all watched keys in a session.
    ReadWatched {
        session: u64,
    },
    /// Holds seats at an event. All attempts with the same request ID count as one call.
    Hold {
        request: u64,
        event: u32,
        seats: u32,
    },
    /// Sells the seats that a ticket holds. All attempts with the same request ID count as one call.
    Confirm {
        request: u64,
        ticket: u64,
    },
    CountSeats {
        event: u32,
        seats: Seats,
    },
    /// A live query delivers a seat count.
    Told {
        live: u64,
        event: u32,
        seats: Seats,
    },
    /// The client ends a live query.
    EndLive {
        live: u64,
    },
    /// Makes a session present at an event that no other session uses.
    Here {
        session: u64,
        event: u32,
    },
    /// Counts the sessions that are present at an event.
    CountPresent {
        event: u32,
    },
    /// Writes rows that expire at the same time.
    PutRows {
        count: u32,
    },
    /// Finds the row that expires first, using a query or a command.
    FirstEnd {
        is_query: bool,
    },
    /// Sets a timer that fails at first.
    SetTimer {
        timer: u64,
    },
    /// Counts how many times a timer has succeeded.
    CountRuns {
        timer: u64,
    },
    /// Emits `count` events, whose IDs begin at `first`. The answer is `Done` if a backend keeps them and then refuses.
    Emit {
        first: u64,
        count: u64,
    },
    /// Emits an event, and sends a request with the same ID to the mock endpoint.
    Ship {
        id: u64,
        timeout_ms: u64,
    },
    /// Sends a request to the dead endpoint.
    Mail {
        id: u64,
        timeout_ms: u64,
    },
    /// Sends a request with a chosen key, which the mock endpoint always tells to come back later.
    Order {
        id: u64,
        timeout_ms: u64,
    },
    /// Cancels such a request.
    CancelOrder {
        id: u64,
    },
    /// Notes that sending was paused from before a request was made until after its handler had run.
    ConfirmPause {
        id: u64,
    },
    /// Lists the requests whose handlers were told "never sent", at the end of a run.
    ReadNeverSent,
    /// Emits an event, in a service also sends a request, and then fails on purpose.
    Fail {
        id: u64,
    },
    /// Reads on in a stream. Each client is one consumer, which begins at the oldest event.
    Consume,
    /// Reads the outcomes of recent requests.
    PollOutcomes,
    /// Reads the outcomes of all requests, at the end of a run.
    ReadOutcomes,
    /// An attempt of a request arrives at the mock endpoint.
    ReceiveRequest {
        id: u64,
    },
    /// A pushed event arrives at the mock endpoint.
    ReceivePush {
        id: u64,
    },
}

/// Selects which seats of an event to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seats {
    /// Neither held nor sold.
    Free,
    Sold,
}

/// The answer to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    /// The value of a key, if it has one. For a failed compare-and-set, the value that was found.
    Value(Option<u64>),
    /// The length of a list after an append.
    Length(u64),
    List(Vec<u64>),
    /// A count. An increment returns the new count.
    Count(u64),
    Moved {
        number: u64,
        left: u64,
        upgrades: u32,
        build: u32,
    },
    TooLittle {
        number: u64,
        left: u64,
        upgrades: u32,
        build: u32,
    },
    Balances {
        number: u64,
        balances: Vec<u64>,
        upgrades: u32,
        build: u32,
    },
    /// The log index at which a key got its value.
    Index(u64),
    /// Ephemeral entries, each with its session.
    Owners(Vec<(u32, u64)>),
    /// A trigger, and the log index of the state on which it was armed.
    Armed {
        trigger: u64,
        index: u64,
    },
    /// Keys, each with the log index of its last change.
    Indexes(Vec<(u32, u64)>),
    /// The seats are held from the log entry `index` until log time `until_ms`.
    Ticket {
        id: u64,
        index: u64,
        until_ms: u64,
    },
    /// Fewer seats are free than were requested.
    TooFew {
        free: u64,
    },
    /// The ticket holds no seats, or no longer does.
    NotHeld,
    /// The answer to a live query, and the log index of the state that it shows.
    Seen {
        index: u64,
        count: u64,
    },
    /// The expiry time of the rows.
    End {
        end_ms: u64,
    },
    /// The time of the call and the earliest expiry time among the visible rows.
    FirstEnd {
        now_ms: u64,
        end_ms: Option<u64>,
    },
    /// The next entries of a stream, and the log index of the consumer's cursor after them.
    Entries {
        entries: Vec<StreamEntry>,
        through: u64,
    },
    Outcomes(Vec<RequestOutcome>),
    /// The request was still pending. With `was_waiting`, it is certain that no attempt was under way at any node.
    Cancelled {
        was_waiting: bool,
    },
    /// The idempotency key of a request or the ID of a pushed message, and the mock's status unless it hung up.
    Received {
        key: String,
        status: Option<u16>,
    },
    /// The service failed, which it never does on its own, or a node violated a protocol.
    Broken(String),
}

/// The events of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEntry {
    pub index: u64,
    pub time_ms: u64,
    pub ids: Vec<u64>,
}

/// What the handler of a request has recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestOutcome {
    pub id: u64,
    /// `None` if the outcome is unknown.
    pub status: Option<u16>,
    /// The mock endpoint answers with the ID of the request.
    pub body: String,
    /// How often the handler has committed.
    pub runs: u32,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Ok(Answer),
    /// The operation had no effect and never will.
    Failed(String),
    /// The operation might have taken effect, or might do so later.
    Unknown(String),
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub workload: Workload,
    /// The number of the client, for the timeline.
    pub client: u32,
    pub process: u32,
    pub call: Call,
    pub called_ns: u64,
    /// When the client got the answer, or gave up.
    pub ended_ns: u64,
    pub outcome: Outcome,
}

/// A session event that is not the answer to a call. It comes from the cluster or from the client itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// A trigger has fired. If `data_changed` is false, the data might still have changed.
    Fired {
        trigger: u64,
        data_changed: bool,
    },
    Suspended,
    Resumed,
    /// The cluster reports that the session has ended.
    Ended {
        how: String,
    },
    /// The client dropped the session without closing it.
    Abandoned,
}

/// A notice, with its session and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionNotice {
    pub workload: Workload,
    pub client: u32,
    pub session: u64,
    pub at_ns: u64,
    pub notice: Notice,
}

/// Everything recorded in a run. Operations and notices are each ordered by their end time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub operations: Vec<Operation>,
    pub notices: Vec<SessionNotice>,
    /// Whether events were dropped because there were more than [`MAX_EVENTS`].
    pub is_cut: bool,
}

/// A line of a history file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Operation(Operation),
    Notice(SessionNotice),
    Cut,
}

impl History {
    /// Returns the operations of one workload.
    pub fn of(&self, workload: Workload) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(move |operation| operation.workload == workload)
    }

    /// Counts, for each workload, the successful operations that were called at or after `at`.
    #[must_use]
    pub fn successes_since(&self, at: Duration) -> BTreeMap<String, usize> {
        let mut counts: BTreeMap<_, _> = Workload::ALL.map(|workload| (workload.name().to_owned(), 0)).into();
        let since = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        let succeeded =
            |operation: &&Operation| operation.called_ns >= since && matches!(operation.outcome, Outcome::Ok(_));
        for operation in self.operations.iter().filter(succeeded) {
            *counts.entry(operation.workload.name().to_owned()).or_default() += 1;
        }
        counts
    }

    /// Writes the history as JSON Lines.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        let mut put = |line: Line| -> io::Result<()> {
            serde_json::to_writer(&mut file, &line)?;
            file.write_all(b"\n")
        };
        self.operations.iter().try_for_each(|operation| put(Line::Operation(operation.clone())))?;
        self.notices.iter().try_for_each(|notice| put(Line::Notice(notice.clone())))?;
        if self.is_cut {
            put(Line::Cut)?;
        }
        file.flush()
    }

    /// Reads a history that [`write`](Self::write) wrote.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a history.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut history = Self::default();
        for line in BufReader::new(File::open(path)?).lines() {
            match serde_json::from_str(&line?)? {
                Line::Operation(operation) => history.operations.push(operation),
                Line::Notice(notice) => history.notices.push(notice),
                Line::Cut => history.is_cut = true,
            }
        }
        Ok(history)
    }
}

/// Records the clients' operations.
#[derive(Clone)]
pub struct Recorder {
    start: Instant,
    history: Arc<Mutex<History>>,
}

impl Recorder {
    #[must_use]
    pub fn new(start: Instant) -> Self {
        Self { start, history: Arc::default() }
    }

    /// Returns the time since the start of the run.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub fn operation(&self, operation: Operation) {
        let mut history = self.history();
        if history.has_room() {
            history.operations.push(operation);
        }
    }

    pub fn notice(&self, notice: SessionNotice) {
        let mut history = self.history();
        if history.has_room() {
            history.notices.push(notice);
        }
    }

    /// Returns the lowest number of successful operations in any workload.
    #[must_use]
    pub fn fewest_successes(&self) -> usize {
        self.history().successes_since(Duration::ZERO).into_values().min().unwrap_or_default()
    }

    /// Returns the clients that had successful operations before `since_ns`, but none that began later. Live queries
    /// do not count, because they are silent while their answer stays the same.
    #[must_use]
    pub fn stalled_clients(&self, since_ns: u64) -> BTreeMap<u32, Workload> {
        let mut stalled = BTreeMap::new();
        for operation in &self.history().operations {
            let is_live = matches!(operation.call, Call::Told { .. } | Call::EndLive { .. });
            if is_live || !matches!(operation.outcome, Outcome::Ok(_)) {
                continue;
            }
            if operation.called_ns < since_ns {
                stalled.insert(operation.client, operation.workload);
            } else {
                stalled.remove(&operation.client);
            }
        }
        stalled
    }

    /// Takes everything that was recorded.
    #[must_use]
    pub fn take(&self) -> History {
        std::mem::take(&mut self.history())
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl History {
    fn has_room(&mut self) -> bool {
        self.is_cut |= self.operations.len() + self.notices.len() >= MAX_EVENTS;
        !self.is_cut
    }
}
