//! The way in for applications, which the crate exports at its root. It adds no requests to the rest of the client.
//!
//! | file | content |
//! |---|---|
//! | `connect`, `zraft`, `create` | from the environment to the handle of a cluster |
//! | `cluster`, `session` | the handles, and their calls for any backend |
//! | `kinds` | their calls for the other [kinds of component](api) |
//! | `untyped` | the handles without their type parameter, which a user's crate does not compile again |
//! | `target` | how to reach one cluster, and how to wait for it |
//! | `implicit_session` | the session that makes writes run exactly once |
//! | `updates`, `watch` | streams and triggers |
//! | `error` | the one error, and what it makes of the client's errors |

mod api;
mod cluster;
mod connect;
mod create;
mod error;
mod implicit_session;
mod kinds;
mod session;
mod target;
#[cfg(all(test, feature = "server"))]
mod tests;
mod untyped;
mod updates;
mod watch;
mod zraft;

pub use api::{CallsApi, ClusterApi, JsonApi, KvApi, LockApi, ServiceApi};
pub use cluster::Cluster;
#[cfg(feature = "server")]
pub(crate) use connect::{DEFAULT_IDENTITY, identity_files, load_identity};
pub use connect::{connect, connect_from_env};
pub use create::Create;
pub use error::{Error, ErrorKind, Result};
pub use kinds::{Call, CallError};
pub use session::{ClusterSession, SessionState};
pub use updates::Updates;
pub use watch::Trigger;
pub use zraft::Zraft;
