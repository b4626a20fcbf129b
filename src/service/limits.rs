//! The limits of a call. They affect the outcomes of commands, so changing one requires a new feature level.

/// Maximum size of a component's key, in bytes. Longer data belongs in values, because a scan reads every key in its
/// range.
pub const MAX_KEY_BYTES: usize = 1 << 10;

/// Maximum size of a value, in bytes. A value passes through the log, the instance and the network in one piece.
pub const MAX_VALUE_BYTES: usize = 1 << 20;

/// Maximum size of the keys and values in a page, in bytes, unless its first entry alone is larger. An instance has
/// memory for many pages.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// Maximum number of entries in a page. Each entry has a memory overhead in the instance.
pub const MAX_PAGE_ENTRIES: usize = 10_000;

/// Maximum size of a call's writes, in bytes of keys and values plus [`WRITE_COST`] per write. Writes stay in memory
/// until the call ends, and all other calls wait while they are applied.
pub const MAX_WRITTEN_BYTES: usize = 16 << 20;

/// The bytes charged for each write or deletion in addition to its data: roughly its memory overhead. This lets a call
/// delete up to 260,000 keys.
pub const WRITE_COST: usize = 64;

/// Fuel for each entry that an operation changes or passes over besides the key that it names: the keys of a range,
/// keys that have expired, and the entries of lifetimes and timers. The bytes of a value that the host reads for its
/// own purposes cost one unit each.
pub const EXTRA_ENTRY_FUEL: u64 = 3_000;

/// Fuel for a scan to seek to its first key in each layer of the state.
pub const SCAN_FUEL: u64 = 6_000;

/// Fuel for the first scan after a deletion, which looks for the end of the deleted run and then seeks past it.
pub const SCAN_AFTER_DELETE_FUEL: u64 = 12_000;

/// Maximum number of its own deleted keys that a call's scans may step over, below feature level 6.
pub const MAX_PASSED_KEYS: usize = 4_000_000;

/// Maximum number of keys and ranges in a query's read set. Beyond it, neighbours are merged into ranges.
pub const MAX_READS: usize = 1_000;

/// Maximum number of keys bound to one session. One entry deletes them all, while other calls wait.
pub const MAX_SESSION_KEYS: u64 = 100_000;

/// Maximum number of expired keys that one entry deletes. It stops earlier if their size reaches [`MAX_WRITTEN_BYTES`].
/// The next entry continues.
pub const MAX_EXPIRED_KEYS: usize = 10_000;

/// Maximum size of a timer's name, in bytes.
pub const MAX_TIMER_NAME_BYTES: usize = 256;

/// Maximum size of a timer's data, in bytes. Larger data belongs in the store.
pub const MAX_TIMER_DATA_BYTES: usize = 64 << 10;

/// Maximum number of timers.
pub const MAX_TIMERS: u64 = 1_000_000;

/// The timers of an entry should use about this much fuel. The next entry continues, and other calls run in between.
/// Below feature level 9, an entry starts no further timer once it has used it.
pub const MAX_TIMER_ENTRY_FUEL: u64 = 50_000_000;

/// From level 9, the leader skips an entry that has timers left after this much fuel, and proposes a shorter one.
pub const TIMER_ENTRY_BUDGET: u64 = 4 * MAX_TIMER_ENTRY_FUEL;

/// The fixed cost of a timer's instance and entries, which counts towards both in addition to the fuel that it uses.
pub const TIMER_FUEL: u64 = 100_000;

/// Maximum number of timers that one entry runs.
pub const MAX_TIMERS_PER_ENTRY: u32 = (MAX_TIMER_ENTRY_FUEL / TIMER_FUEL) as u32;

/// The same below feature level 6.
pub const EARLY_TIMERS_PER_ENTRY: u32 = 100;

/// The delay before a failed timer is retried. It doubles with each failure.
pub const FIRST_TIMER_RETRY_MS: u64 = 1_000;

/// Maximum delay before a failed timer is retried.
pub const MAX_TIMER_RETRY_MS: u64 = 300_000;

/// The reason for a timer's failure is truncated to this many bytes.
pub const MAX_TIMER_REASON_BYTES: usize = 512;

/// Maximum number of steps in a migration. All steps run in one entry while other calls wait, so a migration that never
/// completes would stop the cluster.
pub const MAX_MIGRATION_PIECES: usize = 10_000;

/// A migration is stopped once this many steps in a row have repeated the previous one.
pub const MAX_REPEATED_PIECES: usize = 10;

/// Fuel for each byte of a row that the host decodes for its indexes.
pub const INDEXED_BYTE_FUEL: u64 = 10;

/// Maximum number of rows and index entries that one entry prepares for an upgrade, or deletes afterwards. It takes a
/// few milliseconds, and other calls run in between.
pub const MAX_PIECE_ENTRIES: usize = if cfg!(test) { 6 } else { 4_000 };

/// Such an entry takes no further row once it has read this many bytes.
pub const MAX_PIECE_BYTES: usize = 1 << 20;

/// Maximum number of rows that an upgrade passes to one call of the component.
pub const MAX_CONVERTED_ROWS: usize = 1_000;

/// The preparation of an upgrade is abandoned if nobody continues it for this long.
pub const PREPARATION_TTL_MS: u64 = 1_800_000;

/// For this long after a piece, the preparation of another upgrade is refused. Otherwise two could restart each other
/// forever.
pub const PREPARATION_LEASE_MS: u64 = 5_000;

/// Maximum size of an event, in bytes.
pub const MAX_EVENT_BYTES: usize = 1 << 20;

/// Maximum size of the events of a call, in bytes. An entry starts no further timer once it has half as much.
pub const MAX_EMITTED_BYTES: usize = 4 << 20;

/// Maximum number of pending requests to one endpoint, below feature level 8.
pub const MAX_PENDING_REQUESTS: u64 = 10_000;

/// This much is kept of the body of a response after which its request is retried.
pub const MAX_RETRIED_BODY_BYTES: usize = 4 << 10;

/// The shortest time for which a request is retried.
pub const MIN_REQUEST_TIMEOUT_MS: u64 = 1_000;

/// The longest time for which a request is retried.
pub const MAX_REQUEST_TIMEOUT_MS: u64 = 7 * 86_400_000;

/// How long the ID of a webhook is remembered. Providers retry for up to three days.
pub const DELIVERY_TTL_MS: u64 = 7 * 86_400_000;

/// A response is stored even if that exceeds the quota. No request is sent while the state exceeds it by more than this.
pub const RESPONSE_HEADROOM_BYTES: u64 = 16 << 20;
