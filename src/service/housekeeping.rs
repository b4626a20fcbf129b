//! The due work that calls no component, and therefore continues while a cluster's timers are off.

use crate::component::{Fault, Key, Moment};
use crate::feature_level::FeatureLevel;
use crate::service::call::changes::Changed;
use crate::service::state::layout;
use crate::service::{KeyRange, Order, Service};

impl Service {
    /// Like [`next_deadline_ms`](Self::next_deadline_ms), without the timers. `now_ms` is the time of the last entry.
    #[must_use]
    pub fn housekeeping_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        let expiry_ms = self.state.summary().expiry_ms;
        if self.component.level >= FeatureLevel::HOUSEKEEPING {
            return expiry_ms.into_iter().chain(self.catalog_deadline_ms()).min();
        }

        // Expired keys stay at this level, but the time must still pass each expiry, so that reads hide them.
        if expiry_ms? > now_ms {
            return expiry_ms;
        }
        let start = layout::numbered(layout::EXPIRY, now_ms.saturating_add(1));
        let later = KeyRange { start, ..layout::all(layout::named(layout::EXPIRY, &[])) };
        // A state that cannot be read answers no query either.
        let (reference, _) = self.state.entries(&later, Order::Ascending).next()?.ok()?;
        layout::number_and_name(&reference).ok().map(|(expiry_ms, _)| expiry_ms)
    }

    /// Like [`advance_time`](Self::advance_time), without the timers.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn run_housekeeping(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        if self.component.level < FeatureLevel::HOUSEKEEPING {
            return Ok(Vec::new());
        }
        self.clean_up(at).map(Changed::into_keys)
    }

    /// Deletes the next batch of expired keys, and of the entries of unneeded indexes.
    pub(super) fn clean_up(&mut self, at: Moment) -> Result<Changed, Fault> {
        let mut changed = Changed::default();
        self.delete_expired(at, &mut changed)?;
        if self.catalog_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= at.time_ms) {
            self.change(&mut changed, |overlay| overlay.collect_garbage(at.time_ms))?;
        }
        Ok(changed)
    }
}
