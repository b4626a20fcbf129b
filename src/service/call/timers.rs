//! The timers of a service, and the records of their failures.

use bytes::Bytes;

use crate::component::Key;
use crate::protocol::{DataItem, TimerFailure, TimerInfo};
use crate::service::call::overlay::Overlay;
use crate::service::limits::{
    FIRST_TIMER_RETRY_MS, MAX_PIECE_BYTES, MAX_TIMER_REASON_BYTES, MAX_TIMER_RETRY_MS, MAX_TIMERS,
};
use crate::service::state::layout::{self, FAILING_TIMERS, LONE_TIMERS, TIMER, TIMER_FAILURE, TIMER_TIME};
use crate::service::{KeyRange, Order, StoreError, UnknownReason};
use crate::util::text::shorten;

/// A timer that was removed.
pub(in crate::service) struct Timer {
    pub(in crate::service) name: String,
    pub(in crate::service) data: Bytes,
    /// Empty unless it is the timer of a request without a response.
    pub(in crate::service) unknown_reason: UnknownReason,
    failure: Option<TimerFailure>,
}

impl Timer {
    /// What it has taken of the quota. The record of its failure is left out: no quota has admitted that, so a timer
    /// that could spend it would grow the state without bound.
    pub(in crate::service) fn size_bytes(&self) -> u64 {
        (2 * (layout::NUMBERED_BYTES + self.name.len()) + self.data.len()) as u64
    }
}

impl Overlay {
    /// Sets a timer, replacing any timer of the same name.
    pub(in crate::service) fn set_timer(&mut self, name: &str, at_ms: u64, data: &[u8]) -> Result<(), StoreError> {
        self.remove_timer(name)?;
        if self.counters.timers >= MAX_TIMERS {
            return Err(StoreError::Refused(format!("there are {MAX_TIMERS} timers, which is the limit")));
        }
        self.counters.timers += 1;
        self.set(layout::numbered_and_named(TIMER_TIME, at_ms, name.as_bytes()), Some(Bytes::new()))?;
        self.set(layout::named(TIMER, name.as_bytes()), Some(layout::encode_timer(at_ms, data)))
    }

    /// Replaces only the data of a timer, so that the request that it waits for stays pending.
    pub(in crate::service) fn replace_timer_data(
        &mut self,
        name: &str,
        at_ms: u64,
        data: &[u8],
    ) -> Result<(), StoreError> {
        if !self.has_request(name)? || self.failure_of(name)?.is_some() {
            let reason = self.unknown_reason(name)?;
            self.set_timer(name, at_ms, data)?;
            return self.put_unknown_reason(name, &reason);
        }
        self.set(layout::named(TIMER, name.as_bytes()), Some(layout::encode_timer(at_ms, data)))
    }

    /// Removes a timer, and returns it if there was one. That ends the request that it waits for, if any.
    pub(in crate::service) fn remove_timer(&mut self, name: &str) -> Result<Option<Timer>, StoreError> {
        let place = layout::named(TIMER, name.as_bytes());
        let Some(timer) = self.get(&place)? else { return Ok(None) };
        let (at_ms, data) = layout::decode_timer(&timer)?;
        self.set(layout::numbered_and_named(TIMER_TIME, at_ms, name.as_bytes()), None)?;
        self.set(place, None)?;
        self.counters.timers = self.counters.timers.saturating_sub(1);
        let unknown_reason = self.remove_request(name)?;
        let failure = self.failure_of(name)?;
        if failure.is_some() {
            self.set(layout::timer_failure(name), None)?;
            self.change_count(FAILING_TIMERS, |count| count.saturating_sub(1))?;
        }
        Ok(Some(Timer { name: name.to_owned(), data, unknown_reason, failure }))
    }

    /// Removes the first timer if it is due.
    pub(in crate::service) fn take_due_timer(&mut self, now_ms: u64) -> Result<Option<Timer>, StoreError> {
        let first = self.entries(&layout::up_to_time(TIMER_TIME, now_ms), Order::Ascending).expecting(1).next();
        let Some((key, _)) = first.transpose()? else { return Ok(None) };
        let timer = self.remove_timer(text(&layout::number_and_name(&key)?.1)?)?;
        self.change_count(LONE_TIMERS, |count| count.saturating_sub(1))?;
        timer.map(Some).ok_or_else(|| layout::damaged("a timer"))
    }

    /// Schedules a retry of a timer that has just failed. Returns its number of failures.
    pub(in crate::service) fn retry_timer(
        &mut self,
        mut timer: Timer,
        now_ms: u64,
        reason: &str,
    ) -> Result<u64, StoreError> {
        let (before, since_ms) = timer.failure.map_or((0, now_ms), |failure| (failure.attempts, failure.since_ms));
        let reason = shorten(reason, MAX_TIMER_REASON_BYTES).to_owned();
        timer.failure = Some(TimerFailure { attempts: before + 1, since_ms, reason });
        let pause_ms = FIRST_TIMER_RETRY_MS.saturating_mul(1 << before.min(32)).min(MAX_TIMER_RETRY_MS);
        self.put_back(timer, now_ms.saturating_add(pause_ms))?;
        Ok(before + 1)
    }

