//! Connects each session's client with the replica that serves the session. A *session stream* is one attachment of a
//! session to this node: the frames under one number of the client's multiplexed stream.
//!
//! The leader's replica holds the state of a session stream (`replica::streams`). This file only does the routing.

use tokio::sync::oneshot;

use crate::access;
use crate::access::{Access, SharedClaims};
use crate::feature_level::FeatureLevel;
use crate::protocol::extension::{SessionPing, Wire};
use crate::protocol::session_deadlines::{DeadlineRequest, RefusedWrites, WireSessionRequest};
use crate::protocol::{RequestError, SessionEvent, SessionRequest, SessionStart};
use crate::replica::{DroppedWrite, SessionStreamId};
use crate::server::node::event_loop::state::{EventLoop, ServedSession};
use crate::server::node::event_loop::write_blockage::WriteBlockage;
use crate::server::node::messages::out_of_band::OutOfBandPings;
use crate::server::node::messages::session_events::SessionSender;
use crate::server::node::peer::lifecycle::Need;
use crate::server::telemetry::latencies::{Counted, OpenRequests};
use crate::server::telemetry::request_trace::{RequestTrace, TraceKey};
use crate::types::Incarnation;

impl EventLoop {
    /// Opens or resumes a session for a client.
    pub(super) fn attach_session(
        &mut self,
        stream: SessionStreamId,
        name: &str,
        (identity, claims): (&str, SharedClaims),
        start: SessionStart,
        sender: SessionSender,
    ) {
        let named = self.incarnation_named(name).and_then(|peer| Some((peer, self.peers.get(&peer)?)));
        let Some((incarnation, peer)) = named else {
            return sender.end(self.absence_error(name));
        };
        let stopped = peer.check_serves(Need::Replica).err();
        // Only a new session's access is checked here. For a resumed session, the replica checks the client's access
        // itself, after confirming that it leads.
        let is_new = matches!(start, SessionStart::Open { .. });
        let client = access::client_of(identity).filter(|_| is_new);
        // Read access is normally enough to open a session. But opening one writes to the log, even if all the
        // session's calls are then denied. So an anonymous client needs write access, or else anybody could fill the
        // log.
        let needed = if client == Some(access::ANONYMOUS) { Access::Write } else { Access::Read };
        if let Some(error) =
            stopped.or_else(|| self.joining_redirect(name)).or_else(|| self.access_error(name, client?, needed))
        {
            return sender.end(error);
        }
        let served = ServedSession {
            peer: incarnation,
            sender,
            open: OpenRequests::default(),
            out_of_band: OutOfBandPings::default(),
        };
        self.session_streams.insert(stream, served);
        let now = self.now_of(incarnation);
        if let Some(peer) = self.running_peer(incarnation) {
            peer.replica.attach_with_claims(stream, (identity, claims), start, now);
        }
    }

    /// Handles a request on a session stream.
    pub(super) fn session_request(
        &mut self,
        stream: SessionStreamId,
        request: WireSessionRequest,
        trace: Option<Box<RequestTrace>>,
    ) {
        let Some(ServedSession { peer, .. }) = self.session_streams.get(&stream) else { return };
        let (peer, now, now_us) = (*peer, self.now_of(*peer), self.round_us);
        let counted = match (&request, request.as_public()) {
            (Wire::Extension(DeadlineRequest::DropWrite { seq, .. }), _)
            | (_, Some(SessionRequest::Write { seq, .. })) => {
                if let Some(blockage) = self.write_refusal(peer) {
                    return self.refuse_session_writes(stream, *seq, blockage);
                }
                self.traces.add(peer, TraceKey::Session(stream, *seq), trace);
                Some((Counted::Write, *seq))
            }
            (_, Some(SessionRequest::Query { id, .. })) => Some((Counted::Query, id.0)),
            _ => None,
        };
        if let (Some((kind, number)), Some(session)) = (counted, self.session_streams.get_mut(&stream)) {
            session.open.begin(kind, number, now_us);
        }
        if let Some(peer) = self.running_peer(peer) {
            match counted {
                Some((Counted::Write, _)) => peer.usage.writes += 1,
                Some((Counted::Query, _)) => peer.usage.queries += 1,
                None => {}
            }
            match request {
                Wire::Public(request) => peer.replica.ask(stream, request, now),
                Wire::Extension(DeadlineRequest::Timed { request, timeout_ms }) => {
                    peer.replica.ask_within(stream, request, Some(timeout_ms), now);
                }
                Wire::Extension(DeadlineRequest::DropWrite { seq, acked_up_to }) => {
                    peer.replica.drop_write(stream, seq, acked_up_to, now);
                }
            }
        }
    }

    /// Ends a stream because the cluster cannot accept its write `from_seq`. If the feature level allows, first tells
    /// the client that this write and the later ones on the stream have stayed out of the log.
    fn refuse_session_writes(&mut self, stream: SessionStreamId, from_seq: u64, blockage: WriteBlockage) {
        let Some(session) = self.session_streams.get_mut(&stream) else { return };
        let nodes = blockage.nodes().to_vec();

        // A client that learns of the refusal may give up on a write. The client must then use up the write's number
        // with a `DropWrite` request, which the cluster only supports from the level `DROPPED_WRITES` on.
        let level = self.peers.get(&session.peer).map(|peer| peer.replica.feature_level());
        if level >= Some(FeatureLevel::DROPPED_WRITES) {
            // Sending fails if the client is gone, or if its queue of events is full. A client that misses this event
            // treats the outcome of the writes as unknown, which is safe.
            let _ = session.sender.send(RefusedWrites { from_seq, cause: blockage.into_error() }.into_event());
        }
        // The error is `DiskFull` even if the cause is full memory: only for that error do clients of earlier versions
        // keep their session and retry their writes after a pause.
        self.end_session_stream(stream, RequestError::DiskFull { nodes });
    }

