//! zraft replicates any WebAssembly component.
//!
//! Programs talk to a cluster through [`client`]. Its interface uses types of [`transport`] (certificates),
//! [`protocol`], [`access`], [`settings`] and [`types`]. [`interface`] has the functions and values of a service, and
//! [`description`] its tables. [`node`] runs a node inside another program.
//!
//! Modules that are hidden from this documentation are public only for the tests and benchmarks of this package.

pub mod access;
#[doc(hidden)]
pub mod codec;
#[cfg(feature = "client")]
mod codegen;
mod component;
pub mod description;
#[doc(hidden)]
pub mod feature_level;
pub mod interface;
#[doc(hidden)]
pub mod machine;
#[cfg(feature = "client")]
mod placement;
pub mod protocol;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod replica;
#[doc(hidden)]
pub mod service;
pub mod settings;
pub mod types;
mod util;

#[cfg(feature = "store")]
#[doc(hidden)]
pub use util::histogram;
#[doc(hidden)]
pub use util::{fault_injection, fault_injection as planted};

#[cfg(any(feature = "client", feature = "store"))]
mod sys;

#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "load")]
mod tools;
#[cfg(feature = "client")]
pub mod transport;

#[cfg(feature = "store")]
#[doc(hidden)]
pub mod store;

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod archive;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "server")]
mod comparison;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod wasm;

#[cfg(feature = "server")]
pub use server::node;
#[cfg(feature = "load")]
#[doc(hidden)]
pub use tools::load;
