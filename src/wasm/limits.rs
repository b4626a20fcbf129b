//! Limits on the memory, tables and handles of an instance.

use wasmtime::ResourceLimiter;

/// Most elements of all tables of an instance together, which take 8 MiB. Compiled programs need a few thousand.
pub(super) const MAX_TABLE_ELEMENTS: u64 = 1 << 20;

/// Most linear memories of an instance. Each takes 4 GiB of address space.
pub const MAX_MEMORIES: usize = 8;

/// Most tables of an instance.
pub const MAX_TABLES: usize = 64;

/// Most core instances of a component's instance. Python's need about twenty.
const MAX_CORE_INSTANCES: usize = 256;

/// Most handles to resources that an instance may hold.
pub(super) const MAX_HANDLES: usize = 1000;

/// Who denied the growth of a memory or a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrowthDenied {
    /// The budget: the guest asked for too much.
    Budget,
    /// The component itself: the guest asked for more than its memory or table was declared with.
    Component,
    /// The operating system: this node has too little memory.
    Host,
}

/// Counts the resources of an instance and denies growth beyond its budget.
///
/// A denied growth ends the call. WebAssembly would report it to the guest instead, but then the guest could react in a
/// way that depends on its allocator's history, which differs between replicas.
#[derive(Debug)]
pub(super) struct InstanceLimits {
    memory_budget_bytes: u64,
    memory_bytes: u64,
    table_elements: u64,
    /// Takes the place of a table's declared maximum if it is lower.
    table_maximum: usize,
    denial: Option<GrowthDenied>,
}

impl InstanceLimits {
    pub(super) fn new(memory_budget_bytes: u64) -> Self {
        Self { memory_budget_bytes, memory_bytes: 0, table_elements: 0, table_maximum: usize::MAX, denial: None }
    }

    /// Treats each table as if it were declared with at most this many elements.
    pub(super) fn with_table_maximum(self, table_maximum: usize) -> Self {
        Self { table_maximum, ..self }
    }

    /// Sets the limit of linear memory, in bytes. Memory that the instance has already stays.
    pub(super) fn set_memory_budget(&mut self, bytes: u64) {
        self.memory_budget_bytes = bytes;
    }

    /// Linear memory in use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Who denied growth, if that ended the call.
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
