//! The JSON messages of the queue backend. This file does not depend on the backend, so clients can include it on its
//! own.

use serde::{Deserialize, Serialize};

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Adds an item at the end of a queue.
    Put {
        /// The queue. It is created with its first item.
        queue: String,
        /// The item.
        item: String,
    },
    /// Takes the first item of the queue with this name. Must be ephemeral.
    Take(String),
    /// Removes the item with this ID, which the session has taken and processed. Must be ephemeral.
    Ack(u64),
    /// Returns the item with this ID, which the session has taken, to its queue. Must be ephemeral.
    GiveBack(u64),
    /// Returns the dead item with this ID to its queue.
    Revive(u64),
    /// Removes the dead item with this ID.
    Discard(u64),
}

/// A query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Counts the items in the named queue.
    Count(String),
    /// Lists the dead items of the named queue.
    Dead(String),
}

/// The answer to a command or a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The item was added.
    Put {
        /// The item's ID: the log index of the command.
        id: u64,
    },
    /// The session has taken this item. It is removed by `ack`, and returned to the queue when the session ends.
    Taken {
        /// The item's ID.
        id: u64,
        /// The item.
        item: String,
        /// The number of times that the item has been taken, including this one.
        attempt: u32,
    },
    /// The queue has no item to take.
    Empty,
    /// The command succeeded.
    Done,
    /// The number of items in the queue.
    Counted {
        /// Items that can be taken.
        ready: u64,
        /// Items that a session has taken.
        taken: u64,
        /// Dead items.
        dead: u64,
    },
    /// The oldest dead items.
    Dead(Vec<DeadItem>),
}

/// An item that was taken too often without being acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadItem {
    /// The item's ID.
    pub id: u64,
    /// The item.
    pub item: String,
}
