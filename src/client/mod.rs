//! The lower-level client, and administration. Applications begin with [`Zraft`](crate::Zraft), which is built on it.
//!
//! A *cluster* replicates one WebAssembly component, which is a backend or a service. Its members are *peers*: replicas
//! on different nodes, each written `name@host:port`. A client needs a certificate and the names of some peers. It
//! finds the leader automatically and follows the cluster through failovers and changes of its members.
//!
//! - [`Client`] connects to nodes, reads their [status](Client::status), and [creates](Client::create) and
//!   [restores](Client::restore) clusters.
//! - [`ClusterAdmin`] changes a cluster's [peers](ClusterAdmin::set_new_conf), [access list](ClusterAdmin::set_access)
//!   and [component](ClusterAdmin::upgrade). It also takes [backups](ClusterAdmin::backup), and
//!   [reads](ClusterAdmin::read_data) and [imports](ClusterAdmin::data_writer) the rows of services.
//! - [`fleet`] finds clusters by their names, places new ones, and drains and rebalances nodes.
//! - [`LightSession`] writes and reads. The servers keep no state for it, so the outcome of a write may be unknown if
//!   the connection breaks, unless it has a request ID ([`LightSession::with_request_ids`]).
//! - [`Session`] runs each write exactly once and in order. Its ephemeral data is removed when it ends, and its
//!   triggers report changes, as [`Notices`].
//! - [`Follow`] delivers each new answer of a backend's query.
//! - [`Locks`] and [`Election`] grant a [`Lease`], which has a fencing token and reports its loss.
//! - [`Service`] calls the functions of a service, and has [live queries](Live). `zraft generate rust` writes a
//!   [typed client](generated) for one.
//! - [`Events`] follows a stream of events, from a [`Cursor`].
//! - [`Logs`] follows what a component logs, and why its calls fail.
//!
//! # Reading and writing
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use zraft::client::{Client, LightSession};
//! use zraft::transport::{Credentials, TlsFiles};
//!
//! let credentials = Credentials::load(&TlsFiles::in_folder("certs".as_ref(), "alice"))?;
//! let client = Client::new(credentials)?;
//! let peers = vec!["counter@10.0.0.1:7400".parse()?, "counter@10.0.0.2:7400".parse()?];
//! let counter = LightSession::new(client, peers);
//! counter.write("5").await?;
//! println!("the sum is {:?}", counter.query("null").await?);
//! # Ok(())
//! # }
//! ```
//!
//! Every read is linearizable: it reflects all writes that were acknowledged before it began.
//!
//! # Failures
//!
//! - *Reads* are retried on other peers until one answers or the call times out. [`SessionOptions`] sets the timeouts.
//! - *Writes of a light session* are retried only if they were certainly not applied. After [`SessionError::Unknown`]
//!   the write might have been applied, so read the state before you retry it. After any other error it was not
//!   applied. A write with a request ID can be retried safely with the same ID, even after the client has crashed.
//! - *Writes of a session* run exactly once, even after a failover. After [`SessionFailure::Unanswered`] the write is
//!   still queued: do not retry it.
//! - *Dropping a future* stops the waiting. A write that was sent may still be applied.
//!
//! Feature `client` alone builds this module, without the WebAssembly engine and the database.

mod admin;
mod boxed;
mod connection;
mod credentials;
mod deadline;
mod first_polls;
pub(crate) mod front;
pub mod kv_api;
mod pending;
mod routing;
pub mod session;
mod shared_polls;
#[cfg(all(test, feature = "server"))]
mod tests;
mod typed;

pub use admin::fleet;
pub use typed::generated;

pub use crate::protocol::{Cursor, Start};
pub use admin::archive::ArchiveRequestError;
pub use admin::backup::{BackupDownload, BackupUpload};
pub use admin::cluster_admin::{ClusterAdmin, MembershipError};
pub use admin::data::{DataDownload, DataWriter, Tables};
pub use admin::erasure::{Erasure, PeerErasure, RetainedArchive};
pub use admin::lifecycle::creation::{CreateError, Created, NewCluster};
pub use admin::logs::{LogEvent, Logs};
pub use connection::Client;
pub use connection::error::CallError;
pub use session::indexed::Indexed;
pub use session::light::{LightSession, SessionError, SessionOptions, Written};
pub use session::{Ending, Follow, Notice, Notices, PendingWrite, Session, SessionFailure, SessionTicket, Watched};
pub use typed::backend::{Api, Bincode, Codec, Json, TypedError};
pub use typed::coordination::{Election, Lease, LeaseError, Locks};
pub use typed::events::{EventEntry, Events, EventsError};
pub use typed::kv::{CompareAndSet, KvError, KvPage};
pub use typed::refusal::CallRefusal;
pub use typed::service::{Called, Live, LiveAnswer, Prepared, Service, ServiceError};

pub use kv_api::{KvCommand, KvEntry, KvExpected, KvQuery, KvReply};

// These stay because they are released. New calls belong to the front alone.
#[doc(hidden)]
pub use typed::backend::{Typed, TypedPendingWrite, TypedWatched};
#[doc(hidden)]
pub use typed::kv::Kv;
#[doc(hidden)]
pub use typed::kv_session::{KvSession, KvWatched, KvWatchedPrefix};

#[cfg(feature = "server")]
pub(crate) use admin::status_poll;
#[cfg(feature = "server")]
pub(crate) use credentials::print_warnings_with;
pub(crate) use typed::doubt::Doubt;
#[cfg(feature = "server")]
pub(crate) use {connection::local, connection::upstream, deadline::with_deadline, routing::survey};
