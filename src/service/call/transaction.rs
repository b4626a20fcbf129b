//! The reads and writes of one call.
//!
//! A failed operation aborts the call: later operations fail too, and the transaction is rolled back whatever the call
//! returns.

mod outside;
mod scans;

use std::sync::Arc;

use bytes::Bytes;

pub use self::scans::Page;
use crate::component::{Caller, Key, Moment, ReadSet, Seed};
use crate::description::{Description, split_name};
use crate::feature_level::FeatureLevel;
use crate::protocol::HostRefusal;
use crate::service::call::footprint::Footprint;
use crate::service::call::overlay::{Overlay, Writes};
use crate::service::call::reads;
use crate::service::limits::{
    EXTRA_ENTRY_FUEL, MAX_KEY_BYTES, MAX_TIMER_DATA_BYTES, MAX_TIMER_NAME_BYTES, MAX_VALUE_BYTES, MAX_WRITTEN_BYTES,
    WRITE_COST,
};
use crate::service::state::layout::{self, DATA};
use crate::service::{KeyRange, Lifetime, Order, State, StoreError, UnknownReason};

/// The inputs of a call other than its arguments and the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallContext {
    /// The entry being applied; for a query, the last one applied.
    pub at: Moment,
    /// The sender of the call.
    pub caller: Caller,
    /// The configuration that the cluster was created with.
    pub config: Bytes,
    /// The cluster's feature level, which lets older entries replay as they ran.
    pub level: FeatureLevel,
    /// The cluster's seed, or the nonce of a query. A query without one draws fresh random numbers.
    pub seed: Option<Seed>,
}

/// The reads and writes of one call. The writes are committed only if the call succeeds. A query has none, and
/// those of a command are within [`MAX_WRITTEN_BYTES`].
///
/// It is always boxed, because it is large and changes hands a dozen times in a call.
#[derive(Debug)]
pub struct Transaction {
    context: CallContext,
    description: Option<Arc<Description>>,
    overlay: Overlay,
    /// `None` for a query.
    writing: Option<Writing>,
    /// The read set of a query. Commands do not track one.
    reads: ReadSet,
    /// What a piece of a migration has read.
    pub(in crate::service) footprint: Option<Footprint>,
    /// Set in the call of a timer.
    pub(in crate::service) unknown_reason: Option<Box<UnknownReason>>,
    /// How many of its own deleted keys the call's scans have stepped over, below [`FeatureLevel::STORE_FUEL`].
    passed: usize,
    /// The fuel that operations have used since it was last [taken](Self::take_fuel).
    fuel: u64,
    fuel_limit: u64,
    failure: Option<StoreError>,
}

/// The rules and the running total for a command's writes.
#[derive(Debug)]
struct Writing {
    puts: Puts,
    max_state_bytes: u64,
    /// The state may grow to this size, even if that exceeds the quota.
    allowed_bytes: u64,
    written_bytes: usize,
    emitted_bytes: usize,
}

/// The lifetime that [`Transaction::put`] gives to a key.
#[derive(Clone, Copy, Debug)]
enum Puts {
    Permanent,
    /// Bound to this session, if the call creates the key.
    Ephemeral(u64),
    /// The key keeps its lifetime.
    Unchanged,
    /// The function is a query, although it runs as a command.
    Forbidden,
}

impl Transaction {
    /// Begins a read-only transaction.
    #[must_use]
    pub fn query(state: State, context: CallContext) -> Box<Self> {
        Box::new(Self {
            context,
            description: None,
            overlay: Overlay::new(state),
            writing: None,
            reads: ReadSet::default(),
            footprint: None,
            unknown_reason: None,
            passed: 0,
            fuel: 0,
            fuel_limit: u64::MAX,
            failure: None,
        })
    }

    /// Begins a transaction that can write. `max_state_bytes` is the quota for keys and values. For an ephemeral
    /// command, `owner` is the session that owns what it writes.
    #[must_use]
    pub fn command(state: State, context: CallContext, owner: Option<u64>, max_state_bytes: u64) -> Box<Self> {
        let puts = owner.map_or(Puts::Permanent, Puts::Ephemeral);
        let mut call = Self::query(state, context);
        call.writing = Some(Writing { puts, max_state_bytes, allowed_bytes: 0, written_bytes: 0, emitted_bytes: 0 });
        call
    }

