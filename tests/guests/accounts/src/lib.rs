//! Accounts with transfers, written as a user would write them from the Rust template: a serde state of maps, JSON,
//! ephemeral data, triggers and `println!`. A test chooses the size of the state and the cost of each call.
//!
//! Do not tune it. It stands for the backends that nobody has tuned.

pub mod api;

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Json, Query};

use api::{Account, Action, Command, OPENING_BALANCE, Reply, Summary, View};

/// What the map and the allocator need for an account, beside its note.
const ACCOUNT_BYTES: u64 = 128;

/// The trigger key that every command changes.
const COMMANDS: &str = "commands";
/// The trigger key of the users who are signed in.
const ONLINE: &str = "online";

/// The whole state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Accounts {
    accounts: BTreeMap<u32, Account>,
    /// The estimated size of `accounts`.
    bytes: u64,
    /// The users that each session has signed in.
    online: BTreeMap<u64, BTreeSet<String>>,
    /// How often each ID has been applied.
    applied: BTreeMap<u64, u32>,
    commands: u64,
}

impl Backend for Accounts {
    const VERSION: &'static str = "accounts 1";
    type Codec = Json;
    type Command = Command;
    type Query = api::Query;
    type Reply = Reply;

    fn init(config: &[u8]) -> Result<Self, String> {
        if config.is_empty() { Ok(Self::default()) } else { Err("the accounts take no config".to_owned()) }
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<Reply, String> {
        compute(command.rounds);
        let reply = match command.action {
            Action::Nothing => Reply::Done,
            Action::Fill { accounts, note_bytes } => self.fill(accounts, note_bytes, at)?,
            Action::Transfer { from, to, amount } => self.transfer(from, to, amount, at)?,
            Action::Edit { account, note, rate } => self.edit(account, note, rate, at)?,
            Action::SignIn(user) => self.sign_in(user, at)?,
            Action::Panic => {
                self.count(command.id, at);
                panic!("the command asked for a panic");
            }
            Action::ReplyUnencodably => Reply::Unencodable(BTreeMap::from([((0, 1), 2)])),
        };
        self.count(command.id, at);
        Ok(reply)
    }

    fn query(&self, query: api::Query, at: &mut Query) -> Result<Reply, String> {
        compute(query.rounds);
        Ok(match query.view {
            View::Balance(number) => Reply::Balance(self.watch_account(number, at)?.balance),
            View::KeylessBalance(number) => Reply::Balance(self.watch_account(number, &mut Query::default())?.balance),
            View::Account(number) => Reply::Account(self.watch_account(number, at)?.clone()),
            View::Summary => {
                at.watch(COMMANDS);
                Reply::Summary(self.summary())
            }
            View::Online => {
                at.watch(ONLINE);
                Reply::Online(self.online.values().flatten().cloned().collect())
            }
            View::Applied { from, limit } => {
                at.watch(COMMANDS);
                let page = self.applied.range(from..).take(limit as usize);
                Reply::Applied(page.map(|(&id, &times)| (id, times)).collect())
            }
            View::Padding(bytes) => Reply::Padding("x".repeat(bytes as usize)),
            View::Panic => panic!("the query asked for a panic"),
        })
    }

    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        if let Some(users) = self.online.remove(&session) {
            println!("signed out: {users:?}");
            at.changed(ONLINE);
        }
    }
}

impl Accounts {
    fn fill(&mut self, accounts: u32, note_bytes: u32, at: &Apply) -> Result<Reply, String> {
        let numbers = self.accounts.len() as u32..accounts;
        self.resize(self.bytes + numbers.len() as u64 * (ACCOUNT_BYTES + u64::from(note_bytes)), at)?;

        for number in numbers {
            let owner = format!("owner {number}");
            let note = "n".repeat(note_bytes as usize);
            self.accounts.insert(number, Account { owner, balance: OPENING_BALANCE, note, rate: None });
        }
        println!("there are {} accounts", self.accounts.len());
        Ok(Reply::Done)
    }

    fn transfer(&mut self, from: u32, to: u32, amount: u64, at: &mut Apply) -> Result<Reply, String> {
        // A refusal undoes nothing, so all checks come first.
        self.account(to)?;
        if self.account(from)?.balance < amount {
            return Err(format!("account {from} has less than {amount}"));
        }

        self.change_account(to, at).balance += amount;
        let payer = self.change_account(from, at);
        payer.balance -= amount;
        Ok(Reply::Balance(payer.balance))
    }

    fn edit(&mut self, number: u32, note: String, rate: Option<f64>, at: &mut Apply) -> Result<Reply, String> {
        let old_bytes = self.account(number)?.note.len() as u64;
        self.resize(self.bytes - old_bytes + note.len() as u64, at)?;

        let account = self.change_account(number, at);
        account.note = note;
        account.rate = rate;
        Ok(Reply::Done)
    }

    fn sign_in(&mut self, user: String, at: &mut Apply) -> Result<Reply, String> {
        let session = at.session().ok_or("signing in needs an ephemeral write")?;
        self.online.entry(session).or_default().insert(user);
        at.changed(ONLINE);
        Ok(Reply::Done)
    }

    fn count(&mut self, id: Option<u64>, at: &mut Apply) {
        self.commands += 1;
        if let Some(id) = id {
            *self.applied.entry(id).or_default() += 1;
        }
        at.changed(COMMANDS);
    }

    fn resize(&mut self, bytes: u64, at: &Apply) -> Result<(), String> {
        if bytes > self.bytes && bytes > at.max_state_bytes() {
            return Err(format!("there is no room for {bytes} bytes of accounts"));
        }
        self.bytes = bytes;
        Ok(())
    }

    fn summary(&self) -> Summary {
        let money = self.accounts.values().map(|account| account.balance).sum();
        Summary { accounts: self.accounts.len() as u32, money, bytes: self.bytes, commands: self.commands }
    }

    fn account(&self, number: u32) -> Result<&Account, String> {
        self.accounts.get(&number).ok_or_else(|| format!("there is no account {number}"))
    }

    fn watch_account(&self, number: u32, at: &mut Query) -> Result<&Account, String> {
        at.watch(account_key(number));
        self.account(number)
    }

    fn change_account(&mut self, number: u32, at: &mut Apply) -> &mut Account {
        at.changed(account_key(number));
        self.accounts.get_mut(&number).expect("the command has checked the account")
    }
}

fn account_key(number: u32) -> String {
    format!("account/{number}")
}

/// Stands for an application's logic. Each round needs the result of the one before, so no compiler can skip any.
fn compute(rounds: u64) {
    let mut hash = rounds;
    for _ in 0..rounds {
        hash = (hash ^ (hash >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    black_box(hash);
}

zraft_backend::export!(Accounts);

#[cfg(test)]
mod tests;
