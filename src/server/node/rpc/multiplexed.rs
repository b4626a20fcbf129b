//! Serves a multiplexed stream: one QUIC stream on which a client sends many concurrent requests, including the
//! requests of its sessions. Each frame carries the number of its request or session. Requests share a stream because
//! opening a QUIC stream for each request would cost more than serving the request.
//!
//! Answers are sent as they become ready. Answers that the client has not read are queued here, and the node stops
//! reading requests while that queue is too long.
//!
//! When a client has too many unanswered requests, the node keeps reading, and refuses further requests as
//! `Overloaded`. If the node stopped reading instead, the pings that keep the client's sessions alive would be stuck
//! behind unread requests. Those requests could not even time out, since a timeout only begins when the node reads the
//! request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::access::SharedClaims;
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{MultiplexedExtension, WireMultiplexedRequest};
use crate::protocol::{
    MAX_FRAME_BYTES, MAX_MULTIPLEXED_REQUESTS, MultiplexedRequest, Reply, Request, RequestError, SessionStart,
};
use crate::replica::SessionStreamId;
use crate::server::node::messages::drain::DrainGuard;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::messages::replies::{
    MAX_COPIED_BYTES, OpenRequest, Outgoing, ReplyQueue, ReplyTo, over_budget,
};
use crate::server::node::messages::session_events::SessionSender;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::data_requests::{DataRequest, session_event};
use crate::server::node::rpc::limits::{MAX_REQUEST_FRAME_BYTES, encode_reply, undecodable};
use crate::server::node::rpc::policy::Policy;
use crate::server::node::rpc::quota::{Quota, RequestPermits};
use crate::transport::{Charge, FrameError, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter, Role};

/// Maximum number of replies and session events that are taken from the event loop at a time.
const MAX_OUTGOING_AT_ONCE: usize = 256;

/// While at least this many bytes are queued for the client, the stream reads no requests, and takes no replies from
/// the event loop.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// How often the node postpones the expiry of a stream's sessions while their client has a *backlog*: more data that is
/// still on its way. The pings that normally keep the sessions alive can be stuck behind that data.
const BACKLOG_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// A multiplexed stream.
pub(super) struct MultiplexedServer<'a> {
    listener: &'a Listener,
    identity: &'a Role,
    claims: SharedClaims,
    writer: MultiplexedWriter,
    /// The channel into which the event loop puts replies and session events for this stream. The channel is unbounded,
    /// but cannot grow without limit: each open request gets only one reply, and [`SessionSender`] limits the queued
    /// events of each session.
    reply_queue: Arc<ReplyQueue>,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    /// The client's latest requests, decoded but not yet sent to the event loop.
    events: Vec<ClientEvent>,
    /// The number of unanswered requests.
    open_requests: usize,
    /// The sessions that the client has attached to this stream. The key is the number that a session's frames carry.
    sessions: BTreeMap<u64, SessionStreamId>,
    /// The start of the current [`BACKLOG_RENEWAL_INTERVAL`]. `None` if the client has no backlog, or no session. The
    /// client has a backlog as long as each read ends in the middle of a frame.
    backlog_since: Option<Instant>,
    permits: RequestPermits,
    /// The bytes of open requests and of unwritten replies, which count against the client's memory budget.
    charge: Charge,
    /// The part of `charge` for unwritten replies.
    unwritten_bytes: usize,
    /// Delays a graceful shutdown while there is an open request, a session, or an unwritten reply.
    drain_guard: Option<DrainGuard>,
}

