//! Sessions: writes that run exactly once and in order, ephemeral data, and triggers.
//!
//! A session lives in the replicated state, and its leader serves it on a stream. When the stream ends, the client
//! attaches the session to a new one, sends unanswered requests again, and arms its triggers again.
//!
//! | file | content |
//! |---|---|
//! | `state` | the session's state: unanswered calls, triggers, keepalive; no I/O and no clock |
//! | `writes`, `watches`, `keepalive` | its parts: numbered writes, armed triggers, pings and the timeout |
//! | `outstanding` | a queue of numbered items, for writes and their callers |
//! | `shared` | the state behind a lock: passes calls, frames and the time to it, and sends its frames |
//! | `attachment` | a stream to one node |
//! | `task` | keeps a stream to the leader and delivers notices |
//! | `standby` | a thread that pings while the task's runtime is blocked |
//! | `follow`, `scoped` | on top of a session: a query that is asked again after each change; closing on drop |
//!
//! With a thousand sessions, little of a session is in the CPU caches when it is needed, so cache misses cost more than
//! the computation. The data that a write needs is therefore stored together, and rarely used data is boxed.

mod attachment;
mod failure;
mod follow;
pub(super) mod indexed;
mod keepalive;
pub(super) mod light;
mod limits;
mod link;
mod notice;
mod outstanding;
mod scoped;
mod shared;
mod standby;
mod state;
mod task;
#[cfg(test)]
mod tests;
mod watches;
mod writes;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

pub use failure::{Ending, SessionFailure};
pub use follow::Follow;
pub(in crate::client) use follow::{Answer, AnswerDigest, ArmedTrigger};
pub use limits::{MAX_UNANSWERED_BYTES, MAX_UNANSWERED_QUERIES, MAX_UNANSWERED_WRITES};
pub use notice::{Notice, Watched};
pub(crate) use scoped::ScopedSession;
pub(in crate::client) use shared::SessionStatus;

use crate::client::boxed::SyncFuture;
use crate::client::routing::retry::{CallKind, Cause, is_transient};
use crate::client::{Client, SessionOptions, Written, deadline};
use crate::protocol::{MAX_DATA_BYTES, SessionSecret, TriggerId};
use crate::transport::Backoff;
use crate::types::{PeerId, SessionId};
use shared::{PendingCall, SharedSession};
use task::{SessionConfig, Task};

/// The pauses before a refused query is retried.
const QUERY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(400));

/// A session with a cluster: writes that run exactly once, ephemeral data, and triggers.
///
/// ```no_run
/// # async fn example(client: zraft::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use zraft::client::{Notice, Session};
///
/// let peers = vec!["lock@10.0.0.1:7400".parse()?, "lock@10.0.0.2:7400".parse()?];
/// let (session, mut notices) = Session::connect(client, peers, Duration::from_secs(10)).await?;
/// session.write_ephemeral("lock the door").await?;
/// let door = session.query_watch("who has the door?").await?;
/// println!("{:?} has the door as of index {}", door.reply, door.index);
/// while let Some(notice) = notices.next().await {
///     match notice {
///         Notice::Fired { trigger, reason } if trigger == door.trigger => println!("query again: {reason}"),
///         Notice::Fired { .. } => {}
///         Notice::Suspended => println!("stop: the session may have expired, and the lock with it"),
///         Notice::Resumed => println!("continue: the session did not expire, so the lock was held all the time"),
///         Notice::Ended(ending) => println!("the session {ending}, and the lock is released"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// - *Writes* run exactly once and in the order in which they were submitted, whatever happens to nodes and
///   connections. Up to [`MAX_UNANSWERED_WRITES`] may be unanswered; further ones wait.
/// - *Ephemeral data* is removed when the session ends: when the client closes it, or when the cluster has not heard
///   from the client for the session's timeout. A lost connection does not end the session: a background task finds the
///   leader and continues there. Neither does a blocked runtime: a thread of the library then pings the cluster.
/// - *Triggers* fire once, when the data that a query has read has changed or may have changed. They arrive as
///   [`Notices`]. [`follow`](Self::follow) handles them for you.
/// - *Dropping a call's future* stops the waiting. A write that was submitted still runs, once. If a query is dropped
///   just as its answer arrives, its trigger may stay armed: ignore its notice.
/// - *Dropping the session* without [`close`](Self::close) lets it expire. Unanswered writes then run once or not at
///   all.
///
/// To share a session between tasks, put it in an [`Arc`].
pub struct Session {
    shared: Arc<SharedSession>,
    status: watch::Receiver<SessionStatus>,
    /// A permit for each byte of unanswered writes.
    write_permits: Arc<Semaphore>,
    /// A permit for each unanswered query.
    query_permits: Arc<Semaphore>,
    request_timeout: Duration,
    secret: SessionSecret,
    /// False for a [handle](Self::handle).
    is_owner: bool,
}

