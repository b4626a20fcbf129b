//! What one call may do. Each limit is part of what a command results in, so a change of one needs a new feature level.

/// The longest key of a component. Longer ones belong into values; whoever reads a range reads all its keys.
pub const MAX_KEY_BYTES: usize = 1 << 10;

/// The largest value. It passes through the log, the instance and the network whole.
pub const MAX_VALUE_BYTES: usize = 1 << 20;

/// The most bytes of keys and values in a page, unless its first entry alone is larger. An instance has memory for many.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// The most entries in a page: each costs an instance some memory besides its bytes.
pub const MAX_PAGE_ENTRIES: usize = 10_000;

/// The most that a call may write, in bytes of keys and values, with [`WRITE_COST`] for each. It is in memory until the
/// call has ended, and then takes effect at once, for which all other calls wait.
pub const MAX_WRITTEN_BYTES: usize = 16 << 20;

/// What each write and each deletion costs besides its bytes: about the memory for it. So a call can delete up to
/// 260,000 keys.
pub const WRITE_COST: usize = 64;

/// Fuel for each entry that an operation changes or passes over besides the key that it names: the keys of a range, keys
/// that have expired, and the entries of lifetimes and timers. The bytes of a value that the host reads for its own purposes
/// cost one unit each.
pub const EXTRA_ENTRY_FUEL: u64 = 3_000;

/// Fuel for a scan to find its first key, which it looks for in each layer of the state.
pub const SCAN_FUEL: u64 = 6_000;

/// Fuel for the first scan after a deletion, which looks for the end of the deleted run and then seeks past it.
pub const SCAN_AFTER_DELETE_FUEL: u64 = 12_000;

/// How many keys that a call has deleted its scans may pass over, below feature level 6.
pub const MAX_PASSED_KEYS: usize = 4_000_000;

/// How many keys and ranges are remembered of what a query has read. With more, neighbours become ranges.
pub const MAX_READS: usize = 1_000;

/// The most keys that end with one session. They are deleted at one entry, for which all other calls wait.
pub const MAX_SESSION_KEYS: u64 = 100_000;

/// How many expired keys are deleted at one entry, unless they have [`MAX_WRITTEN_BYTES`] before. The others follow with the
/// next one.
pub const MAX_EXPIRED_KEYS: usize = 10_000;

/// The longest name of a timer.
pub const MAX_TIMER_NAME_BYTES: usize = 256;

/// The most data of a timer. What is larger belongs into the store.
pub const MAX_TIMER_DATA_BYTES: usize = 64 << 10;

/// The most timers.
pub const MAX_TIMERS: u64 = 1_000_000;

/// An entry calls no further timer once it has used this much fuel. The others follow with the next entry, and other calls
/// run in between.
pub const MAX_TIMER_ENTRY_FUEL: u64 = 50_000_000;

/// What each timer counts towards that besides its own fuel, for its instance and its entries.
pub const TIMER_FUEL: u64 = 100_000;

/// How many timers are called at one entry below feature level 6.
pub const MAX_TIMERS_PER_ENTRY: u64 = 100;

/// The pause before a failed timer is retried. It doubles with each failure.
pub const FIRST_TIMER_RETRY_MS: u64 = 1_000;

/// The longest such pause.
pub const MAX_TIMER_RETRY_MS: u64 = 300_000;

/// How much is kept of the reason for a timer's failure.
pub const MAX_TIMER_REASON_BYTES: usize = 512;

/// The most pieces of a migration. All of them run at one entry, for which all other calls wait, and one that never
/// completes would stop the cluster.
pub const MAX_MIGRATION_PIECES: usize = 10_000;