    /// Changes when a timer is due. Returns false if there is no such timer.
    pub(in crate::service) fn reschedule_timer(&mut self, name: &str, at_ms: u64) -> Result<bool, StoreError> {
        let Some(timer) = self.remove_timer(name)? else { return Ok(false) };
        self.put_back(timer, at_ms).map(|()| true)
    }

    /// Up to `limit` timers in the order of their names.
    pub(in crate::service) fn timers(
        &self,
        after: Option<&str>,
        only_failing: bool,
        limit: usize,
    ) -> Result<Vec<TimerInfo>, StoreError> {
        let prefix = if only_failing { TIMER_FAILURE } else { Key::from_static(&[TIMER]) };
        let mut range: KeyRange = layout::all(prefix.clone());
        if let Some(after) = after {
            range = range.after(&[&prefix, after.as_bytes()].concat().into(), Order::Ascending);
        }
        let describe = |entry: Result<(Key, Bytes), StoreError>| {
            let name = text(&entry?.0[prefix.len()..])?.to_owned();
            let timer = self.get(&layout::named(TIMER, name.as_bytes()))?.ok_or_else(|| layout::damaged("a timer"))?;
            let (at_ms, data) = layout::decode_timer(&timer)?;
            Ok(TimerInfo { failure: self.failure_of(&name)?, name, at_ms, data_bytes: data.len() as u64 })
        };
        self.entries(&range, Order::Ascending).take(limit).map(describe).collect()
    }

    /// The first timers whose names are in a range, with their data, and the rest of that range.
    pub(in crate::service) fn timer_items(
        &self,
        names: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<DataItem>, Option<KeyRange>), StoreError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        for entry in self.entries(&layout::inside(TIMER, names), Order::Ascending) {
            let (key, value) = entry?;
            if items.len() >= limit || bytes >= MAX_PIECE_BYTES {
                return Ok((items, Some(names.from(&key.slice(1..), Order::Ascending))));
            }
            let (at_ms, data) = layout::decode_timer(&value)?;
            bytes += key.len() + value.len();
            items.push(DataItem::Timer { name: text(&key[1..])?.to_owned(), at_ms, data });
        }
        Ok((items, None))
    }

    /// How many of the next timers run one per entry.
    pub(in crate::service) fn lone_timers(&self) -> Result<u64, StoreError> {
        layout::count_or_zero(self.get(&LONE_TIMERS)?.as_ref())
    }

    pub(in crate::service) fn set_lone_timers(&mut self, count: u64) -> Result<(), StoreError> {
        self.change_count(LONE_TIMERS, |_| count)
    }

    /// How many timers are due, up to a limit.
    pub(in crate::service) fn due_timers(&self, now_ms: u64, limit: u64) -> Result<u64, StoreError> {
        let due = self.entries(&layout::up_to_time(TIMER_TIME, now_ms), Order::Ascending);
        due.take(limit as usize).try_fold(0, |count, timer| timer.map(|_| count + 1))
    }

    fn put_back(&mut self, timer: Timer, at_ms: u64) -> Result<(), StoreError> {
        let Timer { name, data, unknown_reason, failure } = timer;
        self.set_timer(&name, at_ms, &data)?;
        self.put_unknown_reason(&name, &unknown_reason)?;
        let Some(failure) = failure else { return Ok(()) };
        self.set(layout::timer_failure(&name), Some(layout::encode_failure(&failure)))?;
        self.change_count(FAILING_TIMERS, |count| count + 1)
    }

    /// An overlay never reads a failure that it has recorded itself.
    fn failure_of(&self, name: &str) -> Result<Option<TimerFailure>, StoreError> {
        if self.state().summary().failing_timers == 0 {
            return Ok(None);
        }
        self.get(&layout::timer_failure(name))?.map(|value| layout::decode_failure(&value)).transpose()
    }

    /// Updates the count under `key`. A count of zero is stored as no entry.
    pub(in crate::service) fn change_count(
        &mut self,
        key: Key,
        change: impl FnOnce(u64) -> u64,
    ) -> Result<(), StoreError> {
        let count = change(layout::count_or_zero(self.get_for_update(key[..].into())?.as_ref())?);
        self.set(key, (count > 0).then(|| layout::encode_count(count)))
    }
}

fn text(name: &[u8]) -> Result<&str, StoreError> {
    std::str::from_utf8(name).map_err(|_| layout::damaged("a timer"))
}
