//! Write a replicated service for zraft: an interface in WIT, its functions in Rust, and typed tables for the data.
//!
//! Define the interface in the crate's `wit` directory, with a copy of zraft's contract in `wit/deps`:
//!
//! ```wit
//! package demo:counter;
//!
//! interface api {
//!     /// Adds to a counter, and returns the new sum.
//!     add: func(name: string, number: s64) -> result<s64, string>;
//!     /// Returns the sum.
//!     get: func(name: string) -> s64;
//! }
//!
//! world counter {
//!     include zraft:service/service@0.1.0;
//!     export api;
//! }
//! ```
//!
//! [`service!`] generates a trait from the interface, which you implement:
//!
//! ```ignore
//! use zraft_service::Table;
//!
//! zraft_service::service!(Counter);
//! use exports::demo::counter::api::Guest;
//!
//! zraft_service::describe! {
//!     const SUMS: Table<String, i64> = Table::new("sums");
//!
//!     command add: users;
//!     query get: anybody;
//! }
//!
//! struct Counter;
//!
//! impl Guest for Counter {
//!     fn add(name: String, number: i64) -> Result<i64, String> {
//!         let sum = Self::get(name.clone()).checked_add(number).ok_or("the counter is full")?;
//!         SUMS.put(&name, &sum);
//!         Ok(sum)
//!     }
//!     fn get(name: String) -> i64 {
//!         SUMS.get(&name).unwrap_or(0)
//!     }
//! }
//! ```
//!
//! Each call starts from a fresh instance, so variables do not outlive it and all state belongs in the store. It is
//! also a transaction: if the function returns an error or panics, its writes are rolled back.
//!
//! - [`describe!`] declares the tables to the host, and says who may call each function.
//! - [`Table`] stores rows ordered by a [`Key`]. An [`Index`] finds rows by other values. Both return a [`Page`] at a time.
//! - [`Timer`] schedules a call for a given time.
//! - [`outside`] has streams of events, requests to HTTP endpoints, and webhooks.
//! - [`log!`] writes to the log of the nodes.
//! - [`store`] and [`context`] expose the low-level host API.
//! - `testing` runs your functions in `cargo test`, with an in-memory store and a clock that the test controls.
//!
//! # Determinism
//!
//! Every replica runs the same commands and must make the same writes, so a function may depend only on its arguments,
//! the store and the context. `SystemTime::now` returns the time of the log entry, and random numbers are derived from
//! the entry and the cluster's secret seed. The iteration order of a `HashMap` is the same on all replicas but
//! arbitrary: use a `BTreeMap` wherever the order is observable.

mod bindings;
pub mod context;
mod describe;
mod described;
mod description;
mod index;
mod key;
mod keyspace;
pub mod outside;
mod page;
pub mod store;
mod table;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;
mod timer;
mod types;

pub use description::Description;
pub use index::{Entries, Index, RowKeys};
pub use key::{Key, ToKey, ToPrefix};
pub use page::{InvalidCursor, MAX_PAGE_ITEMS, Page};
pub use store::Lifetime;
pub use table::{Duplicate, IndexedRows, OldRow, Rows, Table};
pub use timer::Timer;
pub use types::{Field, Type};
#[doc(hidden)]
pub use wit_bindgen;

/// What the macros use.
#[doc(hidden)]
pub mod __private {
    pub use crate::description::{Callers, Declaration, FunctionKind};

    /// The bindings of `zraft:service/description`. Only a crate that invokes their macro exports it.
    #[cfg(target_arch = "wasm32")]
    #[allow(missing_docs, clippy::all)]
    pub mod export {
        wit_bindgen::generate!({
            path: "wit",
            inline: "package zraft:sdk; world described { export zraft:service/description@0.1.1; }",
            world: "zraft:sdk/described",
            runtime_path: "wit_bindgen::rt",
            pub_export_macro: true,
            export_macro_name: "export_description",
            with: {
                "zraft:service/context@0.1.1": crate::bindings::zraft::service::context,
                "zraft:service/store@0.1.1": crate::bindings::zraft::service::store,
                "zraft:service/indexes@0.1.1": crate::bindings::zraft::service::indexes,
            },
        });
    }

    /// The bindings of `zraft:service/migration`, in the version that projects have. So the build fails if a crate has
    /// both named migrations and an unnamed one, which no node would run.
    #[cfg(target_arch = "wasm32")]
    #[allow(missing_docs, clippy::all)]
    pub mod migration_export {
        wit_bindgen::generate!({
            path: [],
            inline: "
                package zraft:migrations;
                world migrating { export zraft:service/migration@0.1.0; }
                package zraft:service@0.1.0 {
                    interface migration {
                        migrate: func(argument: list<u8>, progress: option<list<u8>>) -> result<option<list<u8>>, string>;
                    }
                }
            ",
            runtime_path: "wit_bindgen::rt",
            pub_export_macro: true,
            export_macro_name: "export_migration",
        });
    }
}

/// Writes a formatted message to the log of each node that runs the call, at the level `Debug`, `Info`, `Warn` or
/// `Error`. This is faster than `println!`. In tests the message goes to standard error.
///
/// ```
/// let (event, free) = ("concert", 2);
/// zraft_service::log!(Warn, "{event} has only {free} seats left");
/// ```
#[macro_export]
macro_rules! log {
    ($level:ident, $($format:tt)+) => {
        $crate::context::log($crate::context::LogLevel::$level, &::std::format!($($format)+))
    };
}

/// Generates Rust traits and types from the interface in the crate's `wit` directory, and exports the given type as the
/// service: `zraft_service::service!(Seats);`. Use it once per crate.
///
/// For an interface `api` in a package `demo:seats`, the trait is `exports::demo::seats::api::Guest`, and the
/// interface's types are in the same module. They implement serde's traits, so they can be the rows of a [`Table`].
/// Options for `wit_bindgen::generate!` can follow the type, such as `world: "seats"` if the package has several
/// worlds.
///
/// On targets other than wasm32 nothing is exported, and the functions can be tested with `testing`.
#[macro_export]
macro_rules! service {
    ($service:ident $(, $option:ident: $value:tt)* $(,)?) => {
        #[allow(missing_docs, dead_code, unused_imports, unused_macros, clippy::all)]
        mod bindings {
            $crate::wit_bindgen::generate!({
                runtime_path: "zraft_service::wit_bindgen::rt",
                bitflags_path: "zraft_service::wit_bindgen::bitflags",
                additional_derives: [PartialEq, serde::Serialize, serde::Deserialize],
                with: {
                    "zraft:service/store@0.1.0": zraft_service::store,
                    "zraft:service/context@0.1.0": zraft_service::context,
                },
                // `with` cannot name `indexes`, because older copies of the contract lack it.
                generate_all,
                $($option: $value,)*
            });
            #[cfg(target_arch = "wasm32")]
            export!(Service with_types_in self);
            #[cfg(target_arch = "wasm32")]
            use super::$service as Service;
        }
        #[allow(unused_imports)]
        use bindings::exports;
    };
}
