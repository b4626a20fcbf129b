//! Write a replicated state machine for zraft: a struct with methods.
//!
//! ```
//! # #[cfg(feature = "calls")] mod example {
//! use zraft_backend::{Backend, api};
//!
//! /// Usually in a crate of its own, which clients share.
//! #[api]
//! pub trait Counter {
//!     fn add(&mut self, by: i64) -> Result<i64, String>;
//!     fn sum(&self) -> i64;
//! }
//!
//! #[derive(Backend, Default, serde::Serialize, serde::Deserialize)]
//! #[backend(api = CounterApi, version = "counter 2")]
//! struct State {
//!     sum: i64,
//! }
//!
//! impl Counter for State {
//!     fn add(&mut self, by: i64) -> Result<i64, String> {
//!         self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
//!         Ok(self.sum)
//!     }
//!
//!     fn sum(&self) -> i64 {
//!         self.sum
//!     }
//! }
//! # }
//! ```
//!
//! Both macros need the feature `calls`. They are a layer above the trait [`Backend`](trait@Backend), which you can also implement
//! yourself, for messages in any format.
//!
//! Build the crate as a `cdylib`. Its only other dependency is serde:
//!
//! ```toml
//! [lib]
//! crate-type = ["cdylib"]
//!
//! [dependencies]
//! serde = { version = "1", features = ["derive"] }
//! zraft-backend = { version = "0.6", features = ["calls"] }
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

mod allocator;
mod backend;
#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod bindings;
mod calls;
mod codec;
mod context;
#[cfg(feature = "self-describing")]
mod described;
#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod export;
mod output;
mod session;
mod snapshot;
mod streams;
pub mod testing;
mod timers;
#[cfg(feature = "calls")]
#[doc(hidden)]
pub mod typed;

pub use allocator::Allocator;
pub use backend::{Backend, Migration, OldState, check_migrations};
#[cfg(feature = "json")]
pub use codec::Json;
pub use codec::{Bincode, Decode, Encode, Raw};
pub use context::{Apply, Caller, Origin, Query};
#[cfg(feature = "self-describing")]
pub use described::Described;
pub use output::{LogLevel, log};
pub use session::{Ephemeral, Session};
pub use snapshot::{RecordReader, RecordWriter, SerdeReader, SerdeWriter, Snapshot};
pub use streams::{Readers, check_streams};
pub use timers::Timers;
#[doc(hidden)]
pub use timers::unexported;
#[cfg(feature = "calls")]
pub use typed::call::{Call, kind};

/// Defines the calls of a backend, by a trait that the backend implements.
///
/// ```
/// use zraft_backend::{Apply, Session, api};
///
/// #[api]
/// pub trait Chat {
///     fn join(&mut self, name: String, session: Session) -> Result<(), String>;
///     fn say(&mut self, text: String, at: &mut Apply) -> u64;
///     fn members(&self) -> Vec<String>;
/// }
/// ```
///
/// - A method with `&mut self` is a command, and one with `&self` a query.
/// - Arguments, replies and errors are owned serde types. `Err` refuses the call, and must leave the state unchanged.
/// - `&mut Apply`, or `&mut Query` in a query, gives the method its context. Clients do not pass it.
/// - A [`Session`] makes a command ephemeral. With `Option<Session>`, it is ephemeral whenever it is sent in a session.
///
/// The macro recognizes those types and `Result` by their names, so use no aliases for them. Beside the trait, it defines
/// the type `ChatApi`, and a function for each method that builds its [`Call`]: `join(name)`, `say(text)`, `members()`.
///
/// # JSON
///
/// A call is `{"say": {"text": "hi"}}`, or `"members"` without arguments. Unknown arguments and fields are refused, except
/// inside a type that uses serde's `flatten`, `tag` or `untagged`. An argument can have serde's attributes for fields, such
/// as `#[serde(default)]`. A reply is its JSON, and so is an error other than a `String`.
///
/// If clients already send the variants of an enum, `#[call(…)]` on a method keeps their bytes:
///
/// | option | effect |
/// |---|---|
/// | `rename = "Say"` | The call has this name. |
/// | `unnamed` | The arguments have no names: `{"say": "hi"}`. |
/// | `untagged` | Nor has the call: `"hi"`, or `null` without arguments. Other calls then take no `u128`, and no map with numbers as keys. |
/// | `reply = "said"` | The reply is `{"said": 7}`, or `"said"` for `()`. |
#[cfg(feature = "calls")]
pub use macros::api;

/// Makes a state that implements an [`api`](macro@api) a [`Backend`](trait@Backend), and exports it as the crate's component.
///
/// The options of `#[backend(…)]`, of which the first two are required:
///
/// | option | meaning |
/// |---|---|
/// | `api = ChatApi` | The calls. |
/// | `version = "chat 1"` | See [`Backend::VERSION`]. |
/// | `init = Self::new` | See [`Backend::init`]. Without it, the state begins as its `Default`, and takes no config. |
/// | `migrations = &[…]`, `accept = Self::accept` | See [`Backend::MIGRATIONS`] and [`Backend::accept`]. |
/// | `streams = &[…]` | See [`Backend::STREAMS`]. |
/// | `timers` | The state implements [`Timers`]. |
/// | `on_end = Self::leave` | `fn(&mut self, Session, &mut Apply)` runs when any session has ended. |
/// | `strict_upgrades = false`, `strict_checks = false` | See [`Backend::STRICT_UPGRADES`] and [`Backend::STRICT_CHECKS`]. |
/// | `own_allocator` | The crate has a `#[global_allocator]`, instead of [`Allocator`]. |
///
/// When a session ends, its entries leave each field of the type [`Ephemeral`]. With `#[backend(on_end = Self::gone)]` on the
/// field, `fn(&mut self, K, V, &mut Apply)` then runs for each. A map that lies deeper in the state needs
/// [`remove_session`](Ephemeral::remove_session) in the state's `on_end`, and an alias needs `#[backend(ephemeral)]`.
#[cfg(feature = "calls")]
pub use macros::Backend;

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
        $crate::__export!($backend, export_backend in machine);
        $crate::__export!($backend, export_single_command in single_command);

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
    ($backend:ty, $export:ident in $module:ident) => {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            type Component = $crate::export::Component<$backend>;
    $crate::bindings::$module::$export!(Component with_types_in $crate::bindings::$module);
        };
    };
}
