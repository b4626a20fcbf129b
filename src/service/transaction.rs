//! What one call reads and writes.
//!
//! An operation that fails ends the call: later ones fail as well, and nothing takes effect, whatever the call returns.

use bytes::Bytes;

use crate::machine::{Caller, Key, Moment, ReadSet};
use crate::protocol::QUERY_WRITES;
use crate::service::State;
use crate::service::layout::{self, DATA};
use crate::service::limits::{
    MAX_KEY_BYTES, MAX_PAGE_BYTES, MAX_PAGE_ENTRIES, MAX_PASSED_KEYS, MAX_TIMER_DATA_BYTES, MAX_TIMER_NAME_BYTES,
    MAX_VALUE_BYTES, MAX_WRITTEN_BYTES, WRITE_COST,
};
use crate::service::overlay::{Overlay, Writes};
use crate::service::reads;

/// What a call can know besides the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallContext {
    /// The entry being applied; for a query, the last one applied.
    pub at: Moment,
    /// Who calls.
    pub caller: Caller,
    /// The configuration that the cluster was created with.
    pub config: Bytes,
}

/// When the host deletes a key by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// When this session ends.
    Session(u64),
    /// At this time, in milliseconds since the Unix epoch.
    Until(u64),
}

/// A range of keys: from the first up to, not including, the end; without an end to the last key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Key,
    /// The end.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Whether no key can be in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// What is left of the range from this key of it on, in this order.
    pub(super) fn from(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: key.clone(), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(reads::after(key)) },
        }
    }

    /// What is left of the range after this key of it, in this order.
    pub(super) fn after(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: reads::after(key), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(key.clone()) },
        }
    }
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// From the first key on.
    Ascending,
    /// From the last key on.
    Descending,
}

/// A part of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys with their values.
    pub entries: Vec<(Key, Bytes)>,
    /// What to scan next. None at the end.
    pub rest: Option<KeyRange>,
}

/// Why the store does not do what a call wants. The call ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The call exceeds a limit, or is a query that writes.
    #[error("{0}")]
    Refused(String),
    /// This node cannot read its state.
    #[error("this node cannot read the state: {0}")]
    Host(String),
}

/// What one call reads and writes. It takes effect only if the call succeeds.
#[derive(Debug)]
pub struct Transaction {
    context: CallContext,
    overlay: Overlay,
    /// None for a query.
    writing: Option<Writing>,
    /// What a query has read. Nobody needs to know it of a command.
    reads: ReadSet,
    /// How many deleted keys scans have passed over.
    passed: usize,
    failure: Option<StoreError>,
}

/// What holds for the writes of a command.
#[derive(Debug)]
struct Writing {
    /// The session that gets the keys of an ephemeral command.
    owner: Option<u64>,
    max_state_bytes: u64,
    written_bytes: usize,
}

impl Transaction {
    /// A query of this state.
    #[must_use]
    pub fn query(state: State, context: CallContext) -> Self {
        let overlay = Overlay::new(state);
        Self { context, overlay, writing: None, reads: ReadSet::default(), passed: 0, failure: None }
    }

    /// A command on this state, whose keys and values may take so many bytes after it. If it is ephemeral, `owner` is the
    /// session whose data it writes.
    #[must_use]
    pub fn command(state: State, context: CallContext, owner: Option<u64>, max_state_bytes: u64) -> Self {
        let writing = Some(Writing { owner, max_state_bytes, written_bytes: 0 });
        Self { writing, ..Self::query(state, context) }
    }

    /// The state after the call.
    ///
    /// # Errors
    /// [`StoreError`] if an operation has failed.
    pub fn into_state(self) -> Result<State, StoreError> {
        let mut state = self.overlay.state().clone();
        self.into_writes()?.apply(&mut state);
        Ok(state)
    }

    /// What the call has changed.
    pub(super) fn into_writes(self) -> Result<Writes, StoreError> {
        self.failure.map_or_else(|| Ok(self.overlay.into_writes()), Err)
    }

    /// Why an operation has failed, if one has.
    #[must_use]
    pub fn failure(&self) -> Option<&StoreError> {
        self.failure.as_ref()
    }

