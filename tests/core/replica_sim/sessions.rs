//! Clients with sessions, which follow the protocol exactly and rely on nothing else. They number their commands,
//! resend unanswered ones, and rearm their triggers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::RngExt;
use rand::seq::IteratorRandom;
use zraft::machine::Key;
use zraft::protocol::{CommandReply, MIN_SESSION_TIMEOUT_MS, SessionRequest, SessionSecret, SessionStart, TriggerId};
use zraft::replica::SessionStreamId;
use zraft::types::{Incarnation, Index, SessionId};

use super::backend::{ALL_KEYS, is_refused, key_of};
use super::history::{Call, OperationId};
use super::{STEP_MS, Sim};

const MAX_SESSION_TIMEOUT_MS: u64 = 2000;
/// The number of steps without an answer after which a client may abandon a stream.
const ANSWER_TIMEOUT_STEPS: u64 = 60;
/// Maximum number of pending queries and triggers per client.
const MAX_TRIGGERS: usize = 4;

pub struct SessionClient {
    pub identity: String,
    pub secret: SessionSecret,
    pub timeout_ms: u64,
    pub session: Option<SessionId>,
    pub stream: Option<Attachment>,
    pub target: Incarnation,
    /// The step until which the client does nothing.
    pub silent_until: u64,
    pub is_closing: bool,
    pub next_seq: u64,
    /// The highest acknowledgement that the client has sent.
    pub sent_acked: u64,
    /// Unanswered commands.
    pub pending: BTreeMap<u64, PendingCommand>,
    pub answered: BTreeMap<u64, (Index, CommandReply)>,
    pub queries: BTreeMap<TriggerId, PendingQuery>,
    pub triggers: BTreeMap<TriggerId, Trigger>,
    pub last_id: u64,
}

/// A session stream as its client sees it.
pub struct Attachment {
    pub stream_id: SessionStreamId,
    pub is_attached: bool,
    /// Whether the client has violated the protocol by sending a request before the stream was attached.
    pub sends_early: bool,
    /// The unanswered commands that were sent on this stream.
    pub in_flight: VecDeque<u64>,
    /// The first command that was not sent on an earlier stream.
    pub first_own_seq: u64,
    /// Whether a refused command must be resent once all commands in flight are answered.
    pub must_resend: bool,
    /// For each ping, the step in which it was sent and the latest index that any client had observed by then.
    pub pings: BTreeMap<u64, (u64, Index)>,
    pub pinged_at: u64,
    pub heard_at: u64,
    /// The latest index that an event on this stream has exposed to the client.
    pub seen_index: Index,
    /// The log index of the latest command that was answered on this stream.
    pub written: Index,
    pub disarmed: BTreeSet<TriggerId>,
}

pub struct PendingCommand {
    pub number: u64,
    pub is_ephemeral: bool,
    pub operation: Option<OperationId>,
    /// Whether an attempt was dropped, so that the command is not sent again.
    pub is_dropped: bool,
}

pub struct PendingQuery {
    pub keys: Vec<u8>,
    pub watch: bool,
    pub floor: Index,
    pub operations: Vec<Option<OperationId>>,
}

pub struct Trigger {
    pub keys: Vec<Key>,
    pub since: Index,
    /// Whether its query armed it on the current stream, as opposed to a rearm request.
    pub is_first: bool,
    /// Whether the client knows that it was rearmed.
    pub is_known: bool,
}

impl Attachment {
    /// Returns the step since which the client has been waiting for an event, if it expects one.
    fn waits_since(&self) -> Option<u64> {
        let asked_at = match self.pings.values().next() {
            Some((sent_at, _)) => *sent_at,
            None if self.is_attached => return None,
            None => 0,
        };
        Some(asked_at.max(self.heard_at))
    }
}

impl SessionClient {
    pub fn new(name: String, secret: u128, timeout_ms: u64, target: Incarnation) -> Self {
        Self {
            identity: name,
            secret: SessionSecret(secret),
            timeout_ms,
            session: None,
            stream: None,
            target,
            silent_until: 0,
            is_closing: false,
            next_seq: 1,
            sent_acked: 0,
            pending: BTreeMap::new(),
            answered: BTreeMap::new(),
            queries: BTreeMap::new(),
            triggers: BTreeMap::new(),
            last_id: 0,
        }
    }

