//! A live query of one client, and the answers that it receives.

use bytes::Bytes;
use tokio::sync::watch;

use crate::client::local::SharedJson;
use crate::machine::Caller;
use crate::types::Index;

/// An answer to a live query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LiveUpdate {
    /// The answer shows the state after this entry.
    pub(crate) index: Index,
    /// The answer, or the reason why there is none.
    pub(crate) reply: Result<Bytes, String>,
    /// Filled in by the HTTP listener.
    pub(crate) json: SharedJson,
}

impl LiveUpdate {
    pub(crate) fn new(index: Index, reply: Result<Bytes, String>) -> Self {
        Self { index, reply, json: SharedJson::default() }
    }

    /// A refusal does not come from any state, so index zero keeps it from being held back.
    pub(crate) fn refusal(reason: String) -> Self {
        Self::new(Index::ZERO, Err(reason))
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.index == Index::ZERO && self.reply.is_err()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.reply.as_ref().map_or_else(String::len, Bytes::len)
    }
}

/// Identifies a live query on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LiveQueryId(pub(crate) u64);

/// A live query of one client. Dropping it ends the query: the client then retries, preferably at another node.
pub(crate) struct LiveQuery {
    pub(crate) id: LiveQueryId,
    pub(crate) caller: Caller,
    pub(crate) request: Bytes,
    /// The latest answer, which the client might already know.
    pub(crate) latest: watch::Sender<Option<LiveUpdate>>,
}

impl LiveQuery {
    pub(super) fn send(&self, answer: &LiveUpdate) {
        self.latest.send_replace(Some(answer.clone()));
    }

    /// Ends the query with a reason. The client should not retry.
    pub(super) fn refuse(self, reason: &str) {
        self.send(&LiveUpdate::refusal(reason.to_owned()));
    }
}
