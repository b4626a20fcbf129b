//! The bank's messages, encoded with bincode 2 in its standard configuration. This file does not depend on the backend,
//! so the chaos harness can include it on its own.

use serde::{Deserialize, Serialize};

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Transfers money if the payer has enough. Returns [`Reply::Moved`] or [`Reply::TooLittle`].
    Transfer {
        /// The transfer's ID in the ledger. The bank does not check for duplicates.
        id: u64,
        /// The account to debit.
        from: u32,
        /// The account to credit.
        to: u32,
        /// The amount to transfer.
        amount: u64,
    },
    /// Appends to a list, creating it if necessary. Returns [`Reply::Appended`].
    Append {
        /// The list's ID.
        list: u32,
        /// The value to append.
        value: u64,
    },
}

/// A query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Reads all balances. Returns [`Reply::Balances`].
    Balances,
    /// Reads the completed transfers, starting at an offset. Returns [`Reply::Ledger`].
    Ledger {
        /// The number of transfers to skip.
        behind: u64,
    },
    /// Reads a list. Returns [`Reply::List`].
    List {
        /// The list's ID.
        list: u32,
    },
}

/// The reply to a command or a query, with the build that produced it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The build of the backend.
    pub build: u32,
    /// The number of upgrades that the state has been through.
    pub upgrades: u32,
    /// The result.
    pub reply: Reply,
}

/// The result of a command or a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The transfer succeeded.
    Moved {
        /// The number of completed transfers, including this one.
        number: u64,
        /// The payer's new balance.
        left: u64,
    },
    /// The payer has insufficient funds.
    TooLittle {
        /// The number of completed transfers.
        number: u64,
        /// The payer's balance.
        left: u64,
    },
    /// The value was appended.
    Appended {
        /// The list's new length.
        length: u64,
    },
    /// All balances.
    Balances {
        /// The number of transfers that these balances reflect.
        number: u64,
        /// The balances, by account.
        balances: Vec<u64>,
    },
    /// The IDs of at most [`MAX_LEDGER_ENTRIES`] transfers, in execution order.
    Ledger {
        /// The IDs.
        ids: Vec<u64>,
    },
    /// A list.
    List {
        /// All its values.
        values: Vec<u64>,
    },
}

/// Maximum number of transfers in one reply.
pub const MAX_LEDGER_ENTRIES: usize = 10_000;