    /// Handles a ping that was sent outside its session's stream. The ping postpones the session's expiry even if the
    /// session has no stream, but is answered only if this node serves a stream for the session.
    pub(super) fn ping_session(&mut self, ping: &SessionPing, identity: &str, reply: oneshot::Sender<u64>) {
        let Some(incarnation) = self.incarnation_named(&ping.peer) else { return };
        let now = self.now_of(incarnation);
        let Some(peer) = self.running_peer(incarnation) else { return };
        let Some(stream) = peer.replica.renew_session(ping.session, identity, ping.secret, now) else { return };

        let Some(served) = self.session_streams.get_mut(&stream) else { return };
        let request = served.out_of_band.ping(reply);
        self.session_request(stream, Wire::Public(request), None);
    }

    /// Postpones the expiry of sessions whose pings wait behind their client's data.
    pub(super) fn renew_sessions(&mut self, streams: Vec<SessionStreamId>) {
        for stream in streams {
            let Some(&ServedSession { peer, .. }) = self.session_streams.get(&stream) else { continue };
            let now = self.now_of(peer);
            if let Some(peer) = self.running_peer(peer) {
                peer.replica.renew_stream(stream, now);
            }
        }
    }

    /// Ends a session stream with an error. The session stays open.
    pub(super) fn end_session_stream(&mut self, stream: SessionStreamId, error: RequestError) {
        let Some(ServedSession { peer, .. }) = self.session_streams.get(&stream) else { return };
        if let Some(peer) = self.running_peer(*peer) {
            peer.replica.end_stream(stream, error);
        }
    }

    /// Handles a client's disconnect from its session stream.
    pub(super) fn detach_session(&mut self, stream: SessionStreamId) {
        self.traces.forget_stream(stream);
        let Some(ServedSession { peer, .. }) = self.session_streams.remove(&stream) else { return };
        if let Some(peer) = self.running_peer(peer) {
            peer.replica.detach(stream);
        }
    }

    /// Sends a replica's event to the client of a session stream.
    pub(super) fn send_session_event(&mut self, stream: SessionStreamId, event: SessionEvent) {
        let Some(client) = self.session_streams.get_mut(&stream) else { return };
        if client.out_of_band.intercept(&event) {
            return;
        }
        if let SessionEvent::Written { seq, result } = &event {
            let result = result.as_ref().map(|(index, _)| *index);
            self.traces.end(client.peer, TraceKey::Session(stream, *seq), result);
        }
        // The latency metrics count every `Written` event as a normal reply, even if its result is a refusal.
        let answered = match &event {
            SessionEvent::Written { seq, .. } => Some((Counted::Write, *seq, Ok(()))),
            SessionEvent::Answered { id, result, .. } => Some((Counted::Query, id.0, result.as_ref().map(drop))),
            _ => None,
        };
        if let Some((kind, number, result)) = answered
            && let Some(since_us) = client.open.end(kind, number)
        {
            self.parts.latencies.ended(kind, self.round_us.saturating_sub(since_us), result);
        }
        let is_last = matches!(event, SessionEvent::Ended(_) | SessionEvent::Detached(_));
        let is_shed = matches!(event, SessionEvent::Answered { result: Err(RequestError::Overloaded), .. });
        let peer = client.peer;
        let is_sent = client.sender.send(event);
        if is_shed {
            self.count_shed_request(peer);
        }
        if is_last {
            self.session_streams.remove(&stream);
            self.traces.forget_stream(stream);
        } else if !is_sent {
            tracing::debug!(link = stream.0, "closed a session stream: its client is gone, or does not read");
            self.detach_session(stream);
        }
    }

    /// Tells a client that an attempt of its write was dropped, because the attempt would have missed its deadline.
    /// Traces and metrics record the write as failed with `Overloaded`.
    pub(super) fn report_dropped_write(&mut self, DroppedWrite { stream, seq }: DroppedWrite) {
        let Some(client) = self.session_streams.get_mut(&stream) else { return };
        let peer = client.peer;
        let result = Err(&RequestError::Overloaded);
        self.traces.end(peer, TraceKey::Session(stream, seq), result);
        if let Some(since_us) = client.open.end(Counted::Write, seq) {
            self.parts.latencies.ended(Counted::Write, self.round_us.saturating_sub(since_us), result);
        }

        if !client.sender.send_dropped(seq) {
            self.detach_session(stream);
        }
        self.count_shed_request(peer);
    }

    fn count_shed_request(&mut self, peer: Incarnation) {
        let now_ms = self.now().monotonic_ms;
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.usage.request_shed(now_ms);
        }
    }

    /// Ends the session streams of a peer that has stopped or was removed.
    pub(super) fn end_session_streams(&mut self, incarnation: Incarnation, error: &RequestError) {
        for (_, stream) in self.session_streams.extract_if(|_, stream| stream.peer == incarnation) {
            stream.sender.end(error.clone());
        }
    }
}