    /// Returns whether its requests have timeouts, like those of a cluster's handle.
    pub fn has_deadlines(&self) -> bool {
        self.secret.0.is_multiple_of(2)
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the highest sequence number up to which the client has all replies.
    pub fn acked_up_to(&self) -> u64 {
        self.pending.keys().next().copied().unwrap_or(self.next_seq) - 1
    }

    /// Returns whether the client's session is attached to a stream.
    pub fn is_open(&self) -> bool {
        self.session.is_some() && self.stream.as_ref().is_some_and(|stream| stream.is_attached)
    }

    pub fn is_settled(&self) -> bool {
        let is_heard = |stream: &Attachment| stream.is_attached && stream.in_flight.is_empty();
        match (self.session, &self.stream) {
            (None, stream) => stream.is_none(),
            (Some(_), Some(stream)) => {
                is_heard(stream) && self.pending.is_empty() && self.queries.is_empty() && !self.is_closing
            }
            (Some(_), None) => false,
        }
    }
}

impl Sim {
    pub(super) fn new_session_client(&mut self, client: usize) -> SessionClient {
        self.last_stream_id += 1;
        let (name, secret) = (format!("client {client} {}", self.last_stream_id), self.rng.random());
        let most = if self.rng.random_bool(0.3) { 4 * MIN_SESSION_TIMEOUT_MS } else { MAX_SESSION_TIMEOUT_MS };
        let timeout_ms = self.rng.random_range(MIN_SESSION_TIMEOUT_MS..=most);
        let target = self.any_node();
        SessionClient::new(name, secret, timeout_ms, target)
    }

    /// Returns whether a client is reading events from this stream. A silent client is not, as if its process were
    /// paused.
    pub(super) fn listens(&self, client: usize, stream_id: SessionStreamId) -> bool {
        let client = &self.sessions[client];
        client.silent_until <= self.now && client.stream.as_ref().is_some_and(|stream| stream.stream_id == stream_id)
    }

    pub(super) fn run_session_client(&mut self, number: usize) {
        let client = &self.sessions[number];
        if client.silent_until > self.now {
            return;
        }
        match &client.stream {
            None if client.session.is_none() && self.is_healed => {}
            None => {
                if self.rng.random_bool(0.2) {
                    self.connect(number);
                }
            }
            Some(stream) => {
                let (stream_id, is_attached) = (stream.stream_id, stream.is_attached);
                let waits_since = stream.waits_since().unwrap_or(self.now);
                if waits_since + ANSWER_TIMEOUT_STEPS < self.now && self.rng.random_bool(0.02) {
                    self.count("stream: given up");
                    self.leave_stream(number);
                } else if !self.is_healed && self.rng.random_bool(0.003) {
                    self.count("stream: lost");
                    self.leave_stream(number);
                } else if is_attached {
                    self.use_session(number, stream_id);
                }
            }
        }
        if !self.is_healed && self.rng.random_bool(0.003) {
            self.disturb_client(number);
        }
    }

    pub(super) fn connect(&mut self, number: usize) {
        let target = self.sessions[number].target;
        if self.down.contains(&target) || self.rng.random_bool(0.1) {
            self.sessions[number].target = self.any_node();
            return;
        }
        let client = &self.sessions[number];
        let (identity, secret, timeout_ms) = (client.identity.clone(), client.secret, client.timeout_ms);
        let start = match client.session {
            None => SessionStart::Open { timeout_ms, secret },
            Some(session) => SessionStart::Resume { session, secret },
        };
        let stream_id = self.open_stream(Some(number), target, &identity, start);
        let stream = Attachment {
            stream_id,
            is_attached: false,
            sends_early: false,
            in_flight: VecDeque::new(),
            first_own_seq: self.sessions[number].next_seq,
            must_resend: false,
            pings: BTreeMap::new(),
            pinged_at: 0,
            heard_at: self.now,
            seen_index: Index::ZERO,
            written: Index::ZERO,
            disarmed: BTreeSet::new(),
        };
        self.sessions[number].stream = Some(stream);
        if !self.is_healed && self.rng.random_bool(0.02) {
            self.stream(number).sends_early = true;
            self.ping(number, stream_id);
        }
    }

