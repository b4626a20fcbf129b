//! Simulated session streams. Frames are delayed, arrive in order, and are lost with their stream. One side might
//! notice only much later that the other is gone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::RngExt;
use zraft::access::SharedClaims;
use zraft::protocol::{
    RequestError, SessionEvent, SessionRequest, SessionSecret, SessionStart, TriggerId, TriggerReason,
};
use zraft::replica::{DroppedWrite, SessionStreamId};
use zraft::types::{Incarnation, SessionId};

use super::Sim;
use super::seats::claims;

/// The number of steps after which an impostor abandons its stream.
const IMPOSTOR_STEPS: u64 = 200;

/// The times that the requests of a client with deadlines have left.
const TIMEOUTS_MS: [u64; 7] = [0, 1, 1, 10, 50, 200, 1_000];

pub struct Stream {
    /// `None` for an impostor, which tries to use another client's session.
    client: Option<usize>,
    pub node: Incarnation,
    session: Option<SessionId>,
    /// The time at which the client sent its first frame.
    started_ms: u64,
    /// The time at which each ping was sent.
    pings: BTreeMap<u64, u64>,
    /// Triggers that were rearmed at a node that does not know which keys changed in the meantime.
    in_doubt: BTreeSet<TriggerId>,
    to_node: VecDeque<(u64, ToNode)>,
    to_client: VecDeque<(u64, ToClient)>,
    stalled_until: u64,
    /// Whether the node has sent the last event.
    is_over: bool,
    /// Whether the node has crashed.
    is_dead: bool,
}

enum ToNode {
    Start(String, SessionStart),
    /// A request, and its timeout in milliseconds.
    Ask(SessionRequest, Option<u64>),
    DropWrite {
        seq: u64,
        acked_up_to: u64,
    },
    Gone,
}

enum ToClient {
    Event(SessionEvent),
    Dropped(u64),
    Lost,
}

impl Sim {
    pub(super) fn open_stream(
        &mut self,
        client: Option<usize>,
        node: Incarnation,
        identity: &str,
        start: SessionStart,
    ) -> SessionStreamId {
        self.last_stream_id += 1;
        let stream_id = SessionStreamId(self.last_stream_id);
        let session = match start {
            SessionStart::Open { .. } => None,
            SessionStart::Resume { session, .. } | SessionStart::ResumeInEpoch { session, .. } => Some(session),
        };
        let stream = Stream {
            client,
            node,
            session,
            started_ms: self.now_ms(),
            pings: BTreeMap::new(),
            in_doubt: BTreeSet::new(),
            to_node: VecDeque::new(),
            to_client: VecDeque::new(),
            stalled_until: 0,
            is_over: false,
            is_dead: self.down.contains(&node),
        };
        self.streams.insert(stream_id, stream);
        self.send_frame(stream_id, ToNode::Start(identity.to_owned(), start), 0);
        stream_id
    }

    /// Tries to resume a session with the wrong identity or the wrong secret.
    pub(super) fn try_as_impostor(
        &mut self,
        node: Incarnation,
        identity: &str,
        session: SessionId,
        secret: SessionSecret,
    ) {
        if self.down.contains(&node) {
            return;
        }
        let stream_id = self.open_stream(None, node, identity, SessionStart::Resume { session, secret });
        self.send_frame(stream_id, ToNode::Gone, IMPOSTOR_STEPS);
    }

    pub(super) fn send(&mut self, stream_id: SessionStreamId, request: SessionRequest) {
        if let SessionRequest::Ping { number } = request {
            let now_ms = self.now_ms();
            self.streams.get_mut(&stream_id).expect("a stream").pings.insert(number, now_ms);
        }
        let client = self.streams[&stream_id].client.expect("impostors send no requests");
        let timeout_ms = self.sessions[client].has_deadlines().then(|| self.any_timeout_ms());
        self.send_frame(stream_id, ToNode::Ask(request, timeout_ms), 0);
    }

    pub(super) fn send_drop(&mut self, stream_id: SessionStreamId, seq: u64, acked_up_to: u64) {
        self.send_frame(stream_id, ToNode::DropWrite { seq, acked_up_to }, 0);
    }

    fn any_timeout_ms(&self) -> u64 {
        TIMEOUTS_MS[(self.now + self.tickets) as usize % TIMEOUTS_MS.len()]
    }

