//! Limits on the size of a component, and on the memory, tables and handles of an instance.

use std::cell::RefCell;

use wasmtime::ResourceLimiter;

/// Maximum size of a component, in bytes. Python and JavaScript components include an interpreter of about 20 MB.
pub const MAX_COMPONENT_BYTES: usize = 64 << 20;

/// Maximum linear memory of a call of a service, in bytes, including its arguments and results.
pub const CALL_MEMORY_BYTES: u64 = 256 << 20;

/// Maximum number of elements in all tables of an instance, which take 8 MiB. Compiled programs need a few thousand.
pub(super) const MAX_TABLE_ELEMENTS: u64 = 1 << 20;

/// Maximum number of linear memories in an instance. Each takes 4 GiB of address space.
pub const MAX_MEMORIES: usize = 8;

/// Maximum number of tables in an instance.
pub const MAX_TABLES: usize = 64;

/// Maximum number of core instances in a component instance. Python needs about twenty.
const MAX_CORE_INSTANCES: usize = 256;

/// Maximum number of resource handles that an instance can hold.
pub(super) const MAX_HANDLES: usize = 1000;

/// Decides whether the node has room for an instance to grow from one size to another, in bytes.
type GrowthCheck = Box<dyn Fn(u64, u64) -> bool>;

thread_local! {
    static GROWTH_CHECK: RefCell<Option<GrowthCheck>> = const { RefCell::new(None) };
}

/// Runs `work`, during which the backends on this thread grow only if `check` agrees. A denial is a fault of the host,
/// so it never becomes the outcome of an entry.
///
/// The check belongs to the work and not to an instance, because a machine outlives the work that builds it.
pub(crate) fn with_growth_check<T>(check: GrowthCheck, work: impl FnOnce() -> T) -> T {
    /// Restores the previous check, also after a panic.
    struct Previous(Option<GrowthCheck>);

    impl Drop for Previous {
        fn drop(&mut self) {
            GROWTH_CHECK.set(self.0.take());
        }
    }

    let _previous = Previous(GROWTH_CHECK.replace(Some(check)));
    work()
}

/// Why a memory or a table could not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrowthDenied {
    /// The guest asked for more than its budget.
    Budget,
    /// The guest asked for more than the declared maximum of its memory or table.
    Component,
    /// The operating system is out of memory.
    Host,
}

/// Counts the resources of an instance and denies growth beyond its budget.
///
/// A denied growth ends the call. WebAssembly would normally report it to the guest, but the guest's reaction could
/// depend on its allocator's history, which differs between replicas.
#[derive(Clone, Debug)]
pub(super) struct InstanceLimits {
    memory_budget_bytes: u64,
    memory_bytes: u64,
    table_elements: u64,
    /// Caps the declared maximum of each table.
    table_maximum: usize,
    is_backend: bool,
    denial: Option<GrowthDenied>,
}

impl InstanceLimits {
    pub(super) fn new(memory_budget_bytes: u64) -> Self {
        Self {
            memory_budget_bytes,
            memory_bytes: 0,
            table_elements: 0,
            table_maximum: usize::MAX,
            is_backend: false,
            denial: None,
        }
    }

    /// Subjects the instance to [`with_growth_check`].
    pub(super) fn of_backend(self) -> Self {
        Self { is_backend: true, ..self }
    }

    /// Treats each table as if it were declared with at most this many elements.
    pub(super) fn with_table_maximum(self, table_maximum: usize) -> Self {
        Self { table_maximum, ..self }
    }

    /// Sets the limit on linear memory, in bytes. The instance keeps the memory that it already has.
    pub(super) fn set_memory_budget(&mut self, bytes: u64) {
        self.memory_budget_bytes = bytes;
    }

    /// Linear memory in use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Why growth was denied, if that ended the call.
    pub(super) fn denial(&self) -> Option<GrowthDenied> {
        self.denial
    }

    fn deny(&mut self, denial: GrowthDenied, message: String) -> wasmtime::Result<bool> {
        self.denial = Some(denial);
        Err(wasmtime::Error::msg(message))
    }
}

impl ResourceLimiter for InstanceLimits {
    fn memory_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        let total = self.memory_bytes.saturating_add(desired.saturating_sub(current) as u64);
        let budget = self.memory_budget_bytes;
        if let Some(maximum) = maximum.filter(|maximum| desired > *maximum && *maximum as u64 <= budget) {
            let message =
                format!("it asked for a memory of {desired} bytes, and was built with a maximum of {maximum}");
            return self.deny(GrowthDenied::Component, message);
        }
        if total > budget {
            return self
                .deny(GrowthDenied::Budget, format!("it asked for {total} bytes of memory and may have {budget}"));
        }
        let has_room = |check: &Option<GrowthCheck>| check.as_ref().is_none_or(|check| check(self.memory_bytes, total));
        if self.is_backend && !GROWTH_CHECK.with_borrow(has_room) {
            return self.deny(GrowthDenied::Host, format!("this node has no room for {total} bytes of memory"));
        }
        self.memory_bytes = total;
        Ok(true)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.deny(GrowthDenied::Host, format!("this node has no memory within the budget: {error:#}")).map(drop)
    }

    fn table_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        let total = self.table_elements.saturating_add(desired.saturating_sub(current) as u64);
        let maximum = maximum.unwrap_or(usize::MAX).min(self.table_maximum);
        if desired > maximum && maximum as u64 <= MAX_TABLE_ELEMENTS {
            let message =
                format!("it asked for a table of {desired} elements, and was built with a maximum of {maximum}");
            return self.deny(GrowthDenied::Component, message);
        }
        if total > MAX_TABLE_ELEMENTS {
            let message = format!("it asked for {total} table elements and may have {MAX_TABLE_ELEMENTS}");
            return self.deny(GrowthDenied::Budget, message);
        }
        self.table_elements = total;
        Ok(true)
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.deny(GrowthDenied::Host, format!("this node cannot grow a table within the budget: {error:#}")).map(drop)
    }

    fn instances(&self) -> usize {
        MAX_CORE_INSTANCES
    }

    fn tables(&self) -> usize {
        MAX_TABLES
    }

    fn memories(&self) -> usize {
        MAX_MEMORIES
    }
}
