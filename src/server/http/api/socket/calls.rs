//! The calls on a socket, and their session. Calls are numbered and answered in the order of their messages.
//!
//! This runs in a separate task, because it can block on the cluster. The socket is still read meanwhile, so the node
//! notices a client that abandons it, and cancels that client's attempt to resume.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::close_code;
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::client::{Ending, Notice, PendingWrite, Prepared, SessionFailure};
use crate::interface::json::CompactJson;
use crate::machine::Kind;
use crate::protocol::RequestError;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::limits::RequestPermit;
use crate::server::http::api::socket::backend;
use crate::server::http::api::socket::messages::{self, Resumption};
use crate::server::http::api::socket::outcome::{Answer, NumberedCall, Unanswered, settle_command};
use crate::server::http::api::socket::protocol::{End, MAX_OPEN, Version};
use crate::server::http::api::socket::session::SocketSession;
use crate::server::http::problem_type::ProblemType;
use crate::util::task;

/// How long the cached interface is used. A call encoded with a stale one after an upgrade is refused, and changes
/// nothing.
const MAX_INTERFACE_AGE: Duration = Duration::from_secs(2);

/// How long a node tries to resume a session. The client must have time left to try another node.
const MAX_RESUME: Duration = Duration::from_secs(4);

/// How long a node tries to run the last calls and close the session. After that, the session is left to expire.
const MAX_CLOSE: Duration = Duration::from_secs(10);

/// A request that needs the session.
pub(super) enum Request {
    Call(Call),
    Resume(Resumption),
}

pub(super) struct Call {
    pub(super) function: String,
    /// The arguments with their permit, or why the call is refused.
    pub(super) admitted: Result<(CompactJson, RequestPermit), ApiError>,
    pub(super) is_ephemeral: bool,
    pub(super) answered: Option<u64>,
}

/// A message from the task to the socket.
pub(super) enum Output {
    /// The answer to the oldest request.
    Answer(String),
    /// A message about the session.
    Notice(String),
    End(End),
}

/// The socket's side of the task. Dropping it leaves the session to another socket.
pub(super) struct Calls {
    requests: mpsc::Sender<(String, Request)>,
    outputs: mpsc::Receiver<Output>,
    task: JoinSet<()>,
}

impl Calls {
    pub(super) fn start(route: Arc<Route>, kind: Kind, version: Version) -> Self {
        let ((requests, receiver), (sender, outputs)) = (mpsc::channel(MAX_OPEN), mpsc::channel(1));
        let answers = FuturesOrdered::new();
        let state =
            Task { route, kind, version, session: None, interface_known_at: Instant::now(), answers, outputs: sender };
        let mut task = JoinSet::new();
        task.spawn(task::boxed(state.run(receiver)));
        Self { requests, outputs, task }
    }

    /// Queues a request. At most [`MAX_OPEN`] may be unanswered.
    pub(super) fn add(&self, id: String, request: Request) {
        // This fails only if the task has ended, which its last output reports.
        let _ = self.requests.try_send((id, request));
    }

    /// Waits for the next output. Cancel safe.
    pub(super) async fn next(&mut self) -> Output {
        self.outputs.recv().await.unwrap_or_else(|| Output::End(End::failed("the session has failed")))
    }

    /// Runs the queued calls, and then closes the session, which deletes its ephemeral data.
    pub(super) async fn close(self) {
        let Self { requests, outputs, mut task } = self;
        drop((requests, outputs));
        let _ = timeout(MAX_CLOSE, task.join_next()).await;
    }
}

type PendingAnswer = Pin<Box<dyn Future<Output = Result<String, Unanswered>> + Send>>;

struct Task {
    route: Arc<Route>,
    kind: Kind,
    version: Version,
    /// Opened by the first call, or resumed.
    session: Option<SocketSession>,
    interface_known_at: Instant,
    answers: FuturesOrdered<PendingAnswer>,
    outputs: mpsc::Sender<Output>,
}

impl Task {
    async fn run(mut self, mut requests: mpsc::Receiver<(String, Request)>) {
        let end = self.serve(&mut requests).await;
        if let Some(session) = self.session.take().filter(|_| end.closes_session()) {
            session.close().await;
        }
        self.send(Output::End(end)).await;
    }