impl<'a> MultiplexedServer<'a> {
    pub(super) fn new(
        listener: &'a Listener,
        (identity, quota): (&'a Role, &Arc<Quota>),
        claims: SharedClaims,
        writer: FrameWriter,
    ) -> Self {
        let (sender, outgoing) = mpsc::unbounded_channel();
        Self {
            listener,
            identity,
            claims,
            writer: MultiplexedWriter::over(writer, MAX_FRAME_BYTES),
            reply_queue: Arc::new(ReplyQueue {
                number: listener.new_session_stream().0,
                sender,
                budget: quota.bytes().clone(),
            }),
            outgoing,
            events: Vec::new(),
            open_requests: 0,
            sessions: BTreeMap::new(),
            backlog_since: None,
            permits: quota.permits(),
            charge: quota.bytes().charge(),
            unwritten_bytes: 0,
            drain_guard: None,
        }
    }

    /// Serves the stream until the client has finished sending, and all answers are written.
    pub(super) async fn serve(mut self, reader: FrameReader) -> Result<(), FrameError> {
        let result = self.run(reader).await;
        for stream in self.sessions.into_values() {
            // Sending only fails if the event loop has stopped, and then the session is already detached.
            let _ = self.listener.events.send(ClientEvent::DetachSession { stream }).await;
        }
        result
    }

    async fn run(&mut self, reader: FrameReader) -> Result<(), FrameError> {
        let mut reader = MultiplexedReader::over(reader, MAX_REQUEST_FRAME_BYTES).charged_to(self.charge.budget());
        let mut batch = Vec::new();
        let mut is_finished = false;
        while !is_finished || self.open_requests > 0 || !self.writer.is_flushed() {
            let has_room = self.writer.queued_bytes() < MAX_QUEUED_BYTES;
            let may_read = !is_finished && has_room;
            tokio::select! {
                biased;
                _ = self.outgoing.recv_many(&mut batch, MAX_OUTGOING_AT_ONCE), if has_room => {
                    batch.drain(..).try_for_each(|outgoing| self.queue_outgoing(outgoing))?;
                }
                written = self.writer.flush(), if !self.writer.is_flushed() => {
                    written?;
                    self.charge.give_back(std::mem::take(&mut self.unwritten_bytes));
                }
                read = reader.next_fragment(), if may_read => match read {
                    Ok(completed) => {
                        if let Some((number, frame)) = completed {
                            self.receive(number, &frame)?;
                        }
                        while self.events.len() < MAX_MULTIPLEXED_REQUESTS
                            && let Some((number, frame)) = reader.arrived()?
                        {
                            self.receive(number, &frame)?;
                        }
                        self.note_backlog(reader.is_within_frame());
                        self.send_events().await;
                    }
                    Err(FrameError::Finished) => is_finished = true,
                    Err(error) => return Err(error),
                }
            }
            if self.open_requests == 0 && self.sessions.is_empty() && self.writer.is_flushed() {
                self.drain_guard = None;
            }
        }
        self.writer.finish();
        Ok(())
    }

    /// Handles a frame from the client: adds its request to `self.events` for the event loop, or answers it here.
    fn receive(&mut self, number: u64, frame: &Bytes) -> Result<(), FrameError> {
        self.drain_guard.get_or_insert_with(|| self.listener.drain.request());
        let session = self.sessions.get(&number).copied();
        // A client sends an empty frame outside a session to learn whether its earlier data has arrived. Confirm the
        // arrival with an empty frame in return. Nodes before version 0.4.0 answer with an error instead, which the
        // client also takes as confirmation.
        if frame.is_empty() && session.is_none() {
            return self.writer.queue_copy(number, &[]);
        }

        let identity = self.identity;
        // Turns a request within a session into an event. If `number` names no attached session, the request is
        // ignored. That happens if the node has detached the session, and the client sent the request before it learned
        // of the detachment.
        let in_session = |request| Ok(session.map(|stream| session_event((stream, identity), request)));
        let event = match WireMultiplexedRequest::decode_shared(frame) {
            Ok(Wire::Public(MultiplexedRequest::Request(Request::Session { .. }))) if session.is_some() => {
                let reason = format!("the client has given the number {number} to two sessions");
                return Err(FrameError::Violation { reason });
            }
            Ok(Wire::Public(MultiplexedRequest::Request(Request::Session { peer, start }))) => {
                Ok(self.attach_session(number, peer, start))
            }
            Ok(Wire::Public(MultiplexedRequest::Request(request))) => {
                self.request_event(OpenRequest { number, bytes: frame.len() }, request).map(Some)
            }
            Ok(Wire::Public(MultiplexedRequest::Session(request))) => in_session(Wire::Public(request)),
            Ok(Wire::Extension(MultiplexedExtension::Session(request))) => in_session(Wire::Extension(request)),
            Ok(Wire::Extension(MultiplexedExtension::Hello)) => return self.writer.queue_copy(number, &[]),
            Ok(Wire::Public(MultiplexedRequest::Detach)) => {
                self.forget_session(number);
                Ok(session.map(|stream| ClientEvent::DetachSession { stream }))
            }
            Err(error) => match session {
                Some(stream) => Ok(Some(ClientEvent::EndSessionStream { stream, error: undecodable(&error) })),
                None => Err(undecodable(&error)),
            },
        };
        match event {
            Ok(Some(event)) => self.events.push(event),
            Ok(None) => {}
            Err(error) => self.queue_reply(number, Reply::Failed(error))?,
        }
        Ok(())
    }

    /// Postpones the expiry of the stream's sessions while more of the client's data is on its way (`has_backlog`). On
    /// a slow link, the sessions' pings can wait a minute behind that data. Abandoned sessions still expire: a client
    /// that dies stops sending, and a client that drops a session detaches it.
    fn note_backlog(&mut self, has_backlog: bool) {
        if !has_backlog || self.sessions.is_empty() {
            self.backlog_since = None;
            return;
        }

        let now = Instant::now();
        let since = self.backlog_since.get_or_insert(now);
        if now - *since >= BACKLOG_RENEWAL_INTERVAL {
            *since = now;
            self.events.push(ClientEvent::RenewSessions { streams: self.sessions.values().copied().collect() });
        }
    }

    /// Sends the collected events to the event loop in one batch.
    async fn send_events(&mut self) {
        if !self.events.is_empty() {
            let next = Vec::with_capacity(self.events.len());
            let events = std::mem::replace(&mut self.events, next);
            // If the event loop has stopped, the events are dropped, which fails their requests with `Stopping`.
            drop(self.listener.events.send(ClientEvent::Requests(events)).await);
        }
    }

    /// Turns a request into an event, and counts the request as open. Fails if the request is invalid or not
    /// authorized, or if the client's quota is used up.
    fn request_event(&mut self, pending: OpenRequest, request: Request) -> Result<ClientEvent, RequestError> {
        let policy = request.policy();
        let request = DataRequest::check(request)?;
        policy.authorize(self.identity)?;

        // Each open request takes one permit from the client's quota. `acquire` counts the request even when it returns
        // false, so a refused request must call `release` too. Permits are released by hand, because a drop guard for
        // each request would be slower.
        let has_permit = self.permits.acquire();
        if !has_permit || !self.charge.add(pending.bytes) {
            self.permits.release();
            return Err(RequestError::Overloaded);
        }
        self.open_requests += 1;
        Ok(request.into_event(
            self.identity,
            &self.claims,
            ReplyTo::multiplexed(pending, Arc::clone(&self.reply_queue)),
        ))
    }

    fn attach_session(&mut self, number: u64, peer: String, start: SessionStart) -> Option<ClientEvent> {
        let sender = SessionSender::new(number, self.reply_queue.sender.clone(), &self.reply_queue.budget);
        let stream = self.listener.new_session_stream();
        self.sessions.insert(number, stream);
        let has_permit = self.permits.acquire();
        let admitted =
            if has_permit { Policy::SESSION.authorize(self.identity) } else { Err(RequestError::Overloaded) };
        if let Err(error) = admitted {
            // `end` sends the error as the session's last event. When `queue_outgoing` gets that event, it forgets the
            // session and releases the permit.
            sender.end(error);
            return None;
        }
        Some(ClientEvent::AttachSession {
            stream,
            peer,
            identity: self.identity.to_string(),
            claims: self.claims.clone(),
            start,
            sender,
        })
    }

    fn forget_session(&mut self, number: u64) {
        if self.sessions.remove(&number).is_some() {
            self.permits.release();
        }
    }

    /// Queues a reply or a session event from the event loop, to be written to the client.
    fn queue_outgoing(&mut self, outgoing: Outgoing) -> Result<(), FrameError> {
        match outgoing {
            Outgoing::Reply(OpenRequest { number, bytes }, reply, charge) => {
                // Release the reply's bytes from the client's memory budget, because `queue_reply` charges them again.
                // Otherwise they would count twice.
                drop(charge);
                self.open_requests -= 1;
                self.permits.release();
                self.charge.give_back(bytes);
                self.queue_reply(number, reply)
            }
            Outgoing::Event(event) if self.sessions.contains_key(&event.number) => {
                if event.is_last {
                    self.forget_session(event.number);
                }
                // `into_bytes` releases the event's bytes from the client's memory budget. But the bytes stay in memory
                // until they are written, so charge them again.
                let (number, frame) = (event.number, event.into_bytes());
                self.charge_unwritten(frame.len());
                self.writer.queue(number, &frame)
            }
            // Discard the event, because its session is no longer attached.
            Outgoing::Event(_) => Ok(()),
        }
    }

    /// Queues a reply. If unread replies have exhausted the client's memory budget, queues an error instead.
    fn queue_reply(&mut self, number: u64, reply: Reply) -> Result<(), FrameError> {
        let over_budget = over_budget(&reply);
        let is_copied = reply.answer_bytes() <= MAX_COPIED_BYTES;
        let queued = if is_copied {
            codec::with_encoded(&reply, |frame| {
                self.charge_unwritten(frame.len()).then(|| self.writer.queue_copy(number, frame))
            })
        } else {
            let parts = encode_reply(reply);
            let bytes: usize = parts.iter().map(Bytes::len).sum();
            self.charge_unwritten(bytes).then(|| self.writer.queue_parts(number, parts))
        };
        queued.unwrap_or_else(|| codec::with_encoded(&over_budget, |frame| self.writer.queue_copy(number, frame)))
    }

    /// Charges `bytes` to the client's memory budget until they are written. Returns false if the budget has no room.
    fn charge_unwritten(&mut self, bytes: usize) -> bool {
        let has_room = self.charge.add(bytes);
        self.unwritten_bytes += if has_room { bytes } else { 0 };
        has_room
    }
}
