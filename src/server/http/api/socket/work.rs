//! The requests in progress on a socket.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use axum::http::StatusCode;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;

use crate::client::Live;
use crate::interface::json::CompactJson;
use crate::machine::Kind;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::live::is_recoverable;
use crate::server::http::api::socket::backend::{self, BackendLive, Triggers};
use crate::server::http::api::socket::calls::{self, Calls, Output, Request};
use crate::server::http::api::socket::messages::{self, Call, ClientMessage, ClientRequest};
use crate::server::http::api::socket::protocol::{End, MAX_OPEN, Version};
use crate::server::http::api::socket::renewal::RenewableIdentity;
use crate::transport::Charge;

/// Maximum number of live queries on one socket.
const MAX_LIVE: usize = 256;

/// The same for an anonymous socket. All anonymous callers share one limit at each peer.
const MAX_ANONYMOUS_LIVE: usize = 16;

type Task = Pin<Box<dyn Future<Output = Done> + Send>>;

/// The requests in progress on one socket.
pub(super) struct Work {
    route: Arc<Route>,
    kind: Kind,
    identity: RenewableIdentity,
    version: Version,
    /// Started by the first request that needs a session. Queries need none.
    calls: Option<Calls>,
    /// Queries, live queries, renewals, and the wait for outdated claims.
    tasks: FuturesUnordered<Task>,
    /// The number of requests in `calls`, plus the tasks that have a single answer.
    open: usize,
    /// The live queries in `tasks`, by their IDs.
    live: BTreeMap<String, LiveQuery>,
    /// Used only for a backend.
    triggers: Triggers,
    claims: ClaimsState,
}

/// Whether new requests may run with the route's claims.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClaimsState {
    Current,
    /// A new token is being checked, and might lack some of them.
    InDoubt,
    /// The socket ends once its open requests are answered.
    Outdated,
}

/// A live query that has started.
enum Following {
    Service { live: Live, identity: RenewableIdentity },
    Backend(BackendLive),
}

struct LiveQuery {
    /// `None` once the query has been cancelled.
    cancel: Option<oneshot::Sender<()>>,
    _arguments: Charge,
}

/// The result of a task.
enum Done {
    Answered {
        answer: String,
    },
    /// A renewal has succeeded or failed.
    Renewed {
        answer: String,
        has_other_claims: bool,
    },
    /// An upgrade has changed the claims that calls must carry.
    ClaimsOutdated,
    /// A live query has a new answer, and continues.
    Live {
        id: String,
        answer: String,
        live: Box<Following>,
        cancelled: oneshot::Receiver<()>,
    },
    /// The live query was cancelled, or has failed.
    LiveEnded {
        id: String,
        error: Option<ApiError>,
    },
}

impl Work {
    pub(super) fn new(route: Arc<Route>, kind: Kind, identity: RenewableIdentity, version: Version) -> Self {
        let (tasks, watched) = (FuturesUnordered::<Task>::new(), identity.clone());
        tasks.push(Box::pin(async move {
            watched.claims_outdated().await;
            Done::ClaimsOutdated
        }));
        let (live, claims) = (BTreeMap::new(), ClaimsState::Current);
        Self {
            route,
            kind,
            identity,
            version,
            calls: None,
            tasks,
            open: 0,
            live,
            triggers: Triggers::default(),
            claims,
        }
    }

    /// Whether the client may send more.
    pub(super) fn has_room(&self) -> bool {
        self.open < MAX_OPEN && self.claims == ClaimsState::Current
    }

