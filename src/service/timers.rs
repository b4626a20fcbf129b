//! The timers of a component.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::service::layout::{self, LONE_TIMERS, TIMER, TIMER_TIME};
use crate::service::limits::MAX_TIMERS;
use crate::service::overlay::Overlay;
use crate::service::{Order, StoreError};

impl Overlay {
    /// Sets a timer, in place of one with the same name.
    pub(super) fn set_timer(&mut self, name: &str, at_ms: u64, data: &[u8]) -> Result<(), StoreError> {
        self.remove_timer(name)?;
        if self.counters.timers >= MAX_TIMERS {
            return Err(StoreError::Refused(format!("there are {MAX_TIMERS} timers, which is the limit")));
        }
        self.counters.timers += 1;
        self.set(layout::numbered_and_named(TIMER_TIME, at_ms, name.as_bytes()), Some(Bytes::new()))?;
        self.set(layout::named(TIMER, name.as_bytes()), Some(layout::encode_timer(at_ms, data)))
    }

    /// Removes a timer, and returns its data if there was one.
    pub(super) fn remove_timer(&mut self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let place = layout::named(TIMER, name.as_bytes());
        let Some(timer) = self.get_for_update(place.clone())? else { return Ok(None) };
        let (at_ms, data) = layout::decode_timer(&timer)?;
        self.set(layout::numbered_and_named(TIMER_TIME, at_ms, name.as_bytes()), None)?;
        self.set(place, None)?;
        self.counters.timers = self.counters.timers.saturating_sub(1);
        Ok(Some(data))
    }

    /// Removes the first timer whose time is in `due`, and returns its name and its data. There is none before `due`.
    pub(super) fn take_due_timer(&mut self, due: &RangeInclusive<u64>) -> Result<Option<(String, Bytes)>, StoreError> {
        let first = self.entries(&layout::from_time(TIMER_TIME, *due.start()), Order::Ascending).next().transpose()?;
        let Some((key, _)) = first else { return Ok(None) };
        let (at_ms, name) = layout::number_and_name(&key)?;
        if at_ms > *due.end() {
            return Ok(None);
        }
        let name = String::from_utf8(name.into()).map_err(|_| layout::damaged("a timer"))?;
        let data = self.remove_timer(&name)?.ok_or_else(|| layout::damaged("a timer"))?;
        self.set_lone_timers(self.lone_timers()?.saturating_sub(1))?;
        Ok(Some((name, data)))
    }

    /// How many of the next timers are called one at each entry.
    pub(super) fn lone_timers(&self) -> Result<u64, StoreError> {
        self.get(&[LONE_TIMERS])?.map_or(Ok(0), |count| layout::decode_count(&count))
    }

    pub(super) fn set_lone_timers(&mut self, count: u64) -> Result<(), StoreError> {
        self.set(layout::named(LONE_TIMERS, &[]), (count > 0).then(|| layout::encode_count(count)))
    }

    /// How many timers have their time in `due`, up to a limit.
    pub(super) fn due_timers(&self, due: &RangeInclusive<u64>, limit: u64) -> Result<u64, StoreError> {
        let mut count = 0;
        for timer in self.entries(&layout::from_time(TIMER_TIME, *due.start()), Order::Ascending) {
            if count == limit || layout::number_and_name(&timer?.0)?.0 > *due.end() {
                break;
            }
            count += 1;
        }
        Ok(count)
    }
}
