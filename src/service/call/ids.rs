//! IDs: a counter in the state that never falls behind the log's index, nor behind its time at a fixed rate.
//!
//! Staying above the index lets a service switch from indexes to IDs. Following the time bounds the IDs that a cluster
//! has issued, even if its last entries are lost. It also realigns two builds that take different numbers of IDs.

use crate::component::{Fault, Moment};
use crate::service::call::changes::Changed;
use crate::service::call::overlay::Overlay;
use crate::service::state::layout;
use crate::service::{Service, StoreError};

/// The largest ID, which is the largest safe integer of JavaScript.
pub const MAX_ID: u64 = (1 << 53) - 1;

/// No cluster issues more IDs or indexes than this in a millisecond. At this rate, IDs last until 2097.
pub const IDS_PER_MS: u64 = 4_000;

/// The start of 2026.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// The lowest ID at a time, in milliseconds since the Unix epoch.
#[must_use]
pub fn first_id_at(time_ms: u64) -> u64 {
    time_ms.saturating_sub(EPOCH_MS).saturating_mul(IDS_PER_MS)
}

impl Service {
    /// Sets the counter without an entry, for a state that has left its cluster.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state, or `id` exceeds [`MAX_ID`].
    pub fn set_last_id(&mut self, id: u64) -> Result<(), Fault> {
        self.change(&mut Changed::default(), |overlay| overlay.set_last_id(id))
    }
}

impl Overlay {
    /// The highest ID that was issued or imported, or zero.
    pub(in crate::service) fn last_id(&self) -> Result<u64, StoreError> {
        layout::count_or_zero(self.get(&layout::LAST_ID)?.as_ref())
    }

    /// Issues an ID.
    pub(in crate::service) fn next_id(&mut self, at: Moment) -> Result<u64, StoreError> {
        let id = self.last_id()?.max(at.index).saturating_add(1).max(first_id_at(at.time_ms));
        self.set_last_id(id).map(|()| id)
    }

    /// Makes all later IDs greater than `mark`.
    pub(in crate::service) fn raise_ids(&mut self, mark: u64) -> Result<(), StoreError> {
        if mark > self.last_id()? { self.set_last_id(mark) } else { Ok(()) }
    }

    fn set_last_id(&mut self, id: u64) -> Result<(), StoreError> {
        if id > MAX_ID {
            return Err(StoreError::Refused(format!("the ID {id} exceeds the largest one, {MAX_ID}")));
        }
        self.set(layout::LAST_ID, Some(layout::encode_count(id)))
    }
}