/// The credentials with which another program can resume a session: see [`Session::resume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTicket {
    /// The session.
    pub session: SessionId,
    /// Its secret. Only the identity that opened the session can use it.
    pub secret: SessionSecret,
}

/// Receives the notices of a session, in order. Drop it if you do not need them.
///
/// At most [`MAX_TRIGGERS`](crate::protocol::MAX_TRIGGERS) and two notices are unread, because a fired trigger counts
/// towards that limit until its notice is read.
pub struct Notices {
    receiver: mpsc::Receiver<Notice>,
}

impl Notices {
    /// Waits for the next notice. Returns `None` after the session has ended or was dropped. Cancel safe.
    pub async fn next(&mut self) -> Option<Notice> {
        self.receiver.recv().await
    }
}

/// A submitted write. Await it for the answer. Dropping it discards the answer, but the write still runs.
pub struct PendingWrite {
    answer: oneshot::Receiver<Result<Written, SessionFailure>>,
}

impl Future for PendingWrite {
    type Output = Result<Written, SessionFailure>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(answer.unwrap_or(Err(SessionFailure::Dropped)))
    }
}

impl Session {
    /// Opens a session. It expires if the cluster does not hear from this client for `timeout`. One reachable peer is
    /// enough: the session learns the others, and follows the cluster when they change.
    ///
    /// # Errors
    /// [`SessionFailure::AllFailed`], [`SessionFailure::Failed`], [`SessionFailure::NoPeers`] or
    /// [`SessionFailure::Timeout`]. If a session was opened nevertheless, it expires by itself.
    pub async fn connect(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
    ) -> Result<(Self, Notices), SessionFailure> {
        Self::connect_with(client, peers, timeout, SessionOptions::default()).await
    }

    /// Like [`Session::connect`], with other timeouts for calls and attempts.
    ///
    /// # Errors
    /// The same as [`Session::connect`].
    pub async fn connect_with(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
        options: SessionOptions,
    ) -> Result<(Self, Notices), SessionFailure> {
        Self::start(SessionConfig::new(client, peers, timeout, options), None).await
    }

    /// Like [`Session::connect_with`], for a session without ephemeral data, which its owner replaces when it has expired.
    pub(in crate::client) async fn connect_replaceable(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
        options: SessionOptions,
    ) -> Result<(Self, Notices), SessionFailure> {
        let config = SessionConfig::new(client, peers, timeout, options);
        Self::start(SessionConfig { has_standby: false, ..config }, None).await
    }

    /// Like [`Session::connect`], for a session that will move between programs, in epoch 0: see
    /// [`resume_in_epoch`](Self::resume_in_epoch).
    ///
    /// # Errors
    /// The same as [`Session::connect`].
    pub async fn connect_in_first_epoch(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
    ) -> Result<(Self, Notices), SessionFailure> {
        let config = SessionConfig::new(client, peers, timeout, SessionOptions::default());
        Self::start(SessionConfig { epoch: Some(0), ..config }, None).await
    }

