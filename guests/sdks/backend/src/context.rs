//! The context of a call: its position in the log, its caller, the keys that it reports for triggers, and its events.

mod caller;
mod memory;

pub use caller::Caller;

/// Nodes of all versions take any changed key for progress.
const PROGRESS_KEY: &[u8] = b"\xffprogress";

/// A query that watches this key is exempt from the checks of keys, also in `zraft component check`.
pub(crate) const PARTIAL_KEY: &[u8] = b"\xffpartial";

/// The name of a stream, and an event for it.
pub(crate) type Emitted = (String, Vec<u8>);

/// The events of a call in a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Events {
    pub(crate) emitted: Vec<Emitted>,
    /// How many of them may stay after a refusal. `None` unless the call has said that its work stays.
    pub(crate) kept: Option<usize>,
}

/// The context of a command: its position in the log, its caller, the keys that it reports as changed, and its events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Apply {
    index: u64,
    time_ms: u64,
    session: Option<u64>,
    changed: Vec<Vec<u8>>,
    /// A component passes its events straight to the host, so it has that import only if it emits.
    #[cfg(not(target_arch = "wasm32"))]
    events: Events,
    /// Overrides the cluster's memory budget in tests.
    memory_budget_bytes: Option<u64>,
    /// Set only in tests.
    caller: Option<Caller>,
}

impl Apply {
    /// Creates the context of a command at log index `index`, with a time in milliseconds since the Unix epoch.
    #[must_use]
    pub fn at(index: u64, time_ms: u64) -> Self {
        Self { index, time_ms, ..Self::default() }
    }

    /// Makes the command ephemeral: the data that it writes lives as long as `session`.
    #[must_use]
    pub fn ephemeral(self, session: Option<u64>) -> Self {
        Self { session, ..self }
    }

    /// Sets the memory budget for a test. A running component uses the budget of its cluster.
    #[must_use]
    pub fn with_memory_budget(self, bytes: u64) -> Self {
        Self { memory_budget_bytes: Some(bytes), ..self }
    }