    fn send_frame(&mut self, stream_id: SessionStreamId, frame: ToNode, delay: u64) {
        let due = self.now + delay + self.frame_delay();
        let stream = self.streams.get_mut(&stream_id).expect("a stream");
        if !stream.is_dead {
            let due = stream.to_node.back().map_or(due, |(last, _)| due.max(*last));
            stream.to_node.push_back((due, frame));
        } else if stream.to_client.is_empty() {
            stream.to_client.push_back((due, ToClient::Lost));
        }
    }

    fn frame_delay(&mut self) -> u64 {
        if self.rng.random_bool(0.1) { self.rng.random_range(0..20) } else { self.rng.random_range(0..3) }
    }

    /// Abandons a stream on the client's side. Some of its frames can still reach the node, which notices later.
    pub(super) fn abandon(&mut self, stream_id: SessionStreamId) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        if stream.is_dead || stream.is_over {
            self.streams.remove(&stream_id);
            return;
        }
        let kept = self.rng.random_range(0..=stream.to_node.len());
        stream.to_node.truncate(kept);
        stream.to_client.clear();
        let delay = self.rng.random_range(0..100);
        self.send_frame(stream_id, ToNode::Gone, delay);
    }

    pub(super) fn stall(&mut self, stream_id: SessionStreamId, steps: u64) {
        let until = self.now + steps;
        if let Some(stream) = self.streams.get_mut(&stream_id) {
            stream.stalled_until = until;
        }
    }

    /// Breaks the streams of a crashed node.
    pub(super) fn lose_streams(&mut self, node: Incarnation) {
        let stream_ids: Vec<_> =
            self.streams.iter().filter(|(_, stream)| stream.node == node).map(|(stream_id, _)| *stream_id).collect();
        for stream_id in stream_ids {
            let mut used = self.sessions.iter().filter_map(|client| client.stream.as_ref());
            let is_used = used.any(|used| used.stream_id == stream_id);
            if !is_used {
                self.streams.remove(&stream_id);
                continue;
            }
            self.count("stream: lost in a crash");
            let due = self.now + self.frame_delay();
            let stream = self.streams.get_mut(&stream_id).expect("a stream");
            stream.is_dead = true;
            stream.to_node.clear();
            let arrives = self.rng.random_range(0..=stream.to_client.len());
            stream.to_client.truncate(arrives);
            let due = stream.to_client.back().map_or(due, |(last, _)| due.max(*last));
            stream.to_client.push_back((due, ToClient::Lost));
        }
    }

    pub(super) fn deliver_frames(&mut self) {
        let is_used = |stream: &Stream| !stream.to_node.is_empty() || !stream.to_client.is_empty();
        let used = self.streams.iter().filter(|(_, stream)| is_used(stream)).map(|(stream_id, _)| *stream_id);
        for stream_id in used.collect::<Vec<_>>() {
            while let Some(frame) = self.next_for_node(stream_id) {
                self.on_frame(stream_id, frame);
            }
            while let Some(frame) = self.next_for_client(stream_id) {
                let client = self.streams[&stream_id].client.expect("impostors get no events");
                match frame {
                    ToClient::Event(event) => self.on_event(client, stream_id, event),
                    ToClient::Dropped(seq) => self.on_dropped(client, seq),
                    ToClient::Lost => self.on_stream_lost(client, stream_id),
                }
            }
        }
    }

    fn next_for_node(&mut self, stream_id: SessionStreamId) -> Option<ToNode> {
        let stream = self.streams.get_mut(&stream_id)?;
        if self.down.contains(&stream.node) || self.paused.contains_key(&stream.node) || stream.stalled_until > self.now
        {
            return None;
        }
        Some(stream.to_node.pop_front_if(|(due, _)| *due <= self.now)?.1)
    }

    fn next_for_client(&mut self, stream_id: SessionStreamId) -> Option<ToClient> {
        let stream = self.streams.get(&stream_id)?;
        let is_read = stream.client.is_some_and(|client| self.listens(client, stream_id));
        if !is_read || stream.stalled_until > self.now {
            return None;
        }
        Some(self.streams.get_mut(&stream_id)?.to_client.pop_front_if(|(due, _)| *due <= self.now)?.1)
    }

    fn on_frame(&mut self, stream_id: SessionStreamId, frame: ToNode) {
        let node = self.streams[&stream_id].node;
        let clocks = self.clocks(node);
        match frame {
            ToNode::Start(identity, start) => {
                // A client can resume its session with another token.
                let claims = if self.takes_claims(node) { claims(stream_id.0).into() } else { SharedClaims::default() };
                self.replica(node).attach_with_claims(stream_id, (&identity, claims), start, clocks);
            }
            ToNode::Ask(request, timeout_ms) => {
                if let SessionRequest::Rearm { id, since, .. } = request
                    && since < self.nodes[&node].knows_changes_after
                {
                    self.streams.get_mut(&stream_id).expect("a stream").in_doubt.insert(id);
                }
                self.replica(node).ask_within(stream_id, request, timeout_ms, clocks);
            }
            ToNode::DropWrite { seq, acked_up_to } => {
                self.replica(node).drop_write(stream_id, seq, acked_up_to, clocks)
            }
            ToNode::Gone => {
                self.replica(node).detach(stream_id);
                self.streams.remove(&stream_id);
            }
        }
        if self.rng.random_bool(self.settle_probability) {
            self.settle(node);
        }
    }

    pub(super) fn send_dropped(&mut self, DroppedWrite { stream, seq }: DroppedWrite) {
        let Some(stream) = self.streams.get_mut(&stream).filter(|stream| !stream.is_over) else { return };
        let due = stream.to_client.back().map_or(self.now, |(last, _)| *last);
        stream.to_client.push_back((due, ToClient::Dropped(seq)));
    }

    /// Sends an event from a replica. It must agree with the history whether or not the client ever receives it.
    pub(super) fn send_event(&mut self, stream_id: SessionStreamId, event: SessionEvent) {
        let due = self.now + self.frame_delay();
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        assert!(!stream.is_over, "{stream_id:?} gets {event:?} after its last event");
        match &event {
            SessionEvent::Attached { session } => {
                assert!(stream.client.is_some(), "an impostor is attached to a session");
                assert_eq!(*stream.session.get_or_insert(*session), *session, "attached to another session");
                self.promises.confirm_open(*session, stream.started_ms);
            }
            SessionEvent::Pong { number } => {
                let session = stream.session.expect("attached before");
                self.promises.confirm_open(session, stream.pings[number]);
            }
            SessionEvent::Fired { id, reason: TriggerReason::LeaderChanged } => {
                let is_upgraded = self.promises.is_upgrade(self.nodes[&stream.node].knows_changes_after);
                let is_in_doubt = stream.in_doubt.remove(id) || is_upgraded || self.has_mass_change;
                assert!(is_in_doubt, "{id:?} fires for a doubt that does not exist");
            }
            SessionEvent::Ended(_) => {
                let session = stream.session.expect("only an open session ends");
                assert!(self.promises.has_ended(session), "{session} is reported as ended while it is open");
                stream.is_over = true;
            }
            SessionEvent::Detached(error) => {
                stream.is_over = true;
                let count = match error {
                    RequestError::NotLeader { .. } => "stream: not leader",
                    RequestError::Overloaded => "stream: overloaded",
                    RequestError::Superseded => "stream: superseded",
                    RequestError::NotYourSession => "stream: not your session",
                    RequestError::NotApplied => "stream: write not applied",
                    RequestError::Unknown => "stream: write unknown",
                    RequestError::NotOpened(_) => "stream: no session opened",
                    RequestError::Invalid { .. } => "stream: asked too early",
                    // The node did not respond for a long time while the client kept sending pings.
                    RequestError::TooMuch => "stream: too many pings",
                    error => panic!("a stream is ended with '{error}'"),
                };
                assert!(stream.client.is_some() || !matches!(error, RequestError::Superseded), "impostor was attached");
                self.count(count);
            }
            SessionEvent::Written { .. } | SessionEvent::Answered { .. } | SessionEvent::Fired { .. } => {}
        }
        let stream = self.streams.get_mut(&stream_id).expect("a stream");
        if stream.client.is_some() {
            let due = stream.to_client.back().map_or(due, |(last, _)| due.max(*last));
            stream.to_client.push_back((due, ToClient::Event(event)));
        }
    }
}
