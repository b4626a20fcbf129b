//! The JSON messages of the lock backend. This file does not depend on the backend, so clients can include it on its
//! own.

use serde::{Deserialize, Serialize};

/// A command. Must be ephemeral.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Acquires the named lock, or joins its queue.
    Acquire(String),
    /// Acquires the lock only if it is free.
    TryAcquire(String),
    /// Releases the lock, or leaves its queue.
    Release(String),
}

/// A query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Returns whether a session holds a lock, or its position in the queue.
    Place {
        /// The lock.
        lock: String,
        /// The session.
        session: u64,
    },
    /// Returns the holder of the named lock.
    Holder(String),
}

/// The answer to a command or a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The session holds the lock.
    Granted {
        /// The fencing token: the log index of the grant.
        token: u64,
    },
    /// The session is waiting for the lock.
    Waiting {
        /// The number of sessions ahead of it in the queue.
        ahead: u64,
    },
    /// Another session holds the lock.
    Held {
        /// The holder's session.
        by: u64,
    },
    /// The session has released the lock or left its queue.
    Released,
    /// The session neither holds the lock nor waits for it.
    None,
    /// The holder of the lock.
    HeldBy {
        /// The session.
        session: u64,
        /// Its fencing token.
        token: u64,
        /// The number of sessions waiting for the lock.
        waiting: u64,
    },
    /// The lock is free.
    Free,
}
