//! Bounds the memory that other processes can make this one hold: requests that were received and are not answered yet,
//! and replies that the other side does not read. QUIC's flow control only bounds data that was not read from a stream
//! yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A shared bound on bytes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    left: Arc<AtomicUsize>,
}

/// A share of a budget, released on drop.
#[derive(Debug)]
pub struct Charge {
    budget: MemoryBudget,
    bytes: usize,
}

impl MemoryBudget {
    /// A budget of this many bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { left: Arc::new(AtomicUsize::new(bytes)) }
    }

    /// Takes bytes from the budget. Returns false, and takes nothing, if fewer are left.
    #[must_use]
    pub fn take(&self, bytes: usize) -> bool {
        self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    /// Returns bytes to the budget.
    pub fn put_back(&self, bytes: usize) {
        self.left.fetch_add(bytes, Ordering::Relaxed);
    }

    /// A new charge of zero bytes.
    #[must_use]
    pub fn charge(&self) -> Charge {
        Charge { budget: self.clone(), bytes: 0 }
    }
}

impl Charge {
    /// Charges more bytes. Returns false, and charges nothing, if fewer are left.
    pub fn add(&mut self, bytes: usize) -> bool {
        let fits = self.budget.take(bytes);
        self.bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Returns some of the charged bytes.
    pub fn give_back(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.bytes, "{bytes} of {}", self.bytes);
        self.bytes -= bytes;
        self.budget.put_back(bytes);
    }

    /// The budget that this is charged to.
    #[must_use]
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Returns all charged bytes.
    pub fn clear(&mut self) {
        self.budget.put_back(std::mem::take(&mut self.bytes));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_shared_and_given_back() {
        let budget = MemoryBudget::new(10);
        let (mut some, mut other) = (budget.charge(), budget.clone().charge());
        assert!(some.add(4) && other.add(6) && !some.add(1));
        drop(other);
        assert!(some.add(6) && !some.add(1));
        some.clear();
        assert!(budget.charge().add(10));
        assert!(budget.charge().add(10), "dropping a charge returns its bytes");
    }
}
