//! Moves the deadlines of a state to an earlier time, for a restore that sets its time back.

use bytes::Bytes;

use crate::component::{Fault, Key};
use crate::service::call::changes::Changed;
use crate::service::call::overlay::Overlay;
use crate::service::outside::requests::PendingRequest;
use crate::service::state::layout::{self, EXPIRY, LIFETIME, TIMER, TIMER_FAILURE, TIMER_TIME};
use crate::service::{Lifetime, Order, Service, StoreError};

impl Service {
    /// Makes all timers, expiries and deadlines of requests earlier, without an entry. The times in the component's own
    /// data stay, since the host does not know them. So do those of past webhooks, whose IDs are merely kept longer.
    pub(crate) fn rewind(&mut self, by_ms: u64) -> Result<(), Fault> {
        let earlier = |time_ms: u64| time_ms.saturating_sub(by_ms);

        self.rewrite(layout::named(TIMER, &[]), |overlay, key, value| {
            let (at_ms, data) = layout::decode_timer(value)?;
            overlay.set(layout::numbered_and_named(TIMER_TIME, at_ms, &key[1..]), None)?;
            overlay.set(layout::numbered_and_named(TIMER_TIME, earlier(at_ms), &key[1..]), Some(Bytes::new()))?;
            overlay.set(key, Some(layout::encode_timer(earlier(at_ms), &data)))
        })?;
        self.rewrite(TIMER_FAILURE, |overlay, key, value| {
            let mut failure = layout::decode_failure(value)?;
            failure.since_ms = earlier(failure.since_ms);
            overlay.set(key, Some(layout::encode_failure(&failure)))
        })?;

        self.rewrite(layout::named(EXPIRY, &[]), |overlay, reference, _| {
            let (until_ms, key) = layout::number_and_name(&reference)?;
            let lifetime = Lifetime::Until(earlier(until_ms));
            overlay.set(reference, None)?;
            overlay.set(layout::reference(&key, lifetime), Some(Bytes::new()))?;
            overlay.set(layout::named(LIFETIME, &key), Some(layout::encode_lifetime(lifetime)))
        })?;

        self.rewrite(Key::from_static(layout::REQUEST), |overlay, key, value| {
            let mut request = PendingRequest::decode(value)?;
            request.deadline_ms = earlier(request.deadline_ms);
            overlay.set(key, Some(request.encode().into()))
        })?;

        self.rewrite(layout::CATALOG, |overlay, _, _| {
            let mut catalog = overlay.catalog();
            catalog.pending_until_ms = earlier(catalog.pending_until_ms);
            catalog.staged_until_ms = catalog.staged_until_ms.map(earlier);
            overlay.set_catalog(&catalog)
        })
    }

    /// Calls `change` once for each entry that has this prefix now.
    fn rewrite(
        &mut self,
        prefix: Key,
        change: impl Fn(&mut Overlay, Key, &Bytes) -> Result<(), StoreError>,
    ) -> Result<(), Fault> {
        let before = self.state.clone();
        for entry in before.entries(&layout::all(prefix), Order::Ascending) {
            let (key, value) = entry?;
            self.change(&mut Changed::default(), |overlay| change(overlay, key, &value))?;
        }
        Ok(())
    }
}