    /// What the call can know besides the state.
    #[must_use]
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    /// Whether the call is a query, which must not write.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.writing.is_none()
    }

    /// What a query has read so far. For a command it is empty.
    #[must_use]
    pub fn reads(&self) -> &ReadSet {
        &self.reads
    }

    /// The value of a key.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn get(&mut self, key: &Key) -> Result<Option<Bytes>, StoreError> {
        self.attempt(|call| {
            check_key(key)?;
            let place = layout::named(DATA, key);
            if !call.is_read_only() {
                return call.overlay.get_for_update(place);
            }
            let value = call.overlay.get(&place)?;
            reads::add_key(&mut call.reads, place);
            Ok(value)
        })
    }

    /// Sets the value of a key, which is then kept until it is deleted. In a command whose data is ephemeral, the key
    /// belongs to the caller's session.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn put(&mut self, key: Key, value: Bytes) -> Result<(), StoreError> {
        let owner = self.writing.as_ref().and_then(|writing| writing.owner);
        let Some(session) = owner else { return self.write(|call| call.put_data(&key, value, None)) };
        if !self.put_for(key, value, Lifetime::Session(session))? {
            let reason = format!("session {session}, to which the data of this call belongs, has ended");
            return self.attempt(|_| Err(StoreError::Refused(reason)));
        }
        Ok(())
    }

    /// Sets the value of a key that the host deletes by itself. Returns false, and writes nothing, if that session has
    /// ended or that time has passed.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn put_for(&mut self, key: Key, value: Bytes, lifetime: Lifetime) -> Result<bool, StoreError> {
        self.write(|call| {
            let can_begin = match lifetime {
                Lifetime::Session(session) => call.overlay.is_open(session)?,
                Lifetime::Until(time_ms) => time_ms > call.context.at.time_ms,
            };
            if can_begin {
                call.put_data(&key, value, Some(lifetime))?;
            }
            Ok(can_begin)
        })
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn delete(&mut self, key: &Key) -> Result<(), StoreError> {
        self.write(|call| {
            check_key(key)?;
            call.charge(key.len())?;
            call.overlay.delete_data(key)
        })
    }

    /// Deletes all keys of a range.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn delete_range(&mut self, range: &KeyRange) -> Result<(), StoreError> {
        self.write(|call| {
            check_range(range)?;
            let mut keys = Vec::new();
            let mut written_bytes = call.writing.as_ref().map_or(0, |writing| writing.written_bytes);
            let mut entries = call.overlay.entries(&layout::inside(DATA, range), Order::Ascending);
            for entry in &mut entries {
                let key = entry?.0.slice(1..);
                written_bytes += WRITE_COST + key.len();
                if written_bytes > MAX_WRITTEN_BYTES {
                    return Err(writes_too_much());
                }
                keys.push(key);
            }
            let passed = entries.hidden();
            drop(entries);
            call.pass(passed)?;
            call.writing.iter_mut().for_each(|writing| writing.written_bytes = written_bytes);
            keys.iter().try_for_each(|key| call.overlay.delete_data(key))
        })
    }

    /// Reads up to `limit` keys of a range, or fewer if they are large.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn scan(&mut self, range: &KeyRange, order: Order, limit: u32) -> Result<Page, StoreError> {
        self.attempt(|call| {
            check_range(range)?;
            let (page, passed) = read_page(&call.overlay, range, order, limit as usize)?;
            call.pass(passed)?;
            if call.is_read_only() {
                // The answer also depends on the first key that did not fit, since it says that there is more.
                let read = match (&page.rest, order) {
                    (None, _) => range.clone(),
                    (Some(rest), Order::Ascending) => {
                        KeyRange { start: range.start.clone(), end: Some(reads::after(&rest.start)) }
                    }
                    (Some(rest), Order::Descending) => {
                        let last = rest.end.as_ref().map_or_else(Key::new, |end| end.slice(..end.len() - 1));
                        KeyRange { start: last, end: range.end.clone() }
                    }
                };
                let read = layout::inside(DATA, &read);
                reads::add_range(&mut call.reads, (read.start, read.end));
            }
            Ok(page)
        })
    }

    /// Has `events.timer` called at a time, in milliseconds since the Unix epoch. A timer of the same name is replaced.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn set_timer(&mut self, name: &str, at_ms: u64, data: Bytes) -> Result<(), StoreError> {
        self.write(|call| {
            check_size("the name of a timer", name.len(), MAX_TIMER_NAME_BYTES)?;
            check_size("the data of a timer", data.len(), MAX_TIMER_DATA_BYTES)?;
            call.charge(name.len() + data.len())?;
            // One that is due at once would otherwise be called again and again at the same entry.
            let at_ms = at_ms.max(call.context.at.time_ms + 1);
            call.overlay.set_timer(name, at_ms, &data)
        })
    }

    /// Removes a timer.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn cancel_timer(&mut self, name: &str) -> Result<(), StoreError> {
        self.write(|call| {
            check_size("the name of a timer", name.len(), MAX_TIMER_NAME_BYTES)?;
            call.charge(name.len())?;
            call.overlay.remove_timer(name).map(|_| ())
        })
    }

    fn put_data(&mut self, key: &Key, value: Bytes, lifetime: Option<Lifetime>) -> Result<(), StoreError> {
        check_key(key)?;
        check_size("a value", value.len(), MAX_VALUE_BYTES)?;
        self.charge(key.len() + value.len())?;
        self.overlay.put_data(key, value, lifetime)
    }

    /// Runs an operation, unless an earlier one has failed, and remembers if it fails.
    fn attempt<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = run(self);
        self.failure = result.as_ref().err().cloned();
        result
    }

    /// The same for an operation that writes. What makes the state smaller works in a full state too.
    fn write<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.attempt(|call| {
            let Some(Writing { max_state_bytes, .. }) = call.writing else {
                return Err(StoreError::Refused(QUERY_WRITES.to_owned()));
            };
            let before = call.overlay.counters.bytes;
            let result = run(call)?;
            let after = call.overlay.counters.bytes;
            if after > max_state_bytes && after > before {
                return Err(StoreError::Refused(format!(
                    "the state is full: its keys and values may take {max_state_bytes} bytes; delete some, or raise the \
                     limit"
                )));
            }
            Ok(result)
        })
    }

    fn charge(&mut self, bytes: usize) -> Result<(), StoreError> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        writing.written_bytes += WRITE_COST + bytes;
        if writing.written_bytes > MAX_WRITTEN_BYTES { Err(writes_too_much()) } else { Ok(()) }
    }

    fn pass(&mut self, keys: usize) -> Result<(), StoreError> {
        self.passed += keys;
        if self.passed <= MAX_PASSED_KEYS {
            return Ok(());
        }
        let reason =
            "the call scans again and again over keys that it has deleted: begin behind them, or delete them last";
        Err(StoreError::Refused(reason.to_owned()))
    }
}

