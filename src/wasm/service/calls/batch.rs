//! The commands of a batch share one slot and one instance, which saves each of them four locks that all clusters of the
//! node contend for. The instance is still rolled back after each call.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::wasm::service::WasmService;
use crate::wasm::service::pool::Slot;
use crate::wasm::service::rollback::{Reusable, Reuse};

/// What the current batch holds, if there is one.
#[derive(Clone, Default)]
pub(super) struct BatchCell(Arc<Mutex<Option<Batch>>>);

pub(super) struct Batch {
    reuse: Arc<Reuse>,
    /// Between two calls, unless the last one has spoiled it.
    pub(super) instance: Option<Reusable>,
    _slot: Option<Slot>,
}

/// Ends the batch when it is dropped.
pub(super) struct BatchGuard(BatchCell);

impl BatchCell {
    /// Returns `None` if each call must find its own instance.
    pub(super) fn begin(&self, WasmService(service): &WasmService) -> Option<BatchGuard> {
        let reuse = Arc::clone(service.reuse.as_ref()?);
        let slot = match &service.slots {
            Some(slots) => Some(slots.take_spare()?),
            None => None,
        };
        *self.lock() = Some(Batch { reuse, instance: None, _slot: slot });
        Some(BatchGuard(self.clone()))
    }

    /// Returns the batch, unless another call is using it.
    pub(super) fn current(&self) -> Option<MutexGuard<'_, Option<Batch>>> {
        self.0.try_lock().ok().filter(|batch| batch.is_some())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Batch>> {
        // A call that panics has taken the instance out.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Batch {
    /// Takes the instance for a call with this much fuel.
    pub(super) fn take(&mut self, fuel: u64) -> Option<Reusable> {
        // One that does not suit is dropped, since the slot covers only one.
        self.instance.take().filter(|instance| instance.suits(fuel)).or_else(|| self.reuse.take(fuel))
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(instance) = self.instance.take() {
            self.reuse.put_back(instance);
        }
    }
}

impl Drop for BatchGuard {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
