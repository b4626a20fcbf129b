//! The backend's messages, in JSON. This file depends only on serde, so that `tests/support` can include it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The balance of a new account.
pub const OPENING_BALANCE: u64 = 1_000_000;

/// A command: an action, with an optional ID and cost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// What to do.
    pub action: Action,
    /// The backend counts how often it has applied each ID: see [`View::Applied`]. A refusal does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// Rounds of computation before the action. Each takes about 2 ns, and the default fuel allows 50 million.
    #[serde(default)]
    pub rounds: u64,
}

/// What a command does. The reply is [`Reply::Done`], unless another one is named.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Changes no account.
    Nothing,
    /// Opens accounts, numbered from 0. A command's fuel is limited, so a large state takes several steps.
    Fill {
        /// How many accounts there are afterwards, unless there are more already.
        accounts: u32,
        /// The length of each new account's note.
        note_bytes: u32,
    },
    /// Moves money, and returns the payer's [`Reply::Balance`]. It is refused if the payer has too little.
    Transfer {
        /// The payer.
        from: u32,
        /// The payee.
        to: u32,
        /// The amount.
        amount: u64,
    },
    /// Changes the details of an account.
    Edit {
        /// The account.
        account: u32,
        /// The new note.
        note: String,
        /// The new interest rate.
        rate: Option<f64>,
    },
    /// Lists a user as online until the session ends. It is refused unless it is ephemeral.
    SignIn(String),
    /// Panics, after the ID has been counted.
    Panic,
    /// Returns [`Reply::Unencodable`], after the ID has been counted.
    ReplyUnencodably,
}

/// A query: a view, with an optional cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// What to read.
    pub view: View,
    /// As in [`Command::rounds`].
    #[serde(default)]
    pub rounds: u64,
}

/// What a query reads. The reply is the variant of the same name, and a trigger fires when it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    /// The balance of an account.
    Balance(u32),
    /// A whole account.
    Account(u32),
    /// The totals. This visits every account.
    Summary,
    /// The users who are signed in.
    Online,
    /// The IDs that have been applied, in ascending order.
    Applied {
        /// The lowest ID to return.
        from: u64,
        /// The most IDs to return.
        limit: u32,
    },
    /// A string of this many bytes.
    Padding(u32),
    /// Panics.
    Panic,
    /// The balance of an account, without a key for its trigger.
    KeylessBalance(u32),
}

/// The reply to a command or a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The command has been applied.
    Done,
    /// The balance of an account.
    Balance(u64),
    /// A whole account.
    Account(Account),
    /// The totals.
    Summary(Summary),
    /// The users who are signed in.
    Online(BTreeSet<String>),
    /// How often each ID has been applied.
    Applied(BTreeMap<u64, u32>),
    /// A string of the requested length.
    Padding(String),
    /// A map whose keys JSON cannot represent.
    Unencodable(BTreeMap<(u32, u32), u64>),
}

/// An account.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Account {
    /// The owner's name.
    pub owner: String,
    /// The money in it.
    pub balance: u64,
    /// Any text.
    pub note: String,
    /// The interest rate.
    pub rate: Option<f64>,
}

/// The totals of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of accounts.
    pub accounts: u32,
    /// The sum of their balances.
    pub money: u64,
    /// Their estimated size in memory, which the backend keeps within the SDK's `max_state_bytes`.
    pub bytes: u64,
    /// The number of commands that have been applied.
    pub commands: u64,
}

impl Command {
    /// Returns a command with no ID and no extra cost.
    pub fn new(action: Action) -> Self {
        Self { action, id: None, rounds: 0 }
    }

    /// Sets the ID.
    pub fn with_id(self, id: u64) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Sets the cost.
    pub fn with_rounds(self, rounds: u64) -> Self {
        Self { rounds, ..self }
    }
}

impl Query {
    /// Returns a query with no extra cost.
    pub fn new(view: View) -> Self {
        Self { view, rounds: 0 }
    }

    /// Sets the cost.
    pub fn with_rounds(self, rounds: u64) -> Self {
        Self { rounds, ..self }
    }
}