    async fn serve(&mut self, requests: &mut mpsc::Receiver<(String, Request)>) -> End {
        while self.session.is_none() {
            if let Err(end) = self.step(requests).await {
                return end;
            }
        }
        // Clients of the first version would abandon the session if no node can reach the cluster.
        let session = self.session.as_ref().filter(|_| self.version >= Version::Second);
        let unreachable = OptionFuture::from(session.map(SocketSession::unreachable));
        let serving = async {
            loop {
                if let Err(end) = self.step(requests).await {
                    return end;
                }
            }
        };
        tokio::select! {
            end = serving => end,
            Some(()) = unreachable => End::Unreachable,
        }
    }

    /// Handles the next answer, notice or request.
    async fn step(&mut self, requests: &mut mpsc::Receiver<(String, Request)>) -> Result<(), End> {
        let has_calls = !self.answers.is_empty();
        let notice = OptionFuture::from(self.session.as_mut().map(|session| session.notice(has_calls)));
        tokio::select! {
            biased;
            Some(answer) = self.answers.next() => self.answer(answer).await,
            Some(notice) = notice => self.notice(notice.map_err(End::failed)?).await,
            request = requests.recv() => match request.ok_or(End::Closed)? {
                (id, Request::Call(call)) => match self.kind {
                    Kind::Service => self.call(id, call).await,
                    Kind::Backend => self.write(id, call).await,
                },
                (id, Request::Resume(resumption)) => {
                    let resumed = self.resume(&resumption).await;
                    let answer = resumed.map_or_else(|error| messages::error(&id, &error), |()| messages::done(&id));
                    self.answers.push_back(std::future::ready(Ok(answer)).boxed());
                    Ok(())
                }
            },
        }
    }

    async fn answer(&mut self, answer: Result<String, Unanswered>) -> Result<(), End> {
        let answer = answer.map_err(|unanswered| match unanswered {
            Unanswered::Unsettled(reason) => End::failed(reason),
            Unanswered::Gap(reason) => End::Gap(reason),
        })?;
        self.send(Output::Answer(answer)).await;
        Ok(())
    }

    async fn notice(&mut self, notice: Notice) -> Result<(), End> {
        let state = match notice {
            Notice::Ended(ending) => {
                self.send_last_answers().await;
                return Err(End::failed(format!("the session {ending}")));
            }
            Notice::Suspended => "suspended",
            Notice::Resumed => "resumed",
            // Live queries do not use this session.
            Notice::Fired { .. } => return Ok(()),
        };
        self.send(Output::Notice(messages::session(state))).await;
        Ok(())
    }

    async fn send(&mut self, output: Output) {
        // A client that has closed the socket wants no more answers.
        let _ = self.outputs.send(output).await;
    }

