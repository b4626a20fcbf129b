//! Adds up the linear memory of a backend's instances.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Meter;

/// The share of one instance in [`Meter::linear_memory_bytes`], which ends when it is dropped.
pub(in crate::wasm) struct Footprint {
    meter: Arc<Meter>,
    size_bytes: u64,
}

impl Footprint {
    pub(in crate::wasm) fn new(meter: Arc<Meter>) -> Self {
        Self { meter, size_bytes: 0 }
    }

    pub(in crate::wasm) fn grow_to(&mut self, size_bytes: u64) {
        if size_bytes > self.size_bytes {
            self.meter.linear_memory_bytes.fetch_add(size_bytes - self.size_bytes, Ordering::Relaxed);
            self.size_bytes = size_bytes;
        }
    }
}

impl Drop for Footprint {
    fn drop(&mut self) {
        self.meter.linear_memory_bytes.fetch_sub(self.size_bytes, Ordering::Relaxed);
    }
}