    /// Holds the call to what the service has declared.
    pub(in crate::service) fn described(mut self: Box<Self>, description: Option<Arc<Description>>) -> Box<Self> {
        self.description = description;
        self
    }

    /// Turns the transaction into a step of a migration.
    pub(in crate::service) fn for_migration(mut self: Box<Self>) -> Box<Self> {
        if let Some(writing) = self.writing.as_mut().filter(|_| self.context.level >= FeatureLevel::KEPT_LIFETIMES) {
            writing.puts = Puts::Unchanged;
        }
        self.footprint = (self.context.level >= FeatureLevel::NAMED_MIGRATIONS).then(Footprint::default);
        self
    }

    /// Gives the call other random numbers than calls of the same entry with the same arguments.
    pub(in crate::service) fn salted(mut self: Box<Self>, salt: &[u8]) -> Box<Self> {
        self.context.seed = self.context.seed.map(|seed| seed.derive(salt));
        self
    }

    /// Lets the state grow to this size, even beyond its quota.
    pub(in crate::service) fn allow_size(&mut self, bytes: u64) {
        if let Some(writing) = self.writing.as_mut().filter(|_| self.context.level >= FeatureLevel::NET_GROWTH) {
            writing.allowed_bytes = bytes;
        }
    }

    /// Refuses all writes of a command.
    pub(in crate::service) fn forbid_writes(&mut self) {
        debug_assert_eq!(self.overlay.work.entries, 0, "writes are forbidden before the call begins");
        if let Some(writing) = &mut self.writing {
            writing.puts = Puts::Forbidden;
        }
    }

    pub(in crate::service) fn is_ephemeral(&self) -> bool {
        matches!(self.writing, Some(Writing { puts: Puts::Ephemeral(_), .. }))
    }

    /// The state after the call.
    ///
    /// # Errors
    /// [`StoreError`] if an operation has failed, or the state would grow beyond its quota.
    pub fn into_state(self: Box<Self>) -> Result<State, StoreError> {
        let mut state = self.overlay.state().clone();
        self.into_writes()?.apply(&mut state, drop)?;
        Ok(state)
    }

    /// Returns the call's writes, unless it must be rolled back.
    pub(in crate::service) fn into_writes(mut self: Box<Self>) -> Result<Writes, StoreError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        match &self.writing {
            None => assert_eq!(self.overlay.work.entries, 0, "a query writes nothing"),
            Some(writing) => debug_assert!(writing.written_bytes <= MAX_WRITTEN_BYTES, "a call over the limit fails"),
        }

