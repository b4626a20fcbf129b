//! Accounts with transfers, written as a user would write them from the Rust template: typed calls, a serde state, and no
//! keys. The state is that of `accounts`, which is written as for version 0.5.0.
//!
//! Do not tune it. It stands for the backends that nobody has tuned.

use std::collections::BTreeMap;
use std::hint::black_box;

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, api};

const OPENING_BALANCE: u64 = 1_000_000;

/// What the map and the allocator need for an account, beside its note.
const ACCOUNT_BYTES: u64 = 128;

/// The calls.
#[api]
pub trait Bank {
    /// Opens accounts, numbered from 0, until there are this many.
    fn fill(&mut self, accounts: u32, note_bytes: u32, at: &mut Apply) -> Result<(), String>;
    /// Moves money, and returns the payer's balance.
    fn transfer(&mut self, from: u32, to: u32, amount: u64) -> Result<u64, String>;
    /// The same after rounds of computation, each of which takes about 2 ns.
    fn slow_transfer(&mut self, from: u32, to: u32, amount: u64, rounds: u64) -> Result<u64, String>;
    /// The money in an account.
    fn balance(&self, account: u32) -> Result<u64, String>;
    /// The money in all accounts.
    fn money(&self) -> u64;
    /// The estimated size of the accounts in memory.
    fn size_bytes(&self) -> u64;
}

/// The whole state.
#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = BankApi, version = "transfers 1")]
pub struct Accounts {
    accounts: BTreeMap<u32, Account>,
    size_bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct Account {
    owner: String,
    balance: u64,
    note: String,
    rate: Option<f64>,
}

impl Bank for Accounts {
    fn fill(&mut self, accounts: u32, note_bytes: u32, at: &mut Apply) -> Result<(), String> {
        let numbers = self.accounts.len() as u32..accounts;
        let size_bytes = self.size_bytes + numbers.len() as u64 * (ACCOUNT_BYTES + u64::from(note_bytes));
        if size_bytes > at.max_state_bytes() {
            return Err(format!("there is no room for {size_bytes} bytes of accounts"));
        }

        self.size_bytes = size_bytes;
        for number in numbers {
            let (owner, note) = (format!("owner {number}"), "n".repeat(note_bytes as usize));
            self.accounts.insert(number, Account { owner, balance: OPENING_BALANCE, note, rate: None });
        }
        Ok(())
    }

    fn transfer(&mut self, from: u32, to: u32, amount: u64) -> Result<u64, String> {
        // A refusal undoes nothing, so all checks come first.
        self.balance(to)?;
        if self.balance(from)? < amount {
            return Err(format!("account {from} has less than {amount}"));
        }

        self.account_mut(to).balance += amount;
        let payer = self.account_mut(from);
        payer.balance -= amount;
        Ok(payer.balance)
    }

    fn slow_transfer(&mut self, from: u32, to: u32, amount: u64, rounds: u64) -> Result<u64, String> {
        // Each round needs the result of the one before, so no compiler can skip any.
        black_box((0..rounds).fold(rounds, |hash, _| (hash ^ (hash >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        self.transfer(from, to, amount)
    }

    fn balance(&self, account: u32) -> Result<u64, String> {
        self.accounts.get(&account).map(|it| it.balance).ok_or_else(|| format!("there is no account {account}"))
    }

    fn money(&self) -> u64 {
        self.accounts.values().map(|account| account.balance).sum()
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }
}

impl Accounts {
    fn account_mut(&mut self, number: u32) -> &mut Account {
        self.accounts.get_mut(&number).expect("the command has checked the account")
    }
}
