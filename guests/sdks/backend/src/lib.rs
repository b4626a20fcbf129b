//! Write a replicated state machine for zraft: a struct, a trait, one macro.
//!
//! ```
//! use zraft_backend::{Apply, Backend, Bincode, Query};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Counter {
//!     sum: i64,
//! }
//!
//! impl Backend for Counter {
//!     const VERSION: &str = "counter 2";
//!     type Codec = Bincode;
//!     type Command = i64;
//!     type Query = ();
//!     type Reply = i64;
//!
//!     fn init(_config: &[u8]) -> Result<Self, String> {
//!         Ok(Counter { sum: 0 })
//!     }
//!     fn apply(&mut self, by: i64, _at: &mut Apply) -> Result<i64, String> {
//!         self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
//!         Ok(self.sum)
//!     }
//!     fn query(&self, _: (), _at: &mut Query) -> Result<i64, String> {
//!         Ok(self.sum)
//!     }
//! }
//!
//! zraft_backend::export!(Counter);
//!
//! let mut counter = Counter::init(b"").unwrap();
//! assert_eq!(counter.apply(3, &mut Apply::at(1, 0)), Ok(3));
//! assert_eq!(counter.query((), &mut Query::default()), Ok(3));
//! ```
//!
//! Build the crate as a `cdylib`. Its only other dependency is serde:
//!
//! ```toml
//! [lib]
//! crate-type = ["cdylib"]
//!
//! [dependencies]
//! serde = { version = "1", features = ["derive"] }
//! zraft-backend = "0.5"
//!
//! [profile.release]
//! lto = true
//! overflow-checks = true
//! strip = true
//! ```
//!
//! `cargo build --release --target wasm32-wasip2` builds the component for zraft. On other targets the same code is an
//! ordinary library, which you can test with `cargo test`.
//!
//! # Testing
//!
//! [`testing::Cluster`] runs a backend in `cargo test`, with callers, sessions, time, triggers, events and restarts, and
//! checks that it is deterministic. `zraft component check` does the same for the built component, and can use the
//! commands of a test as its samples: see [`testing::Cluster::samples`].
//!
//! # Evolving the state
//!
//! The state can be any type that serde can serialize and deserialize. Snapshots contain field names, so a later
//! version of the component can add a field with one attribute:
//!
//! ```
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Stock {
//!     pieces: u32,
//!     #[serde(default)]
//!     reserved: u32, // new in version 2
//! }
//! ```
//!
//! You can also make a field optional, or widen its integer type. None of these changes needs a new
//! [`VERSION`](Backend::VERSION). A field that you remove or rename loses its stored values, which
//! [`STRICT_UPGRADES`](Backend::STRICT_UPGRADES) guards against. For larger changes, change `VERSION` and add a
//! [`Migration`]. Test it with [`testing::Cluster::upgrade_from`].
//!
//! The records of a [`RecordWriter`] and messages in [`Bincode`] do not contain names: wrap them in [`Described`], or
//! use only plain structs and enums, whose fields never change and are never skipped.
//!
//! # Determinism
//!
//! Every replica runs the same commands in the same order and must reach the same state, so a backend may depend only
//! on its state and on the arguments of the call. Restarts and new replicas continue the very instance. An upgrade
//! or another hand-over keeps only what serde writes, so it resets skipped fields and global variables, and can change
//! the order of a `HashMap`.
//!
//! To refuse a command, return `Err` and leave the state unchanged. A refusal is a normal reply, identical on all
//! replicas. A panic terminates the instance, so the cluster skips the command, and other writes wait while
//! the leader returns to an earlier copy of the state.
//!
//! On a zraft node, `SystemTime::now` returns the time of the entry that is being applied, and random numbers are
//! derived from the entry and the cluster's secret seed. [`log!`] and panics go to the node's log. There are no files or
//! sockets.
//!
//! # Memory
//!
//! Each cluster has a memory budget, and an instance that exceeds it is terminated. A backend whose state can grow
//! without bound should refuse commands before that happens. Track the size of the state, and compare it with
//! [`Apply::max_state_bytes`]:
//!
//! ```
//! # use zraft_backend::Apply;
//! # struct Notes { texts: Vec<String>, bytes: u64 }
//! # impl Notes {
//! fn add(&mut self, text: String, at: &mut Apply) -> Result<(), String> {
//!     let bytes = self.bytes + text.len() as u64 + 64; // what the vector and the allocator need for a text
//!     if bytes > at.max_state_bytes() {
//!         return Err("there is no room for more notes".to_owned());
//!     }
//!     self.bytes = bytes;
//!     self.texts.push(text);
//!     Ok(())
//! }
//! # }
//! # let mut notes = Notes { texts: Vec::new(), bytes: 0 };
//! # assert!(notes.add("x".repeat(1000), &mut Apply::at(1, 0).with_memory_budget(1000)).is_err());
//! # assert!(notes.add("x".repeat(1000), &mut Apply::at(1, 0)).is_ok());
//! ```

mod backend;
mod caller;
mod calls;
mod codec;
mod context;
#[cfg(feature = "self-describing")]
mod described;
#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod export;
#[cfg(target_arch = "wasm32")]
mod imports;
mod memory;
mod output;
mod snapshot;
mod streams;
pub mod testing;
mod timers;
#[doc(hidden)]
pub mod unexported;

pub use backend::{Backend, Migration, OldState, check_migrations};
pub use caller::Caller;
#[cfg(feature = "json")]
pub use codec::Json;
pub use codec::{Bincode, Decode, Encode, Raw};
pub use context::{Apply, Origin, Query};
#[cfg(feature = "self-describing")]
pub use described::Described;
pub use output::{LogLevel, log};
pub use snapshot::{RecordReader, RecordWriter, SerdeReader, SerdeWriter, Snapshot};
pub use streams::{Readers, check_streams};
pub use timers::Timers;

/// Writes a formatted message to the log of each node that runs the call, at the level `Debug`, `Info`, `Warn` or
/// `Error`. Unlike `println!`, it works on every target. In tests the message goes to standard error.
///
/// ```
/// let (trader, orders) = ("ann", 3);
/// zraft_backend::log!(Info, "{trader} has left, and {orders} orders are cancelled");
/// ```
#[macro_export]
macro_rules! log {
    ($level:ident, $($format:tt)+) => {
        $crate::log($crate::LogLevel::$level, &::std::format!($($format)+))
    };
}

/// Exports a [`Backend`] as the crate's component: `zraft_backend::export!(MyType);`. Use it once per crate. Add
/// `timers` if the backend implements [`Timers`], and then `streams` if it has [`STREAMS`](Backend::STREAMS):
/// `zraft_backend::export!(MyType, timers, streams);`.
///
/// The build fails if the backend has streams that are invalid or not exported, or a migration from its own version. It
/// warns about timers that are not exported. On targets other than wasm32, the macro only makes these checks.
#[macro_export]
macro_rules! export {
    ($backend:ty) => {
        $crate::__export_backend!($backend);
        $crate::__without_timers!($backend);
    };
    ($backend:ty, timers) => {
        $crate::__export_backend!($backend);
        $crate::__export!($backend, export_timers in timers);
    };
    ($backend:ty, streams) => {
        $crate::__export_backend!($backend, streams);
        $crate::__without_timers!($backend);
    };
    ($backend:ty, timers, streams) => {
        $crate::__export_backend!($backend, streams);
        $crate::__export!($backend, export_timers in timers);
    };
}

/// Exports everything but the timers.
#[doc(hidden)]
#[macro_export]
macro_rules! __export_backend {
    ($backend:ty) => {
        const _: () = ::std::assert!(
            <$backend as $crate::Backend>::STREAMS.is_empty(),
            "the backend has streams: add `streams` to `export!`"
        );
        $crate::__export_machine!($backend);
    };
    ($backend:ty, streams) => {
        const _: () = $crate::check_streams(<$backend as $crate::Backend>::STREAMS);
        $crate::__export_machine!($backend);
        $crate::__export!($backend, export_streams in streams);
    };
}

/// Exports what every backend has.
#[doc(hidden)]
#[macro_export]
macro_rules! __export_machine {
    ($backend:ty) => {
        const _: () = $crate::check_migrations::<$backend>(
            <$backend as $crate::Backend>::VERSION,
            <$backend as $crate::Backend>::MIGRATIONS,
        );
        $crate::__export!($backend, export_backend);

        // A custom section, unlike a new export, leaves the contract as it is, and older nodes ignore it.
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            #[used]
            #[unsafe(link_section = "zraft-strict-upgrades")]
            static ZRAFT_STRICT_UPGRADES: [bool; 1] = [<$backend as $crate::Backend>::STRICT_UPGRADES];
            #[used]
            #[unsafe(link_section = "zraft-strict-checks")]
            static ZRAFT_STRICT_CHECKS: [bool; 1] = [<$backend as $crate::Backend>::STRICT_CHECKS];
        };
    };
}

/// Exports one interface, with the macro that its bindings define.
#[doc(hidden)]
#[macro_export]
macro_rules! __export {
    ($backend:ty, $export:ident $(in $module:ident)?) => {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            type Component = $crate::export::Component<$backend>;
            $crate::export::$($module::)?bindings::$export!(
                Component with_types_in $crate::export::$($module::)?bindings
            );
        };
    };
}