    pub(super) fn stream(&mut self, number: usize) -> &mut Attachment {
        self.sessions[number].stream.as_mut().expect("a stream")
    }

    pub(super) fn leave_stream(&mut self, number: usize) {
        if let Some(stream) = self.sessions[number].stream.take() {
            self.abandon(stream.stream_id);
        }
        if self.rng.random_bool(0.3) {
            self.sessions[number].target = self.any_node();
        }
    }

    fn ping(&mut self, number: usize, stream_id: SessionStreamId) {
        let (id, floor, now) = (self.sessions[number].next_id(), self.oracle.known(), self.now);
        let stream = self.stream(number);
        stream.pings.insert(id, (now, floor));
        stream.pinged_at = now;
        self.send(stream_id, SessionRequest::Ping { number: id });
    }

    fn use_session(&mut self, number: usize, stream_id: SessionStreamId) {
        let client = &self.sessions[number];
        let stream = client.stream.as_ref().expect("a stream");
        if (self.now - stream.pinged_at) * STEP_MS * 4 >= client.timeout_ms {
            self.ping(number, stream_id);
        }
        if self.stream(number).must_resend && self.stream(number).in_flight.is_empty() {
            self.send_pending(number, stream_id);
        }
        if self.is_healed || self.sessions[number].is_closing {
            return;
        }
        let max_pending = usize::try_from(self.plan.genesis.settings.max_unacknowledged).expect("few");
        let client = &self.sessions[number];
        let stream = client.stream.as_ref().expect("a stream");
        let may_send = stream.in_flight.len() < max_pending;
        let may_write = may_send && client.pending.len() < max_pending && !stream.must_resend;
        if may_write && self.rng.random_bool(0.12) && self.history.may_append(key_of(self.tickets + 1, false)) {
            self.write_in_session(number, stream_id);
        } else if may_send && self.rng.random_bool(0.01) {
            self.repeat_a_command(number, stream_id);
        } else if self.rng.random_bool(0.05) {
            self.ask_in_session(number, stream_id);
        } else if self.rng.random_bool(0.002) {
            self.count("session: close");
            self.sessions[number].is_closing = true;
            self.send(stream_id, SessionRequest::Close);
        }
        if self.rng.random_bool(0.004)
            && let Some(id) = self.sessions[number].triggers.keys().copied().choose(&mut self.rng)
        {
            self.count("trigger: disarmed");
            self.sessions[number].triggers.remove(&id);
            self.stream(number).disarmed.insert(id);
            self.send(stream_id, SessionRequest::Disarm { id });
        }
    }

    /// Silences a client, stalls its stream, or makes an impostor try to use its session.
    fn disturb_client(&mut self, number: usize) {
        let client = &self.sessions[number];
        let (identity, secret, target) = (client.identity.clone(), client.secret, client.target);
        let stream_id = client.stream.as_ref().map(|stream| stream.stream_id);
        match (self.rng.random_range(0..4), client.session, stream_id) {
            (0, Some(_), _) => {
                self.count("session: silent");
                let timeout_steps = self.sessions[number].timeout_ms / STEP_MS;
                self.sessions[number].silent_until = self.now + self.rng.random_range(0..=3 * timeout_steps);
            }
            (1, _, Some(stream_id)) => {
                self.count("stream: stalled");
                let steps = self.rng.random_range(0..150);
                self.stall(stream_id, steps);
            }
            (2, Some(session), _) => self.try_as_impostor(target, "impostor", session, secret),
            (3, Some(session), _) => {
                self.try_as_impostor(target, &identity, session, SessionSecret(secret.0.wrapping_add(1)));
            }
            _ => {}
        }
    }

    fn write_in_session(&mut self, number: usize, stream_id: SessionStreamId) {
        self.count("session: write");
        self.tickets += 1;
        let (written, is_ephemeral) = (self.tickets, self.rng.random_bool(0.5));
        let is_checked = !is_ephemeral && !is_refused(written) && !self.plan.runs_service;
        let key = key_of(written, is_ephemeral);
        let operation = is_checked.then(|| self.history.call(key, Call::Append(written)));
        let client = &mut self.sessions[number];
        let seq = client.next_seq;
        client.next_seq += 1;
        client.pending.insert(seq, PendingCommand { number: written, is_ephemeral, operation, is_dropped: false });
        // A client does not have to acknowledge all its replies immediately.
        let acked_up_to = self.rng.random_range(self.sessions[number].sent_acked..=self.sessions[number].acked_up_to());
        let data = self.plan.command(written, is_ephemeral);
        self.send_command(number, stream_id, seq, acked_up_to, data, is_ephemeral);
    }

