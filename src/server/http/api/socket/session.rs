//! The session of a socket. It outlives the socket, unless the client closes the socket deliberately.
//!
//! A client that has lost its socket opens another one, at any node, and presents the session's ticket. It then resends
//! its unanswered calls. The cluster recognizes them by their numbers, so each runs once, and keeps each reply until
//! the client has it. Calls are numbered in the order of their messages, across all sockets of the session.
//!
//! Each resumption has a higher epoch, which keeps a node that was cut off from taking the session back.

use std::time::Duration;

use bytes::Bytes;

use crate::client::session::MAX_UNANSWERED_WRITES;
use crate::client::{Notice, Notices, PendingWrite, Session, SessionFailure, SessionTicket};
use crate::protocol::SessionSecret;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::socket::messages::{self, Resumption};
use crate::types::SessionId;

/// The session expires if no node keeps it alive for this long.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a client has to resume the session. Nodes send a keepalive every 4 s.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// After this long without a leader, the client should try another node. A silent leader is detected within 6 s, which
/// leaves about half of the session's timeout to fail over.
pub(super) const MAX_UNREACHABLE: Duration = Duration::from_secs(2);

/// How long a client has to acknowledge answers that block its later calls.
const ACKNOWLEDGEMENT_WAIT: Duration = Duration::from_millis(500);

/// A session with the numbering of its calls.
pub(super) struct SocketSession {
    session: Session,
    notices: Notices,
    /// The number of the last call.
    last_call: u64,
    /// The client has the answers to the calls up to this number. `None` if it does not report that.
    answered: Option<u64>,
    /// Calls up to this number might be retries of calls that were sent on another socket.
    last_retry: u64,
}

impl SocketSession {
    pub(super) async fn open(route: &Route) -> Result<Self, SessionFailure> {
        let (client, peers) = route.for_session();
        let (session, notices) = Session::connect_in_first_epoch(client, peers, SESSION_TIMEOUT).await?;
        Ok(Self { session, notices, last_call: 0, answered: None, last_retry: 0 })
    }

    pub(super) async fn resume(route: &Route, resumption: &Resumption) -> Result<Self, SessionFailure> {
        let (client, peers) = route.for_session();
        let Resumption { ticket, calls, answered, epoch } = *resumption;
        let (session, notices) =
            Session::resume_in_epoch(client, peers, SESSION_TIMEOUT, ticket, answered, epoch).await?;
        Ok(Self { session, notices, last_call: answered, answered: None, last_retry: calls })
    }

    /// The message that gives the client its ticket.
    pub(super) fn opened(&self) -> String {
        messages::opened(self.session.id(), &ticket_text(self.session.ticket()), RESUME_TIMEOUT)
    }

    /// Records that the client has the answers up to this number. Fails if too many answers are unacknowledged.
    pub(super) fn note_answered(&mut self, answered: Option<u64>) -> Result<(), String> {
        self.answered = self.answered.max(answered);
        let Some(answered) = self.answered else { return Ok(()) };
        self.session.keep_replies_after(answered);
        if self.last_call.saturating_sub(answered) < MAX_UNANSWERED_WRITES as u64 {
            return Ok(());
        }
        Err(format!("at most {MAX_UNANSWERED_WRITES} answers are kept for a client: acknowledge them with 'answered'"))
    }

    /// Queues the next call. After a failure the socket must end, since the client counts the call.
    pub(super) async fn submit(&mut self, data: Bytes, is_ephemeral: bool) -> Result<PendingWrite, String> {
        let submitted =
            if is_ephemeral { self.session.submit_ephemeral(data).await } else { self.session.submit(data).await };
        self.last_call += 1;
        submitted.map_err(|failure| failure.to_string())
    }

    /// Whether the last call might be a retry of one that was sent on another socket.
    pub(super) fn is_retry(&self) -> bool {
        self.last_call <= self.last_retry
    }

    /// Waits until the cluster has been unreachable for so long that the client should try another node.
    pub(super) fn unreachable(&self) -> impl Future<Output = ()> + Send + use<> {
        self.session.unreachable_for(MAX_UNREACHABLE)
    }

    /// Waits for the next notice. Cancel safe.
    ///
    /// Fails if calls are blocked because the cluster holds the maximum number of unacknowledged answers. The socket
    /// must then close: a client that has sent all its calls acknowledges answers only when it resumes.
    pub(super) async fn notice(&mut self, has_calls: bool) -> Result<Notice, &'static str> {
        tokio::select! {
            Some(notice) = self.notices.next() => Ok(notice),
            () = held_back(&self.session), if has_calls => {
                Err("the cluster keeps no more answers for this session: resume it, and acknowledge answers with 'answered'")
            }
            // The last notice has been delivered.
            else => std::future::pending().await,
        }
    }

    /// Waits until calls are blocked, as for [`notice`](Self::notice).
    pub(super) async fn held_back(&self) {
        held_back(&self.session).await;
    }

    /// Closes the session, which deletes its ephemeral data.
    pub(super) async fn close(self) {
        if let Err(error) = self.session.close().await {
            tracing::debug!(%error, "the session of a WebSocket was not closed, and expires");
        }
    }
}

async fn held_back(session: &Session) {
    loop {
        tokio::time::sleep(ACKNOWLEDGEMENT_WAIT).await;
        if session.is_held_back() {
            return;
        }
    }
}

fn ticket_text(SessionTicket { session, secret }: SessionTicket) -> String {
    format!("{}.{:032x}", session.0, secret.0)
}

/// Parses a ticket from [`SocketSession::opened`].
pub(super) fn parse_ticket(text: &str) -> Option<SessionTicket> {
    let (session, secret) = text.split_once('.')?;
    let secret = SessionSecret(u128::from_str_radix(secret, 16).ok()?);
    Some(SessionTicket { session: SessionId(session.parse().ok()?), secret })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_read_as_it_was_written() {
        let ticket = SessionTicket { session: SessionId(17), secret: SessionSecret(5) };
        let text = ticket_text(ticket);
        assert_eq!((text.len(), parse_ticket(&text)), (35, Some(ticket)));
        for wrong in ["", "17", "17.", ".5", "17.x", "-1.5"] {
            assert_eq!(parse_ticket(wrong), None, "{wrong}");
        }
    }
}