    /// Sets the caller for a test. The default is an administrator.
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// Returns who has sent the command.
    ///
    /// ```
    /// # use zraft_backend::{Apply, Caller};
    /// fn trader(at: &Apply) -> Result<String, String> {
    ///     at.caller().into_user().ok_or_else(|| "only users can trade".to_owned())
    /// }
    /// # assert_eq!(trader(&Apply::at(1, 0).with_caller(Caller::user("ann"))).as_deref(), Ok("ann"));
    /// # assert!(trader(&Apply::at(1, 0)).is_err());
    /// ```
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.caller.clone().unwrap_or_else(Caller::current)
    }

    /// Returns the command's log index. Indexes increase with every command, but are not consecutive.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the command's time in milliseconds since the Unix epoch. It never decreases.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the session that owns the data written by this command, if the command is ephemeral.
    #[must_use]
    pub fn session(&self) -> Option<u64> {
        self.session
    }

    /// Returns the maximum size of the state, in bytes. Refuse commands that would grow the state beyond it: an
    /// instance that exceeds the cluster's memory budget is terminated, and the cluster is unavailable until it has
    /// been restored.
    ///
    /// Compare the limit with a size computed from the state alone, such as the total length of all strings plus a
    /// fixed overhead for each. Do not use actual memory usage, which differs between replicas. The limit is three
    /// quarters of what remains of the budget after reserving 8 MiB. It is `u64::MAX` while the cluster has nodes that
    /// are too old to report the budget.
    #[must_use]
    pub fn max_state_bytes(&self) -> u64 {
        let budget_bytes = self.memory_budget_bytes.or_else(memory::budget_bytes);
        budget_bytes.map_or(u64::MAX, memory::max_state_bytes)
    }

    /// Reports that the data under `key` has changed, for the queries that [watch](Query::watch) it.
    pub fn changed(&mut self, key: impl Into<Vec<u8>>) {
        self.changed.push(key.into());
    }

    /// Reports that [`due`](crate::Timers::due) has done some of its work, so that the next call follows at once. A
    /// [changed](Self::changed) key reports that too.
    pub fn made_progress(&mut self) {
        if self.changed.is_empty() {
            self.changed(PROGRESS_KEY);
        }
    }

    /// Adds an event to one of the backend's [`STREAMS`](crate::Backend::STREAMS). [`Readers`](crate::Readers) has an example.
    ///
    /// A node terminates the instance if the stream is not declared, if the call emits more than 1 MiB, counting 16 bytes
    /// more for each event, or if the command is then refused without [`keep_events`](Self::keep_events).
    pub fn emit(&mut self, stream: &str, data: impl AsRef<[u8]>) {
        #[cfg(target_arch = "wasm32")]
        crate::bindings::imports::zraft::backend::events::emit(self.index, stream, data.as_ref());
        #[cfg(not(target_arch = "wasm32"))]
        self.events.emitted.push((stream.to_owned(), data.as_ref().to_vec()));
    }

    /// Keeps the events that the command has emitted so far, even if it is then refused. Call this after work that a
    /// refusal does not undo, such as removing an item that has [expired](crate::Timers::due).
    ///
    /// A node terminates the instance if a refused command has any other events. That undoes them together with the
    /// changes that they report.
    pub fn keep_events(&mut self) {
        #[cfg(target_arch = "wasm32")]
        crate::bindings::imports::zraft::backend::events::keep(self.index);
        #[cfg(not(target_arch = "wasm32"))]
        {
            self.events.kept = Some(self.events.emitted.len());
        }
    }

    /// Says that the command's changes are meant to stay, even if it is then refused, as with a count of failed logins, or
    /// after its session has ended. The checks then accept that. It also [keeps the events](Self::keep_events) so far.
    pub fn keep_changes(&mut self) {
        self.keep_events();
    }

    /// Removes and returns the events that no host has taken.
    pub(crate) fn take_events(&mut self) -> Events {
        #[cfg(target_arch = "wasm32")]
        return Events::default();
        #[cfg(not(target_arch = "wasm32"))]
        std::mem::take(&mut self.events)
    }

    /// Returns the keys reported as changed.
    #[must_use]
    pub fn into_changed(self) -> Vec<Vec<u8>> {
        self.changed
    }
}

/// The context of a query: its caller, and the keys on which its reply depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    watched: Vec<Vec<u8>>,
    /// Set only in tests.
    caller: Option<Caller>,
}

impl Query {
    /// Sets the caller for a test. The default is an administrator.
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// Returns who has sent the query: see [`Apply::caller`].
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.caller.clone().unwrap_or_else(Caller::current)
    }

    /// Reports that the reply depends on the data under `key`. Its trigger then fires only when such a key is
    /// [changed](Apply::changed).
    ///
    /// Keys are optional: the trigger of a query without any fires after every write. They pay for large or slow answers.
    pub fn watch(&mut self, key: impl Into<Vec<u8>>) {
        self.watched.push(key.into());
    }

    /// Like [`watch`](Self::watch), for a trigger that is meant to ignore some changes of the reply. A waiter for a lock,
    /// for example, need not wake up when others leave the queue. The checks then accept that followers miss those.
    pub fn watch_partly(&mut self, key: impl Into<Vec<u8>>) {
        self.watch(key);
        self.watch(PARTIAL_KEY);
    }

    /// Returns the keys reported as watched.
    #[must_use]
    pub fn into_watched(self) -> Vec<Vec<u8>> {
        self.watched
    }
}

/// The origin of a snapshot that is being restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The [`VERSION`](crate::Backend::VERSION) of the backend that wrote the snapshot.
    pub version: String,
    /// The cluster's configuration.
    pub config: Vec<u8>,
    /// Set only during an upgrade of a running cluster: the operator's migration argument, which may be empty.
    pub migration: Option<Vec<u8>>,
}