    /// Resumes a session that another program opened with the same identity and timeout. That program then loses the
    /// session. `answered` is the number of the session's writes that are complete: the next write here follows them.
    /// If that write was sent before, it must be identical, and gets the first reply.
    ///
    /// # Errors
    /// The same as [`Session::connect`]; [`SessionFailure::Ended`] if the session has ended.
    pub async fn resume(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
        SessionTicket { session, secret }: SessionTicket,
        answered: u64,
    ) -> Result<(Self, Notices), SessionFailure> {
        let config = SessionConfig::new(client, peers, timeout, SessionOptions::default());
        Self::start(SessionConfig { secret, resumes: Some(session), ..config }, Some(answered)).await
    }

    /// Like [`Session::resume`], but fences off programs with a lower epoch. Without epochs, a program that was
    /// partitioned takes the session back when it reaches the cluster again. Give each program a higher epoch than its
    /// predecessor.
    ///
    /// # Errors
    /// The same as [`Session::resume`]; [`RequestError::Superseded`](crate::protocol::RequestError::Superseded) if a
    /// higher epoch has the session.
    pub async fn resume_in_epoch(
        client: Client,
        peers: Vec<PeerId>,
        timeout: Duration,
        SessionTicket { session, secret }: SessionTicket,
        answered: u64,
        epoch: u64,
    ) -> Result<(Self, Notices), SessionFailure> {
        let config = SessionConfig::new(client, peers, timeout, SessionOptions::default());
        let config = SessionConfig { secret, resumes: Some(session), epoch: Some(epoch), ..config };
        Self::start(config, Some(answered)).await
    }

