//! The locks of the bundled backend `lock`.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Lease, LeaseError, Sessions};
use crate::client::session::ScopedSession;
use crate::client::{Api, Client, Json, SessionOptions, Typed};
use crate::types::PeerId;

/// Fair locks with fencing tokens, in a cluster that runs the bundled backend `lock`. Cheap to clone.
///
/// ```no_run
/// # async fn open_the_door(token: u64) {}
/// # async fn example(client: zraft::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let locks = zraft::client::Locks::new(client, vec!["lock@10.0.0.1:7400".parse()?]);
/// let lease = locks.acquire("door").await?;
/// tokio::select! {
///     () = open_the_door(lease.token()) => lease.release().await?,
///     () = lease.lost() => println!("another client may have the door now"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Locks {
    sessions: Sessions,
}

/// The messages of `guests/bundled/lock`.
enum LockApi {}

impl Api for LockApi {
    type Codec = Json;
    type Command = Value;
    type Query = Value;
    type Reply = Place;
}

/// The answers to acquiring a lock, and to asking for a session's place.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Place {
    Granted {
        token: u64,
    },
    Waiting {},
    Held {},
    /// The session has ended, which the next query reports.
    None,
}

impl Locks {
    /// Names the cluster by some of its peers. Nothing is sent yet.
    #[must_use]
    pub fn new(client: Client, peers: Vec<PeerId>) -> Self {
        Self { sessions: Sessions::new(client, peers) }
    }

    /// Sets how long a holder that has crashed, or cannot reach the cluster, keeps its lock. The default is 10 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { sessions: Sessions { timeout, ..self.sessions } }
    }

    pub(in crate::client) fn with_options(mut self, options: SessionOptions) -> Self {
        self.sessions.options = options;
        self
    }

    /// Waits until the lock is granted, in the order of the requests. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`LeaseError`], for example if the cluster stays unreachable. A failover only prolongs the wait.
    pub async fn acquire(&self, name: &str) -> Result<Lease, LeaseError> {
        self.sessions.contend(|session| wait_in_queue(session, name)).await
    }

    /// Acquires the lock if it is free.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub async fn try_acquire(&self, name: &str) -> Result<Option<Lease>, LeaseError> {
        let session = self.sessions.open().await?;
        let backend = Typed::<LockApi, _>::new(session.handle());
        match backend.write_ephemeral(&json!({ "try_acquire": name })).await? {
            Place::Granted { token } => Ok(Some(Lease::confirm(session, token).await?)),
            Place::Waiting {} | Place::Held {} | Place::None => Ok(None),
        }
    }
}

async fn wait_in_queue(session: ScopedSession, name: &str) -> Result<Lease, LeaseError> {
    let backend = Typed::<LockApi, _>::new(session.handle());
    let mut place = backend.write_ephemeral(&json!({ "acquire": name })).await?;

    let mut places = backend.follow(&json!({ "place": { "lock": name, "session": session.id().0 } }))?;
    loop {
        if let Place::Granted { token } = place {
            return Ok(Lease::confirm(session, token).await?);
        }
        place = places.next().await?.value;
    }
}
