//! The backend `tests/guests/accounts`, which is written as users write theirs: its builds and its messages.
//!
//! Its API for `zraft::connect` is `JsonApi<Command, Query, Reply>`.

#[path = "../../guests/accounts/src/api.rs"]
mod api;

use std::collections::BTreeMap;

pub use api::{Account, Action, Command, OPENING_BALANCE, Query, Reply, Summary, View};

/// The usual build, for `wasm32-wasip2`.
pub const ACCOUNTS: &[u8] = include_bytes!("../../components/accounts.wasm");

/// The build for `wasm32-unknown-unknown`, where `println!` prints nothing.
pub const ACCOUNTS_UNKNOWN: &[u8] = include_bytes!("../../components/accounts-unknown.wasm");

/// A frozen build with the SDK of version 0.4.0, which buffers a whole snapshot.
pub const ACCOUNTS_0_4_0: &[u8] = include_bytes!("../../released/accounts-0.4.0.wasm");

/// The most IDs in one answer.
const PAGE_IDS: u32 = 10_000;

/// Returns how often each ID has been applied. `read` runs a query.
pub async fn applied<E, F>(read: impl Fn(Query) -> F) -> Result<BTreeMap<u64, u32>, E>
where
    F: Future<Output = Result<Reply, E>>,
{
    let mut all = BTreeMap::new();
    loop {
        let from = all.last_key_value().map_or(0, |(id, _)| id + 1);
        match read(Query::new(View::Applied { from, limit: PAGE_IDS })).await? {
            Reply::Applied(page) if page.is_empty() => return Ok(all),
            Reply::Applied(page) => all.extend(page),
            other => panic!("the backend answered with {other:?}"),
        }
    }
}

/// Appends a custom section to a build, which changes its digest but not its behaviour.
pub fn next_build(build: &[u8]) -> Vec<u8> {
    [build, &[0, 2, 1, b'n']].concat()
}
