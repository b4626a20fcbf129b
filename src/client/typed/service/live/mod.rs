//! Live queries: subscriptions to the answer of a query.
//!
//! Each has a task that fails over from node to node. The task always reads what the node sends, and keeps only the
//! newest answer, because unread answers would block other requests on the same connection.

mod follower;
mod mailbox;

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::client::boxed::SyncFuture;
use crate::client::typed::service::{Arguments, Prepared};
use crate::client::{Service, ServiceError};
use crate::types::Index;
use follower::Follower;
use mailbox::{Answer, Mailbox, Update};

/// An answer to a live query.
#[derive(Clone, Debug, PartialEq)]
pub struct LiveAnswer {
    /// The answer reflects the state after this entry.
    pub index: Index,
    /// The answer.
    pub result: Value,
}

/// The answers to a live query. Dropping it ends the query.
pub struct Live {
    query: Arc<LiveQuery>,
    mailbox: Arc<Mailbox>,
    /// The task that receives answers. Empty until the first answer is requested, and once it has ended.
    follower: JoinSet<()>,
    /// How long the query looks for another peer after it has lost one.
    failover_timeout: Duration,
}

/// The function and arguments of a live query.
struct LiveQuery {
    service: Service,
    function: String,
    arguments: Arguments<'static>,
    /// The call as it was encoded when the query started.
    call: Arc<Prepared>,
}

impl Live {
    pub(super) fn new(service: Service, function: &str, arguments: Arguments<'static>, call: Prepared) -> Self {
        let failover_timeout = service.session().options().request_timeout;
        let query = LiveQuery { service, function: function.to_owned(), arguments, call: Arc::new(call) };
        Self { query: Arc::new(query), mailbox: Arc::default(), follower: JoinSet::new(), failover_timeout }
    }

    /// Sets how long the query looks for another peer after it has lost one. The first answer still has the session's
    /// timeout.
    #[cfg(feature = "server")]
    pub(crate) fn with_failover_timeout(self, failover_timeout: Duration) -> Self {
        Self { failover_timeout, ..self }
    }

    /// Waits for the next answer, which differs from the previous one. The query fails over to another node if
    /// necessary. If answers change faster than they are read, only the newest is returned. Cancel safe.
    ///
    /// # Errors
    /// [`ServiceError`]. No error ends the query. After [`ServiceError::Returned`] and [`ServiceError::Refused`] the
    /// next call waits for another answer. After any other error it subscribes again, and also if the function is
    /// [not for this caller](ServiceError::refusal).
    pub async fn next(&mut self) -> Result<LiveAnswer, ServiceError> {
        let Answer { index, reply, call, .. } = self.next_answer_boxed().await?;
        Ok(LiveAnswer { index, result: call.read(&reply.map_err(ServiceError::refused)?)? })
    }

    /// Like [`next`](Self::next), as a Rust type.
    pub(in crate::client) async fn next_as<R: DeserializeOwned>(&mut self) -> Result<R, ServiceError> {
        let Answer { reply, call, .. } = self.next_answer_boxed().await?;
        call.read_as(&reply.map_err(ServiceError::refused)?)
    }

    /// Like [`next`](Self::next), but returns the answer as JSON text. It is encoded once for all who get it from the
    /// node in this process. The inner error is the JSON of one that the function has returned.
    #[cfg(feature = "server")]
    pub(crate) async fn next_json(&mut self) -> Result<(Index, Result<Arc<str>, String>), ServiceError> {
        let Answer { index, reply, call, json } = self.next_answer().await?;
        let json = json.unwrap_or_default();
        if let Some(text) = json.get() {
            return Ok((index, Ok(Arc::clone(text))));
        }
        let answer = call.read_text(&reply.map_err(ServiceError::refused)?)?;
        Ok((index, answer.map(|text| Arc::clone(json.get_or_init(|| text.into())))))
    }

    #[inline(never)]
    fn next_answer_boxed(&mut self) -> SyncFuture<'_, Result<Answer, ServiceError>> {
        Box::pin(self.next_answer())
    }

    async fn next_answer(&mut self) -> Result<Answer, ServiceError> {
        loop {
            match self.mailbox.take() {
                Some(Update::Answer(answer)) => return Ok(answer),
                Some(Update::Failed(error)) => return Err(error),
                None if self.follower.is_empty() => {
                    let follower = Follower::new(Arc::clone(&self.query), Arc::clone(&self.mailbox));
                    self.follower.spawn(follower.run(self.failover_timeout));
                }
                None => tokio::select! {
                    () = self.mailbox.filled() => {}
                    // The task ends after a failure, or with its runtime.
                    ended = self.follower.join_next() => {
                        if let Some(Err(error)) = ended
                            && error.is_panic()
                        {
                            std::panic::resume_unwind(error.into_panic());
                        }
                    }
                },
            }
        }
    }
}