    /// Starts the request in a message. Returns the answer if it is available immediately.
    pub(super) fn begin(&mut self, text: &str) -> Option<String> {
        let ClientMessage { id, request } = ClientMessage::parse(text);
        let invalid = |reason| ApiError::new(StatusCode::BAD_REQUEST, reason);
        let begun = match request {
            ClientRequest::Ping => return Some(messages::done(&id)),
            ClientRequest::Invalid(reason) => Err(invalid(reason)),
            ClientRequest::Cancel => {
                // If the query has just ended, its last answer is already pending.
                let cancel = self.live.get_mut(&id).and_then(|live| live.cancel.take());
                cancel.map(|cancel| cancel.send(()));
                Ok(())
            }
            ClientRequest::Live { function, arguments } => self.begin_live(&id, text.len(), function, arguments),
            ClientRequest::Query { function, arguments } => self.begin_query(&id, text.len(), function, arguments),
            ClientRequest::Renew { token } => self.begin_renewal(&id, token),
            ClientRequest::Call(Call { function, arguments, is_ephemeral, answered }) => {
                let admit = |arguments| Ok((arguments, self.route.limits.request(text.len())?));
                let admitted = arguments.map_err(invalid).and_then(admit);
                self.queue(&id, Request::Call(calls::Call { function, admitted, is_ephemeral, answered }));
                Ok(())
            }
            ClientRequest::Resume(resumption) => {
                self.queue(&id, Request::Resume(resumption));
                Ok(())
            }
        };
        begun.err().map(|error| messages::error(&id, &error))
    }

    fn queue(&mut self, id: &str, request: Request) {
        self.open += 1;
        self.calls
            .get_or_insert_with(|| Calls::start(Arc::clone(&self.route), self.kind, self.version))
            .add(id.to_owned(), request);
    }

    fn begin_live(&mut self, id: &str, bytes: usize, function: String, arguments: CompactJson) -> Result<(), ApiError> {
        if self.live.contains_key(id) {
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "another live query on this socket has this id"));
        }
        let max = if self.identity.is_anonymous() { MAX_ANONYMOUS_LIVE } else { MAX_LIVE };
        if self.live.len() >= max {
            return Err(ApiError::too_much(format!("a socket has at most {max} live queries")));
        }
        let (cancel, mut cancelled) = oneshot::channel();
        self.live
            .insert(id.to_owned(), LiveQuery { cancel: Some(cancel), _arguments: self.route.limits.bytes(bytes)? });
        let (id, route, version) = (id.to_owned(), Arc::clone(&self.route), self.version);
        let kind = self.kind;
        let identity = self.identity.clone();
        let triggers = self.triggers.clone();
        self.tasks.push(Box::pin(async move {
            let beginning = async {
                let live = match (kind, version) {
                    (Kind::Backend, _) => {
                        let request = backend::data(backend::QUERY, &function, &arguments)?;
                        return triggers.follow(&route, request).await.map(Following::Backend);
                    }
                    // Clients of this version do not fail over, so the query waits longer for the cluster.
                    (Kind::Service, Version::First) => route.service().await?.live_text(&function, arguments).await?,
                    (Kind::Service, Version::Second) => route.live(&function, arguments).await?,
                };
                Ok(Following::Service { live, identity })
            };
            let begun = tokio::select! {
                begun = beginning => begun,
                Ok(()) = &mut cancelled => return Done::live_cancelled(id),
            };
            match begun {
                Ok(live) => next_live(id, Box::new(live), cancelled).await,
                Err(error) => Done::live_failed(id, error),
            }
        }));
        Ok(())
    }

    fn begin_query(
        &mut self,
        id: &str,
        bytes: usize,
        function: String,
        arguments: CompactJson,
    ) -> Result<(), ApiError> {
        let route = Arc::clone(&self.route);
        let kind = self.kind;
        let answering = self.answer_once(id, bytes, async move {
            match kind {
                Kind::Service => {
                    route.service().await?.query_text(&function, arguments).await?.map_err(ApiError::returned)
                }
                Kind::Backend => {
                    let request = backend::data(backend::QUERY, &function, &arguments)?;
                    Ok(backend::result(&route.session().query(request).await?))
                }
            }
        })?;
        self.tasks.push(Box::pin(async { Done::Answered { answer: answering.await } }));
        Ok(())
    }

    fn begin_renewal(&mut self, id: &str, token: String) -> Result<(), ApiError> {
        let (identity, renewed) = (self.identity.clone(), self.identity.clone());
        let answering =
            self.answer_once(id, token.len(), async move { identity.renew(&token).await.map(|()| "null".to_owned()) })?;
        if self.route.claims.get().is_some() {
            self.claims = ClaimsState::InDoubt;
        }
        self.tasks.push(Box::pin(async move {
            Done::Renewed { answer: answering.await, has_other_claims: renewed.has_other_claims().await }
        }));
        Ok(())
    }

    /// Counts a request that has a single answer, and charges `bytes` for it. The future yields the answer.
    fn answer_once<W: Future<Output = Result<String, ApiError>>>(
        &mut self,
        id: &str,
        bytes: usize,
        work: W,
    ) -> Result<impl Future<Output = String> + use<W>, ApiError> {
        let (id, permit) = (id.to_owned(), self.route.limits.request(bytes)?);
        self.open += 1;
        Ok(async move {
            let answer = match work.await {
                Ok(result) => messages::result(&id, None, &result),
                Err(error) => messages::error(&id, &error),
            };
            drop(permit);
            answer
        })
    }

    /// Waits for the next message for the client, or for the reason to end the socket. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<String, End> {
        while self.claims != ClaimsState::Outdated || self.open > 0 {
            let done = tokio::select! {
                Some(done) = self.tasks.next() => done,
                Some(output) = OptionFuture::from(self.calls.as_mut().map(Calls::next)) => match output {
                    Output::Answer(answer) => Done::Answered { answer },
                    Output::Notice(notice) => return Ok(notice),
                    Output::End(end) => return Err(end),
                },
                else => std::future::pending().await,
            };
            if let Some(message) = self.message(done) {
                return message;
            }
        }
        Err(End::OtherClaims)
    }

    fn message(&mut self, done: Done) -> Option<Result<String, End>> {
        Some(match done {
            Done::Answered { answer } => {
                self.open -= 1;
                Ok(answer)
            }
            Done::Renewed { answer, has_other_claims } => {
                self.open -= 1;
                let is_outdated = has_other_claims || self.claims == ClaimsState::Outdated;
                self.claims = if is_outdated { ClaimsState::Outdated } else { ClaimsState::Current };
                Ok(answer)
            }
            Done::ClaimsOutdated => {
                self.claims = ClaimsState::Outdated;
                return None;
            }
            Done::Live { id, answer, live, cancelled } => {
                self.tasks.push(Box::pin(next_live(id, live, cancelled)));
                Ok(answer)
            }
            Done::LiveEnded { id, error } => {
                self.live.remove(&id);
                let is_unavailable = |error: &ApiError| error.status() == StatusCode::SERVICE_UNAVAILABLE;
                match error {
                    None => Ok(messages::cancelled(&id)),
                    Some(error) if self.version >= Version::Second && is_unavailable(&error) => Err(End::Unreachable),
                    Some(error) => Ok(messages::ended(&id, &error)),
                }
            }
        })
    }

    /// Closes the session after the client is done, which deletes its ephemeral data.
    pub(super) async fn close(self) {
        drop(self.tasks);
        if let Some(calls) = self.calls {
            calls.close().await;
        }
    }
}