    fn send_command(
        &mut self,
        number: usize,
        stream_id: SessionStreamId,
        seq: u64,
        acked_up_to: u64,
        data: Key,
        is_ephemeral: bool,
    ) {
        self.sessions[number].sent_acked = acked_up_to.max(self.sessions[number].sent_acked);
        self.stream(number).in_flight.push_back(seq);
        if self.sessions[number].pending.get(&seq).is_some_and(|command| command.is_dropped) {
            self.count("deadline: a drop is sent again");
            return self.send_drop(stream_id, seq, acked_up_to);
        }
        self.send(stream_id, SessionRequest::Write { seq, acked_up_to, is_ephemeral, data });
    }

    /// Reuses the sequence number of an answered command. The data does not matter, since the command must not run.
    fn repeat_a_command(&mut self, number: usize, stream_id: SessionStreamId) {
        let Some(seq) = self.sessions[number].answered.keys().copied().choose(&mut self.rng) else { return };
        let sent_acked = self.sessions[number].sent_acked;
        self.tickets += 1;
        let data = self.plan.command(self.tickets, false);
        self.send_command(number, stream_id, seq, sent_acked, data, false);
    }

    fn ask_in_session(&mut self, number: usize, stream_id: SessionStreamId) {
        let client = &self.sessions[number];
        if client.queries.len() + client.triggers.len() >= MAX_TRIGGERS {
            return;
        }
        self.count("session: query");
        let id = TriggerId(self.sessions[number].next_id());
        let count = self.rng.random_range(1..3);
        let keys = ALL_KEYS.into_iter().sample(&mut self.rng, count);
        let owned = if self.plan.runs_service { 0 } else { key_of(0, true) };
        let operations = keys.iter().map(|key| (*key < owned).then(|| self.history.call(*key, Call::Read))).collect();
        let query = PendingQuery { keys, watch: self.rng.random(), floor: self.oracle.known(), operations };
        let request = SessionRequest::Query { id, request: self.plan.request(&query.keys), watch: query.watch };
        self.sessions[number].queries.insert(id, query);
        self.send(stream_id, request);
    }

    fn send_pending(&mut self, number: usize, stream_id: SessionStreamId) {
        self.stream(number).must_resend = false;
        let client = &self.sessions[number];
        let acked_up_to = client.acked_up_to();
        let pending = client.pending.iter();
        let pending = pending.map(|(seq, command)| (*seq, command.number, command.is_ephemeral));
        for (seq, written, is_ephemeral) in pending.collect::<Vec<_>>() {
            self.count("session: command sent again");
            let data = self.plan.command(written, is_ephemeral);
            self.send_command(number, stream_id, seq, acked_up_to, data, is_ephemeral);
        }
    }

    /// Continues the session on a new stream: rearms triggers, and resends commands and queries.
    pub(super) fn resume_session(&mut self, number: usize, stream_id: SessionStreamId) {
        let now = self.now;
        self.stream(number).pinged_at = now;
        let rearm = |(id, trigger): (&TriggerId, &mut Trigger)| {
            (trigger.is_first, trigger.is_known) = (false, false);
            SessionRequest::Rearm { id: *id, keys: trigger.keys.clone(), since: trigger.since }
        };
        for request in self.sessions[number].triggers.iter_mut().map(rearm).collect::<Vec<_>>() {
            self.count("trigger: rearmed");
            self.send(stream_id, request);
        }
        self.send_pending(number, stream_id);
        let ask = |(id, query): (&TriggerId, &PendingQuery)| SessionRequest::Query {
            id: *id,
            request: self.plan.request(&query.keys),
            watch: query.watch,
        };
        for request in self.sessions[number].queries.iter().map(ask).collect::<Vec<_>>() {
            self.send(stream_id, request);
        }
        if self.sessions[number].is_closing {
            self.send(stream_id, SessionRequest::Close);
        }
    }
}