    async fn resume(&mut self, resumption: &Resumption) -> Result<(), ApiError> {
        if self.session.is_some() {
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "this socket has a session: use another one to resume"));
        }
        let resumed = timeout(MAX_RESUME, SocketSession::resume(&self.route, resumption)).await;
        let resumed = resumed.unwrap_or(Err(SessionFailure::Timeout { after: MAX_RESUME, trouble: None }));
        self.session = Some(resumed.map_err(not_resumed)?);
        Ok(())
    }

    /// Assigns a call its number. The first call that is not refused opens the session; earlier calls get no number.
    async fn call(&mut self, id: String, call: Call) -> Result<(), End> {
        let Call { function, admitted, is_ephemeral, answered } = call;
        let (prepared, permit) = match admitted {
            Ok((arguments, permit)) => (self.prepare(&function, arguments).await, Some(permit)),
            Err(error) => (Err(error), None),
        };
        if let Err(error) = self.open_unless_refused(prepared.as_ref().err()).await {
            return self.answer(Ok(messages::error(&id, &error))).await;
        }

        // The placeholder is empty, which is never a valid call.
        let data = prepared.as_ref().map(|prepared| prepared.data.clone()).unwrap_or_default();
        let (pending, is_retry) = self.submit(data, is_ephemeral && prepared.is_ok(), answered).await?;
        let call = NumberedCall { route: Arc::clone(&self.route), function, prepared, is_retry };
        self.await_answer(id, call.settle(pending), permit);
        Ok(())
    }

    /// Like [`call`](Self::call), for a backend. Any bytes can be its command, so there is no placeholder, and a refusal
    /// within the session ends the socket.
    async fn write(&mut self, id: String, call: Call) -> Result<(), End> {
        let Call { function, admitted, is_ephemeral, answered } = call;
        let command = admitted
            .and_then(|(arguments, permit)| Ok((backend::data(backend::WRITE, &function, &arguments)?, permit)));
        if let Err(error) = self.open_unless_refused(command.as_ref().err()).await {
            return self.answer(Ok(messages::error(&id, &error))).await;
        }

        let (data, permit) = match command {
            Ok(command) => command,
            Err(error) => {
                self.send_last_answers().await;
                let reason = error.detail().to_owned();
                let may_pass_later = error.status() == StatusCode::TOO_MANY_REQUESTS;
                return Err(if may_pass_later { End::ByNode(close_code::AGAIN, reason) } else { End::Gap(reason) });
            }
        };
        let (pending, is_retry) = self.submit(data, is_ephemeral, answered).await?;
        self.await_answer(id, settle_command(pending, is_retry), Some(permit));
        Ok(())
    }

    /// Opens the session if there is none yet. Without a session, the `refusal` of a call is its answer.
    async fn open_unless_refused(&mut self, refusal: Option<&ApiError>) -> Result<(), ApiError> {
        if self.session.is_some() {
            return Ok(());
        }
        refusal.cloned().map_or(Ok(()), Err)?;

        let session = SocketSession::open(&self.route).await?;
        self.send(Output::Notice(session.opened())).await;
        self.session = Some(session);
        Ok(())
    }

    /// Queues the next call of the open session. Also returns whether it might be a retry.
    async fn submit(
        &mut self,
        data: Bytes,
        is_ephemeral: bool,
        answered: Option<u64>,
    ) -> Result<(PendingWrite, bool), End> {
        let session = self.session.as_mut().expect("the first call has opened it");
        session.note_answered(answered).map_err(End::failed)?;
        let pending = session.submit(data, is_ephemeral).await.map_err(End::failed)?;
        Ok((pending, session.is_retry()))
    }

    fn await_answer(
        &mut self,
        id: String,
        settled: impl Future<Output = Result<Answer, Unanswered>> + Send + 'static,
        permit: Option<RequestPermit>,
    ) {
        self.answers.push_back(Box::pin(async move {
            let answer = settled.await?;
            drop(permit);
            Ok(match answer {
                Ok((index, result)) => messages::result(&id, Some(index), &result),
                Err(error) => messages::error(&id, &error),
            })
        }));
    }

    /// Sends the answers that can still be had, before the socket ends.
    async fn send_last_answers(&mut self) {
        loop {
            // Such calls wait for an acknowledgement, but no further request is read.
            let held_back = OptionFuture::from(self.session.as_ref().map(SocketSession::held_back));
            let answer = tokio::select! {
                biased;
                answer = self.answers.next() => answer,
                Some(()) = held_back => None,
            };
            let Some(Ok(answer)) = answer else { return };
            self.send(Output::Answer(answer)).await;
        }
    }

    /// Encodes a call. An upgrade might have changed the interface since it was last fetched.
    async fn prepare(&mut self, function: &str, arguments: CompactJson) -> Result<Prepared, ApiError> {
        let service = self.route.service().await?;
        if self.interface_known_at.elapsed() >= MAX_INTERFACE_AGE {
            service.refresh().await?;
            self.interface_known_at = Instant::now();
        }
        Ok(service.prepare_text(function, arguments)?)
    }
}

/// Maps a failure to resume. Status 410 is final, so it is reserved for sessions that the cluster has ended.
fn not_resumed(failure: SessionFailure) -> ApiError {
    match failure {
        SessionFailure::Ended(Ending::Closed | Ending::Expired) => ApiError::new(StatusCode::GONE, failure.to_string()),
        SessionFailure::Failed(error) | SessionFailure::Ended(Ending::Refused(error)) => match error {
            RequestError::NotYourSession => ApiError::new(StatusCode::FORBIDDEN, error.to_string()),
            RequestError::Superseded => {
                ApiError::new(StatusCode::CONFLICT, error.to_string()).with_type(ProblemType::SessionMoved)
            }
            error if error.is_of_orphan() => ApiError::new(StatusCode::GONE, error.to_string()),
            error => error.into(),
        },
        failure => failure.into(),
    }
}