impl Done {
    fn live_cancelled(id: String) -> Self {
        Self::LiveEnded { id, error: None }
    }

    fn live_failed(id: String, error: ApiError) -> Self {
        Self::LiveEnded { id, error: Some(error) }
    }
}

impl Following {
    /// Waits for the next answer to the query with this ID, or for its end.
    async fn next(&mut self, id: &str) -> Result<String, Done> {
        let failed = |error| Done::live_failed(id.to_owned(), error);
        match self {
            Self::Service { live, identity } => match live.next_json().await {
                Ok((index, Ok(json))) => Ok(messages::result(id, Some(index), &json)),
                Ok((_, Err(json))) => Ok(messages::error(id, &ApiError::returned(json))),
                Err(error) if is_recoverable(&error) => Ok(messages::error(id, &error.into())),
                Err(error) if identity.outdated_claims_explain(&error).await => Err(Done::ClaimsOutdated),
                Err(error) => Err(failed(error.into())),
            },
            Self::Backend(live) => Ok(match live.next().await.map_err(failed)? {
                Ok((index, result)) => messages::result(id, Some(index), &result),
                Err(refusal) => messages::error(id, &refusal),
            }),
        }
    }
}

async fn next_live(id: String, mut live: Box<Following>, mut cancelled: oneshot::Receiver<()>) -> Done {
    let next = tokio::select! {
        next = live.next(&id) => next,
        Ok(()) = &mut cancelled => return Done::live_cancelled(id),
    };
    match next {
        Ok(answer) => Done::Live { id, answer, live, cancelled },
        Err(end) => end,
    }
}
