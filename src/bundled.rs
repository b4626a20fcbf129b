//! The components that come with zraft, for [`Zraft::create`](crate::Zraft::create).
//!
//! They are the ones that the command line knows by name, as in `zraft create app --backend kv`. Their sources are in
//! `guests/bundled` of the repository.

// These are statics, because each use of a constant could add a copy to the program.

/// A key-value store with ephemeral keys, for [`KvApi`](crate::KvApi) and for elections.
pub static KV: &[u8] = include_bytes!("../bundled/components/kv.wasm");

/// Locks with fencing tokens, for [`LockApi`](crate::LockApi).
pub static LOCK: &[u8] = include_bytes!("../bundled/components/lock.wasm");

/// A counter, the smallest backend.
pub static COUNTER: &[u8] = include_bytes!("../bundled/components/counter.wasm");

/// A work queue.
pub static QUEUE: &[u8] = include_bytes!("../bundled/components/queue.wasm");

/// An example service that reserves seats, for [`ServiceApi`](crate::ServiceApi).
pub static SEATS: &[u8] = include_bytes!("../bundled/components/seats.wasm");
