//! zraft replicates a state machine that you write, with Raft. The state machine is a WebAssembly component that
//! implements one of two contracts: a *backend* keeps its state in memory, and a *service* keeps it in tables.
//!
//! This program uploads the backend that `zraft component new` creates, and uses it:
//!
//! ```no_run
//! # mod tally_api {
//! #     pub type CounterApi = zraft::CallsApi<()>;
//! #     pub fn add(_: i64) -> zraft::Call<CounterApi, [(); 0], Result<i64, String>> { unreachable!() }
//! #     pub fn sum() -> zraft::Call<CounterApi, [(); 3], (i64,)> { unreachable!() }
//! # }
//! use tally_api::{CounterApi, add, sum};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> zraft::Result<()> {
//!     let zraft = zraft::connect_from_env().await?;
//!     let tally = zraft.create::<CounterApi>("tally", std::fs::read("backend.wasm")?).await?;
//!     tally.call(add(5)).await?; // exactly once, even through a failover
//!
//!     let mut sums = tally.follow(sum());
//!     while let Some(sum) = sums.next().await {
//!         println!("the sum is {}", sum?);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Where to begin
//!
//! - [`connect_from_env`] and [`connect`] return a [`Zraft`], which creates clusters and opens them by name.
//!   [`Credentials`] identify your program, which can also call [as a user](Zraft::as_user).
//! - A [`Cluster`] writes exactly once, and reads linearizably. Its type says what it runs: your own backend
//!   ([`CallsApi`], or any [`Api`]), a service ([`ServiceApi`]), or a [`bundled`] backend ([`KvApi`], [`LockApi`]).
//!   [`Cluster::upgrade`] ships a new build.
//! - A [`ClusterSession`] owns ephemeral data, which the cluster removes if your program dies.
//! - [`Updates`] is the stream of a query's answers, or of events.
//! - An [`Error`] has a [kind](ErrorKind), and says whether a write [may have been applied](Error::may_be_applied).
//! - [`testing`] starts real nodes for your tests, and [`node`] runs one inside your program.
//!
//! [`client`] has administration, and the lower-level calls on which all this is built. The other modules hold the
//! types that appear in those calls.
//!
//! # Features
//!
//! The default feature, `server`, includes the node and its WebAssembly engine. An application that only talks to nodes
//! builds much faster with `default-features = false, features = ["client"]`. Both need a tokio runtime.

// The hidden modules are public only for the tests and benchmarks of this package.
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
pub mod bundled;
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
mod backend_state;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "server")]
mod comparison;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
pub mod testing;
#[cfg(feature = "server")]
mod trial;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod wasm;

#[cfg(feature = "client")]
#[doc(inline)]
pub use access::Claims;
#[cfg(feature = "client")]
pub use client::front::{
    Call, CallError, CallsApi, Cluster, ClusterApi, ClusterSession, Create, Error, ErrorKind, JsonApi, KvApi, LockApi,
    Result, ServiceApi, SessionState, Trigger, Updates, Zraft, connect, connect_from_env,
};
#[cfg(feature = "client")]
#[doc(inline)]
pub use client::{Api, Bincode, Cursor, EventEntry, Indexed, Json, Lease, Start};
#[cfg(feature = "server")]
pub use server::node;
#[cfg(feature = "load")]
#[doc(hidden)]
pub use tools::load;
#[cfg(feature = "client")]
#[doc(inline)]
pub use transport::{Credentials, TlsFiles};