    #[inline(never)]
    fn start(
        config: SessionConfig,
        answered: Option<u64>,
    ) -> SyncFuture<'static, Result<(Self, Notices), SessionFailure>> {
        Box::pin(async move {
            let SessionConfig { options, timeout_ms, secret, .. } = config;
            let (notifier, receiver) = mpsc::channel(1);
            let (publisher, status) = watch::channel(SessionStatus::default());
            let shared = Arc::new(SharedSession::new(timeout_ms, options.request_timeout, publisher));
            if let Some(answered) = answered {
                shared.lock().resume_after(answered);
            }
            let standby = Task::new(config, Arc::clone(&shared), notifier).spawn();

            let session = Self {
                shared,
                status,
                write_permits: Arc::new(Semaphore::new(MAX_UNANSWERED_BYTES)),
                query_permits: Arc::new(Semaphore::new(MAX_UNANSWERED_QUERIES)),
                request_timeout: options.request_timeout,
                secret,
                is_owner: true,
            };
            session.wait_until(|status| status.session.is_some()).await?;
            if let Some(standby) = standby {
                standby.start(session.status.clone());
            }
            Ok((session, Notices { receiver }))
        })
    }

    /// Returns a further handle to the session. Its calls fail once the owner has dropped the session.
    pub(in crate::client) fn handle(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            status: self.status.clone(),
            write_permits: Arc::clone(&self.write_permits),
            query_permits: Arc::clone(&self.query_permits),
            is_owner: false,
            ..*self
        }
    }

    /// Gives up the promise that no write is left out: one that would miss its timeout fails as not applied.
    pub(in crate::client) fn drop_late_writes(&self) {
        self.shared.lock().drops_late_writes = true;
    }

    /// Declares that the session holds something that others can take away, and that a task watches for that. The
    /// session is then suspended if that task cannot run for the session's timeout.
    pub(in crate::client) fn set_revocable(&self) {
        self.shared.lock().is_revocable = true;
    }

    /// Returns the session's ID.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.status.borrow().session.unwrap_or_default()
    }

    /// Returns the ticket with which another program can [resume](Self::resume) the session. Once one does, the session
    /// ends here with [`RequestError::Superseded`](crate::protocol::RequestError::Superseded), and continues there.
    /// A blocked runtime would miss that, so blocking it for the session's timeout now suspends the session.
    #[must_use]
    pub fn ticket(&self) -> SessionTicket {
        self.shared.lock().may_move = true;
        SessionTicket { session: self.id(), secret: self.secret }
    }

    /// Makes the cluster keep the replies to all writes after the first `answered` ones, for a program that resumes the
    /// session. Call it again as the number grows: at most [`MAX_UNANSWERED_WRITES`] replies are kept, and further
    /// writes wait.
    pub fn keep_replies_after(&self, answered: u64) {
        self.shared.keep_replies_after(answered);
    }

    /// Whether writes are blocked until [`keep_replies_after`](Self::keep_replies_after) is called with a higher
    /// number.
    #[cfg(feature = "server")]
    pub(crate) fn is_held_back(&self) -> bool {
        self.shared.lock().state.is_held_back()
    }

    /// Returns whether the session may have expired: see [`Notice::Suspended`].
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.shared.refresh_status();
        self.status.borrow().is_in_doubt()
    }

    /// Waits until the session may have expired, or has ended: see [`Notice::Suspended`]. Cancel safe.
    pub async fn suspended(&self) {
        self.shared.refresh_status();
        // The sender lives as long as `shared`.
        let _ = self.status.clone().wait_for(SessionStatus::is_in_doubt).await;
    }

    /// Whether all further calls fail. It is true as soon as one has failed for that reason, unlike the status.
    pub(in crate::client) fn has_ended(&self) -> bool {
        self.shared.lock().has_ended()
    }

    /// Ends the session in this client, because no node will ever report its end.
    pub(in crate::client) fn abandon(&self, ending: Ending) {
        self.shared.abandon(ending);
    }

    /// Subscribes to the session's status.
    pub(in crate::client) fn status(&self) -> watch::Receiver<SessionStatus> {
        self.shared.refresh_status();
        self.status.clone()
    }

    /// Waits until the session is known to be alive.
    pub(in crate::client) async fn confirmed(&self) -> Result<(), SessionFailure> {
        self.shared.refresh_status();
        self.wait_until(|status| !status.is_suspended).await
    }

    /// Waits until the session, while still open, has not been served by any node for this long. That happens well
    /// before [`Notice::Suspended`], so there is time to move the session to a program that can reach the cluster.
    pub fn unreachable_for(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        let mut status = self.status.clone();
        let is_served = |status: &SessionStatus| status.is_attached || status.failure.is_some();
        async move {
            while status.wait_for(|status| !is_served(status)).await.is_ok() {
                if tokio::time::timeout(time, status.wait_for(is_served)).await.is_err() {
                    return;
                }
            }
            std::future::pending().await
        }
    }

    /// Runs a command, exactly once, and waits for the answer.
    ///
    /// # Errors
    /// [`SessionFailure`]. After [`SessionFailure::Unanswered`] the write stays queued and will still run, once.
    pub async fn write(&self, data: impl Into<Bytes>) -> Result<Written, SessionFailure> {
        self.write_and_wait(data.into(), false).await
    }

    /// Like [`Session::write`], but the backend removes what the command writes when the session ends.
    ///
    /// # Errors
    /// The same as [`Session::write`].
    pub async fn write_ephemeral(&self, data: impl Into<Bytes>) -> Result<Written, SessionFailure> {
        self.write_and_wait(data.into(), true).await
    }

    /// Queues a write and returns immediately, so that further writes can follow it without waiting for its answer.
    /// Await the returned [`PendingWrite`] for the answer; it has no timeout. This method itself waits only while the
    /// queue is full.
    ///
    /// # Errors
    /// [`SessionFailure`]. The write was not queued and will not run.
    pub async fn submit(&self, data: impl Into<Bytes>) -> Result<PendingWrite, SessionFailure> {
        self.submit_by(data.into(), false, self.deadline(), None).await
    }

    /// Like [`Session::submit`], but the backend removes what the command writes when the session ends.
    ///
    /// # Errors
    /// The same as [`Session::submit`].
    pub async fn submit_ephemeral(&self, data: impl Into<Bytes>) -> Result<PendingWrite, SessionFailure> {
        self.submit_by(data.into(), true, self.deadline(), None).await
    }

    async fn write_and_wait(&self, data: Bytes, is_ephemeral: bool) -> Result<Written, SessionFailure> {
        let deadline = self.deadline();
        self.submit_by(data, is_ephemeral, deadline, Some(deadline)).await?.await
    }

    /// Queues a write until `deadline`. The answer may have a deadline of its own.
    async fn submit_by(
        &self,
        data: Bytes,
        is_ephemeral: bool,
        deadline: Instant,
        answer_deadline: Option<Instant>,
    ) -> Result<PendingWrite, SessionFailure> {
        check_size(&data)?;
        let size = data.len().max(MAX_UNANSWERED_BYTES / MAX_UNANSWERED_WRITES);
        let is_droppable = || self.shared.lock().drops_late_writes;
        let permit = self.acquire(&self.write_permits, size, deadline, is_droppable).await?;
        let (sender, answer) = oneshot::channel();
        self.shared.write(data, is_ephemeral, PendingCall::new(sender, answer_deadline, permit))?;
        Ok(PendingWrite { answer })
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`SessionFailure`].
    pub async fn query(&self, request: impl Into<Bytes>) -> Result<Bytes, SessionFailure> {
        Ok(self.ask(request.into(), false).await?.reply)
    }

    /// Runs a query and arms a trigger on the data that the answer depends on. The trigger fires once, as a
    /// [`Notice::Fired`]. If the backend refuses the query, no trigger is armed.
    ///
    /// # Errors
    /// [`SessionFailure`].
    pub async fn query_watch(&self, request: impl Into<Bytes>) -> Result<Watched, SessionFailure> {
        self.ask(request.into(), true).await
    }

    async fn ask(&self, request: Bytes, watch: bool) -> Result<Watched, SessionFailure> {
        let (answer, ()) = self.ask_with(request, |request, caller| self.shared.query(request, watch, caller)).await?;
        answer.map_err(SessionFailure::Refused)
    }

    /// Sends a query with `send` until the leader has time to answer, or the time is up. Also returns the last result of
    /// `send`.
    async fn ask_with<T>(
        &self,
        request: Bytes,
        send: impl Fn(Bytes, PendingCall<Watched>) -> Result<T, SessionFailure>,
    ) -> Result<(Result<Watched, String>, T), SessionFailure> {
        check_size(&request)?;
        let deadline = self.deadline();
        let mut retries = 0;
        loop {
            let permit = self.acquire(&self.query_permits, 1, deadline, || true).await?;
            let (sender, answer) = oneshot::channel();
            let sent = send(request.clone(), PendingCall::new(sender, Some(deadline), permit))?;
            let refusal = match answer.await.unwrap_or(Err(SessionFailure::Dropped)) {
                Err(SessionFailure::Failed(error)) if is_transient(CallKind::Query, Cause::Refused(&error)) => error,
                Err(SessionFailure::Refused(reason)) => return Ok((Err(reason), sent)),
                answer => return Ok((Ok(answer?), sent)),
            };

            let pause = QUERY_BACKOFF.pause_after(retries);
            if Instant::now() + pause >= deadline {
                return Err(self.timeout_before(deadline, refusal.to_string()));
            }
            // Boxed because it is rare and large.
            Box::pin(sleep(pause)).await;
            retries += 1;
        }
    }

    /// Disarms a trigger and removes its unread notice. A notice that is just being delivered may still arrive.
    ///
    /// # Errors
    /// [`SessionFailure::Ended`].
    pub async fn disarm(&self, trigger: TriggerId) -> Result<(), SessionFailure> {
        self.shared.disarm(trigger)
    }

    /// Closes the session once all submitted writes are answered, which removes its ephemeral data. Further calls fail
    /// immediately, and followed queries end.
    ///
    /// # Errors
    /// [`SessionFailure::Timeout`]. The session keeps trying to close until it is dropped. [`SessionFailure::Dropped`]
    /// if its runtime has ended. [`SessionFailure::Failed`] if the session has ended, but the backend has failed to remove
    /// its data.
    pub async fn close(&self) -> Result<(), SessionFailure> {
        let was_open = self.shared.close().is_ok();
        let _closing = Closing(&self.shared);
        match self.wait_until(|_| false).await {
            Err(SessionFailure::Ended(Ending::Refused(error))) if error.is_of_orphan() => {
                Err(SessionFailure::Failed(error))
            }
            Err(SessionFailure::Ended(Ending::Closed | Ending::Expired)) => Ok(()),
            Err(SessionFailure::Ended(_)) if !was_open => Ok(()),
            result => result,
        }
    }

    /// Acquires this many permits for a call with this deadline.
    async fn acquire(
        &self,
        permits: &Arc<Semaphore>,
        count: usize,
        deadline: Instant,
        is_droppable: impl FnOnce() -> bool,
    ) -> Result<OwnedSemaphorePermit, SessionFailure> {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        if let Ok(permit) = Arc::clone(permits).try_acquire_many_owned(count) {
            return Ok(permit);
        }

        let reserve = if is_droppable() { deadline::leaders_share(self.request_timeout) } else { Duration::ZERO };
        // Boxed because few calls wait here, and the others' futures stay small.
        match Box::pin(timeout_at(deadline - reserve, Arc::clone(permits).acquire_many_owned(count))).await {
            Ok(permit) => Ok(permit.expect("it is never closed")),
            Err(_) => {
                let overload = || "the call was not sent, because too many others are waiting".to_owned();
                Err(self.timeout_before(deadline, self.trouble().unwrap_or_else(overload)))
            }
        }
    }

    /// The failure of a call that gives up now, which can be before its deadline.
    fn timeout_before(&self, deadline: Instant, trouble: String) -> SessionFailure {
        let after = self.request_timeout.saturating_sub(deadline.saturating_duration_since(Instant::now()));
        SessionFailure::Timeout { after, trouble: Some(trouble) }
    }

    fn deadline(&self) -> Instant {
        let now = Instant::now();
        now + deadline::limit(self.request_timeout, now)
    }

    fn trouble(&self) -> Option<String> {
        self.status.borrow().trouble.clone()
    }

    /// Waits until the session's status meets a condition, or fails if the session does.
    async fn wait_until(&self, is_met: impl Fn(&SessionStatus) -> bool) -> Result<(), SessionFailure> {
        let mut status = self.status.clone();
        let wait = async {
            let reached = status.wait_for(|status| is_met(status) || status.failure.is_some()).await;
            match reached.map(|status| status.failure.clone()) {
                Ok(None) => Ok(()),
                Ok(Some(failure)) => Err(failure),
                Err(_) => Err(SessionFailure::Dropped),
            }
        };
        let timeout = |_| Err(SessionFailure::Timeout { after: self.request_timeout, trouble: self.trouble() });
        timeout_at(self.deadline(), wait).await.unwrap_or_else(timeout)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.is_owner {
            self.shared.mark_dropped();
        }
    }
}

/// Marks a session as closed when the call to close it ends, also by a timeout or by being dropped.
struct Closing<'a>(&'a SharedSession);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.mark_closed();
    }
}

fn check_size(data: &Bytes) -> Result<(), SessionFailure> {
    if data.len() > MAX_DATA_BYTES {
        return Err(SessionFailure::TooLarge { size_bytes: data.len() });
    }
    Ok(())
}