        // The quota applies to the call as a whole, so it can add before it deletes, even if the state exceeds a
        // lowered quota.
        if self.context.level >= FeatureLevel::SETTINGS {
            self.check_quota(self.overlay.state().size_bytes(), HostRefusal::state_full)?;
        }
        Ok(self.overlay.take_writes())
    }

    /// The error of the operation that aborted the call, if any.
    #[must_use]
    pub fn failure(&self) -> Option<&StoreError> {
        self.failure.as_ref()
    }

    /// The inputs of the call other than its arguments and the state.
    #[must_use]
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    /// Whether the call is a query, which must not write.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.writing.is_none()
    }

    /// Whether a leader's verdict decides on the failures of this call that depend on the engine.
    #[must_use]
    pub fn has_verdicts(&self) -> bool {
        !self.is_read_only() && self.context.level >= FeatureLevel::ANY_ENGINE
    }

    /// The read set of a query so far. It is empty for a command.
    #[must_use]
    pub fn reads(&self) -> &ReadSet {
        &self.reads
    }

    /// The time of the call, in milliseconds since the Unix epoch. Reading it makes a query's answer depend on the
    /// clock.
    pub fn now_ms(&mut self) -> u64 {
        self.reads.clock |= self.is_read_only();
        self.context.at.time_ms
    }

    /// The sender of the call. Reading it makes a query's answer depend on who asks.
    pub fn caller(&mut self) -> &Caller {
        self.reads.caller |= self.is_read_only();
        &self.context.caller
    }

    /// The source of the call's random numbers. Reading it makes a query's answer its own.
    pub fn seed(&mut self) -> Option<Seed> {
        self.reads.random |= self.is_read_only();
        self.context.seed
    }

    /// The values of a claim of the caller.
    ///
    /// # Errors
    /// [`StoreError`] if the description does not name the claim, which would therefore always be missing, or if
    /// the call has only some of its values.
    pub fn claim(&mut self, name: &str) -> Result<Vec<String>, StoreError> {
        self.attempt(|call| {
            if !call.description.as_ref().is_some_and(|description| description.names_claim(name)) {
                return Err(undeclared("claim", name.as_bytes()));
            }
            if call.context.level >= FeatureLevel::CLAIM_VALUES && call.caller().claims.is_abridged(name) {
                return Err(StoreError::Refused(format!(
                    "the caller's claim {name} is too large to read, and serves only in rules: have the issuer put \
                     fewer values into it"
                )));
            }
            Ok(call.caller().claims.values(name).to_vec())
        })
    }

    /// Takes a new ID.
    ///
    /// # Errors
    /// [`StoreError`] if the call cannot write, or the cluster is below [`FeatureLevel::IDS`].
    pub fn next_id(&mut self) -> Result<u64, StoreError> {
        self.attempt(|call| {
            let reason = if call.context.level < FeatureLevel::IDS {
                "IDs need feature level 7: upgrade all nodes of the cluster, and remove their setting feature_level"
            } else if matches!(call.writing, Some(Writing { puts: Puts::Forbidden, .. })) {
                "only a command, an event or a migration can take an ID"
            } else {
                return call.write(|call| call.overlay.next_id(call.context.at));
            };
            Err(StoreError::Refused(reason.to_owned()))
        })
    }

    /// Sets the fuel that the next operation may use. If it needs more, it fails.
    pub fn limit_fuel(&mut self, fuel: u64) {
        self.fuel_limit = fuel;
    }

    /// Returns and resets the fuel used for work that is not evident from the arguments and results of operations.
    pub fn take_fuel(&mut self) -> u64 {
        std::mem::take(&mut self.fuel)
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.attempt(|call| {
            check_key(key)?;
            let place = layout::named_inline(DATA, key);
            if call.is_read_only() {
                reads::add_key(&mut call.reads, Key::copy_from_slice(&place));
            }

            if call.is_expired(key)? {
                return Ok(None);
            }
            let value =
                if call.is_read_only() { call.overlay.get(&place) } else { call.overlay.get_for_update(place) }?;
            if let Some(footprint) = &mut call.footprint {
                footprint.add_read(key, value.as_ref());
            }
            Ok(value)
        })
    }

    /// Returns the lifetime of a key, or `None` if it is permanent or does not exist.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn lifetime_of(&mut self, key: &Key) -> Result<Option<Lifetime>, StoreError> {
        self.attempt(|call| {
            check_key(key)?;
            if call.is_read_only() {
                reads::add_key(&mut call.reads, layout::named(DATA, key));
            }
            Ok(call.overlay.lifetime(key)?.filter(|lifetime| !call.has_passed(*lifetime)))
        })
    }

    /// Sets the value of a key, which is then kept until it is deleted. In a command whose data is ephemeral, a new key
    /// belongs to the caller's session. In a migration, the key keeps its lifetime.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: Bytes) -> Result<(), StoreError> {
        let key = key.as_ref();
        self.write(|call| {
            let lifetime = match call.writing.as_ref().map(|writing| writing.puts) {
                None | Some(Puts::Permanent | Puts::Forbidden) => None,
                Some(Puts::Unchanged) => call.overlay.lifetime(key)?.filter(|lifetime| !call.has_passed(*lifetime)),
                Some(Puts::Ephemeral(session)) => call.ephemeral_lifetime(key, session)?,
            };
            call.put_data(key, value, lifetime)
        })
    }

    /// Sets the value of a key with a lifetime. Returns false, and writes nothing, if that session has ended or that
    /// time has passed.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn put_for(&mut self, key: Key, value: Bytes, lifetime: Lifetime) -> Result<bool, StoreError> {
        self.write(|call| {
            let can_begin = call.can_begin(lifetime)?;
            if can_begin {
                call.put_data(&key, value, Some(lifetime))?;
            }
            Ok(can_begin)
        })
    }

    /// Changes the lifetime of a key; `None` makes it permanent. Returns false, and changes nothing, if the key does
    /// not exist, that session has ended or that time has passed.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn set_lifetime(&mut self, key: &Key, lifetime: Option<Lifetime>) -> Result<bool, StoreError> {
        self.write(|call| {
            let Some(value) = call.get(key)? else { return Ok(false) };
            call.use_fuel(value.len() as u64)?;
            if !lifetime.map_or(Ok(true), |lifetime| call.can_begin(lifetime))? {
                return Ok(false);
            }
            if call.overlay.lifetime(key)? != lifetime {
                // Rewrite the value too, so that live queries see the key change.
                call.put_data(key, value, lifetime)?;
            }
            Ok(true)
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

            // One more entry would exhaust the fuel, so the rest can be skipped.
            let max_entries = if call.charges_fuel() { call.fuel_limit / EXTRA_ENTRY_FUEL + 1 } else { u64::MAX };
            let mut keys = Vec::new();
            let mut written_bytes = call.writing.as_ref().map_or(0, |writing| writing.written_bytes);
            call.visit(range, Order::Ascending, usize::MAX, |key, value| {
                written_bytes += WRITE_COST + key.len();
                if written_bytes > MAX_WRITTEN_BYTES {
                    return Err(writes_too_much());
                }
                keys.push((key, value.len()));
                Ok((value.len() as u64, keys.len() as u64 <= max_entries))
            })?;

            call.pass(range)?;
            if let Some(writing) = &mut call.writing {
                writing.written_bytes = written_bytes;
            }
            call.overlay.delete_visited(&keys, max_entries)
        })
    }

    /// Schedules a call of `events.timer`, at a time in milliseconds since the Unix epoch. Replaces any timer of the
    /// same name.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn set_timer(&mut self, name: &str, at_ms: u64, data: Bytes) -> Result<(), StoreError> {
        self.write(|call| {
            check_size("the name of a timer", name.len(), MAX_TIMER_NAME_BYTES)?;
            check_size("the data of a timer", data.len(), MAX_TIMER_DATA_BYTES)?;
            if call.declarations().is_some_and(|description| description.timer_kind(name).is_none()) {
                return Err(undeclared("kind of timer", name.split('/').next().unwrap_or_default().as_bytes()));
            }
            call.check_own_timer(name)?;
            call.charge(name.len() + data.len())?;
            // A timer that is due immediately could otherwise fire forever within one entry.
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
            call.check_own_timer(name)?;
            call.charge(name.len())?;
            call.overlay.remove_timer(name).map(|_| ())
        })
    }

    /// Whether a key has expired, and is hidden until it is deleted.
    fn is_expired(&self, key: &[u8]) -> Result<bool, StoreError> {
        let first = self.overlay.state().summary().expiry_ms.map(Lifetime::Until);
        if !first.is_some_and(|first| self.has_passed(first)) {
            return Ok(false);
        }
        Ok(self.overlay.lifetime(key)?.is_some_and(|lifetime| self.has_passed(lifetime)))
    }

    fn has_passed(&self, lifetime: Lifetime) -> bool {
        let CallContext { at, level, .. } = self.context;
        level >= FeatureLevel::PRESENT_TIME && matches!(lifetime, Lifetime::Until(time_ms) if time_ms <= at.time_ms)
    }

    fn can_begin(&self, lifetime: Lifetime) -> Result<bool, StoreError> {
        match lifetime {
            Lifetime::Session(session) => self.overlay.is_open(session),
            Lifetime::Until(time_ms) => Ok(time_ms > self.context.at.time_ms),
        }
    }

    /// The lifetime of a key that an ephemeral call writes. The call must not shorten the lifetime of a key that
    /// existed before it, even by deleting the key first.
    fn ephemeral_lifetime(&mut self, key: &[u8], session: u64) -> Result<Option<Lifetime>, StoreError> {
        if self.context.level >= FeatureLevel::KEPT_LIFETIMES {
            match self.overlay.original_lifetime(key)? {
                Some(owner @ Lifetime::Session(_)) => return Ok(Some(owner)),
                Some(lifetime) if self.has_passed(lifetime) => {}
                Some(Lifetime::Until(_)) => return Ok(None),
                None => {
                    if let Some(value) = self.overlay.get_original(layout::named_inline(DATA, key))? {
                        return self.use_fuel(value.len() as u64).map(|()| None);
                    }
                }
            }
        }

        if !self.overlay.is_open(session)? {
            let reason = format!("session {session}, to which the data of this call belongs, has ended");
            return Err(StoreError::Refused(reason));
        }
        Ok(Some(Lifetime::Session(session)))
    }

    fn put_data(&mut self, key: &[u8], value: Bytes, lifetime: Option<Lifetime>) -> Result<(), StoreError> {
        check_key(key)?;
        check_size("a value", value.len(), MAX_VALUE_BYTES)?;
        self.charge(key.len() + value.len())?;
        if self.declarations().is_some_and(|it| it.table_of(key).is_none() && !it.is_computed_entry(key)) {
            return Err(undeclared("table", split_name(key).map_or(key, |(name, _)| name)));
        }
        self.overlay.put_data(key, value, lifetime, self.context.at.time_ms)
    }

    /// The description, if the call may write only what it declares. A migration can still use former tables.
    fn declarations(&self) -> Option<&Description> {
        let is_migration = matches!(self.writing, Some(Writing { puts: Puts::Unchanged, .. }));
        self.description.as_deref().filter(|description| !description.raw && !is_migration)
    }

    /// Runs an operation unless an earlier one has failed, and records its failure.
    fn attempt<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = run(self);
        self.failure = result.as_ref().err().cloned();
        result
    }

    /// Runs an operation that writes. Rejects it in a query, and charges fuel for its work.
    fn write<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.attempt(|call| {
            if call.is_read_only() {
                return Err(StoreError::Refused(HostRefusal::QueryWrites.encode()));
            }
            if matches!(call.writing, Some(Writing { puts: Puts::Forbidden, .. })) {
                let reason = "the function writes, but the service's description declares it as a query";
                return Err(StoreError::Refused(reason.to_owned()));
            }

            let before_bytes = call.overlay.size_bytes();
            let work = call.overlay.work;
            let result = run(call)?;

            // Later levels check the quota once, at the end of the call.
            if call.context.level < FeatureLevel::SETTINGS {
                call.check_quota(before_bytes, |quota_bytes| HostRefusal::StateFull {
                    quota_bytes,
                    advice: "raise the limit",
                })?;
            }
            if let Some(writing) = &mut call.writing {
                writing.written_bytes += call.overlay.work.index_bytes - work.index_bytes;
                if writing.written_bytes > MAX_WRITTEN_BYTES {
                    return Err(writes_too_much());
                }
            }

            // The key that the operation names is not an extra entry.
            let extra_entries = (call.overlay.work.entries - work.entries).saturating_sub(1);
            call.use_fuel(EXTRA_ENTRY_FUEL * extra_entries + call.overlay.work.read_fuel - work.read_fuel)?;
            Ok(result)
        })
    }

    /// Checks the quota. A change that does not grow the state beyond `before_bytes` passes even if the state is full.
    fn check_quota(&self, before_bytes: u64, refusal: fn(u64) -> HostRefusal<'static>) -> Result<(), StoreError> {
        match self.writing {
            Some(Writing { max_state_bytes, allowed_bytes, .. })
                if self.overlay.size_bytes() > max_state_bytes.max(before_bytes).max(allowed_bytes) =>
            {
                Err(StoreError::Refused(refusal(max_state_bytes).encode()))
            }
            _ => Ok(()),
        }
    }

    fn charges_fuel(&self) -> bool {
        self.context.level >= FeatureLevel::STORE_FUEL
    }

    fn use_fuel(&mut self, fuel: u64) -> Result<(), StoreError> {
        if self.charges_fuel() {
            self.fuel += fuel;
        }
        if self.fuel > self.fuel_limit { Err(StoreError::Refused("out of fuel".to_owned())) } else { Ok(()) }
    }

    fn charge(&mut self, bytes: usize) -> Result<(), StoreError> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        writing.written_bytes += WRITE_COST + bytes;
        if writing.written_bytes > MAX_WRITTEN_BYTES { Err(writes_too_much()) } else { Ok(()) }
    }
}

fn undeclared(what: &str, name: &[u8]) -> StoreError {
    let name = crate::interface::quoted(&String::from_utf8_lossy(name));
    StoreError::Refused(format!("the service uses the {what} {name}, which its description lacks: declare it there"))
}

fn check_key(key: &[u8]) -> Result<(), StoreError> {
    check_size("a key", key.len(), MAX_KEY_BYTES)
}

/// A bound can be the successor of the longest key, which is one byte longer.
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