/// Reads a page, and returns how many deleted keys were passed over.
fn read_page(overlay: &Overlay, range: &KeyRange, order: Order, limit: usize) -> Result<(Page, usize), StoreError> {
    let limit = limit.min(MAX_PAGE_ENTRIES);
    let (mut page, mut bytes) = (Page::default(), 0);
    let mut entries = overlay.entries(&layout::inside(DATA, range), order);
    for entry in &mut entries {
        let (key, value) = entry?;
        let key = key.slice(1..);
        bytes += key.len() + value.len();
        if page.entries.len() >= limit || (bytes > MAX_PAGE_BYTES && !page.entries.is_empty()) {
            page.rest = Some(range.from(&key, order));
            break;
        }
        page.entries.push((key, value));
    }
    Ok((page, entries.hidden()))
}

fn check_key(key: &[u8]) -> Result<(), StoreError> {
    check_size("a key", key.len(), MAX_KEY_BYTES)
}

/// An end of a range may be the first key after the longest one.
fn check_range(range: &KeyRange) -> Result<(), StoreError> {
    let longest = range.start.len().max(range.end.as_ref().map_or(0, Key::len));
    check_size("an end of a range", longest, MAX_KEY_BYTES + 1)
}

fn check_size(what: &str, bytes: usize, max_bytes: usize) -> Result<(), StoreError> {
    if bytes <= max_bytes {
        return Ok(());
    }
    Err(StoreError::Refused(format!("{what} may have {max_bytes} bytes, not {bytes}")))
}

fn writes_too_much() -> StoreError {
    StoreError::Refused(format!(
        "the call writes or deletes more than {} MiB, counting {WRITE_COST} bytes for each key: do it in several calls",
        MAX_WRITTEN_BYTES >> 20
    ))
}
