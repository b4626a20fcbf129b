//! A model of a cluster, which all stand-in nodes share.
//!
//! Its component keeps each write, and emits it as an event. A query asks for the index of the last write. It also has
//! one lock, with the messages of the bundled backend `lock`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::protocol::location::{Location, Presence};
use crate::protocol::{
    Cursor, Page, Record, RequestError, SessionEnd, SessionEvent, SessionRefusal, SessionRequest, SessionStart,
    TriggerId, TriggerReason,
};
use crate::types::{ClusterId, Incarnation, Index, PeerId, SessionId, Term};

/// A write or an answer: a number, padded to this size.
pub(super) fn payload(number: u64, size_bytes: usize) -> Bytes {
    let number = number.to_string();
    [number.as_bytes(), &b" ".repeat(size_bytes.saturating_sub(number.len()))].concat().into()
}

pub(super) fn number_in(payload: &[u8]) -> u64 {
    let digits = payload.split(|byte| *byte == b' ').next().unwrap();
    str::from_utf8(digits).unwrap().parse().unwrap()
}

/// A query for an answer of this size. Each write and each query of a test has an ID of its own.
pub(super) fn query(id: u64, answer_bytes: usize) -> Bytes {
    json!({ "id": id, "answer_bytes": answer_bytes }).to_string().into()
}

/// Work that the nodes should do only once, unless there is a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Write(u64),
    Query(u64),
    Event(Index),
    LiveQuery,
}

/// A cluster whose changes can be awaited.
#[derive(Clone)]
pub(super) struct SharedCluster(watch::Sender<Cluster>);

/// Nodes are known by their numbers.
#[derive(Default)]
pub(super) struct Cluster {
    id: u128,
    /// The peer that each node has, or would have as a member.
    pub(super) peers: Vec<PeerId>,
    pub(super) members: Vec<usize>,
    /// The members that each node knows. A former member does not learn of later changes.
    views: Vec<Vec<usize>>,
    pub(super) leader: Option<usize>,
    pub(super) term: Term,
    /// The nodes whose peers handle no requests.
    pub(super) hung: BTreeSet<usize>,
    /// How long a request for a session waits for the disks or the machine.
    pub(super) attach_delay: Duration,
    /// The applied writes, from index 1.
    pub(super) log: Vec<Bytes>,
    request_ids: BTreeMap<String, Index>,
    sessions: BTreeMap<SessionId, OpenSession>,
    /// The number of session streams so far.
    streams: u64,
    /// The holder of the lock, and then those who wait for it.
    lock_queue: Vec<Contender>,
    done: BTreeSet<Work>,
    pub(super) repeated: Vec<Work>,
}

struct OpenSession {
    timeout: Duration,
    heard_at: Instant,
    /// The number of the stream that serves it.
    stream: u64,
    /// How many triggers have fired on that stream.
    fired: u64,
    /// The index of each of its writes.
    written: Vec<Index>,
    acked_up_to: u64,
}

struct Contender {
    session: SessionId,
    token: u64,
}

/// The node's end of a session stream.
pub(super) struct SessionStream {
    pub(super) session: SessionId,
    number: u64,
    node: usize,
    term: Term,
    /// The index of the answer to which each trigger belongs.
    triggers: BTreeMap<TriggerId, Index>,
}

impl SharedCluster {
    /// Starts a cluster on the first three nodes. The first one leads.
    pub(super) fn start(id: u128, peers: Vec<PeerId>) -> Self {
        let members = vec![0, 1, 2];
        let views = vec![members.clone(); peers.len()];
        let cluster = Cluster { id, peers, members, views, leader: Some(0), ..Cluster::default() };
        let shared = Self(watch::Sender::new(cluster));
        tokio::spawn(shared.clone().expire_sessions());
        shared
    }

    pub(super) fn get(&self) -> watch::Ref<'_, Cluster> {
        self.0.borrow()
    }

    /// Makes a change, and wakes those who wait if it can matter to them.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Cluster) -> T) -> T {
        let version = |it: &Cluster| (it.index(), it.term, it.streams, it.sessions.len(), it.hung.len());
        let mut result = None;
        self.0.send_if_modified(|cluster| {
            let before = version(cluster);
            result = Some(change(cluster));
            version(cluster) != before
        });
        result.unwrap()
    }

    pub(super) async fn wait_until(&self, holds: impl FnMut(&Cluster) -> bool) {
        self.0.subscribe().wait_for(holds).await.expect("this is a sender");
    }

    /// Ends each session at the first moment at which a leader may.
    async fn expire_sessions(self) {
        loop {
            self.wait_until(|cluster| cluster.leader.is_some() && !cluster.sessions.is_empty()).await;
            let streams = self.get().streams;
            let next_expiry = |cluster: &Cluster| {
                cluster.sessions.iter().map(|(id, session)| (session.heard_at + session.timeout, *id)).min()
            };
            let Some((expires_at, session)) = next_expiry(&self.get()) else { continue };
            if expires_at <= Instant::now() {
                self.update(|cluster| cluster.end_session(session));
                continue;
            }
            tokio::select! {
                () = sleep_until(expires_at) => {}
                () = self.wait_until(|cluster| cluster.streams != streams) => {}
            }
        }
    }
}

impl Cluster {
    pub(super) fn index(&self) -> Index {
        Index(self.log.len() as u64)
    }

    pub(super) fn member_peers(&self) -> Vec<PeerId> {
        self.members.iter().map(|node| self.peers[*node].clone()).collect()
    }

    pub(super) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The fencing token of the lock's holder.
    pub(super) fn lock_token(&self) -> Option<u64> {
        self.lock_queue.first().map(|holder| holder.token)
    }

    /// Begins a term, in which all sessions get their full timeout again.
    pub(super) fn elect(&mut self, leader: Option<usize>) {
        self.leader = leader;
        self.term.0 += 1;
        for session in self.sessions.values_mut() {
            session.heard_at = Instant::now();
        }
    }

    /// Replaces the members. The first of the new ones leads.
    pub(super) fn move_to(&mut self, members: Vec<usize>) {
        for node in self.members.iter().chain(&members) {
            self.views[*node].clone_from(&members);
        }
        self.elect(Some(members[0]));
        self.members = members;
    }

    pub(super) fn location(&self, node: usize) -> Location {
        let presence = match self.leader {
            _ if !self.members.contains(&node) => Presence::Left,
            Some(_) => Presence::Current(Incarnation(node as u64)),
            None => Presence::Unconfirmed(Incarnation(node as u64)),
        };
        Location {
            peer: self.peers[node].clone(),
            cluster: ClusterId(self.id),
            presence,
            members: self.views[node].iter().map(|member| self.peers[*member].clone()).collect(),
            incarnations: None,
            index: self.index(),
            term: self.term,
            leader: self.leader.filter(|leader| *leader == node).map(|leader| self.peers[leader].clone()),
        }
    }

    pub(super) fn check_member(&self, node: usize) -> Result<(), RequestError> {
        if self.members.contains(&node) {
            return Ok(());
        }
        Err(RequestError::NotLeader { leader: Some(self.peers[self.views[node][0]].clone()) })
    }

    pub(super) fn check_leader(&self, node: usize) -> Result<(), RequestError> {
        self.check_member(node)?;
        if self.leader == Some(node) {
            return Ok(());
        }
        Err(RequestError::NotLeader { leader: self.leader.map(|leader| self.peers[leader].clone()) })
    }

    pub(super) fn record(&mut self, work: Work) {
        if !self.done.insert(work) {
            self.repeated.push(work);
        }
    }

    /// Applies a write, unless one with this request ID was applied before.
    pub(super) fn write(&mut self, data: Bytes, request_id: Option<String>) -> Index {
        if let Some(index) = request_id.as_ref().and_then(|id| self.request_ids.get(id)) {
            return *index;
        }
        self.log.push(data);
        if let Some(id) = request_id {
            self.request_ids.insert(id, self.index());
        }
        self.index()
    }

    /// Answers a query. One that arms a trigger is expected to be asked again.
    pub(super) fn query(&mut self, request: &[u8], is_watched: bool) -> Bytes {
        let request: Value = serde_json::from_slice(request).unwrap();
        if let Some(session) = request["place"]["session"].as_u64() {
            return self.place_of(SessionId(session));
        }
        if !is_watched {
            self.record(Work::Query(request["id"].as_u64().unwrap()));
        }
        payload(self.index().0, request["answer_bytes"].as_u64().unwrap() as usize)
    }

    pub(super) fn page_after(&mut self, after: Index) -> Page {
        let mut records = Vec::new();
        let mut through = after;
        while through < self.index() && records.len() < Page::FULL_BYTES {
            through.0 += 1;
            Record::write(&mut records, through, 0, [&self.log[through.0 as usize - 1]].into_iter());
            self.record(Work::Event(through));
        }
        let after = Cursor { timeline: 0, index: after };
        Page { after, through, format_id: 0, format: Bytes::new(), records: records.into() }
    }

    /// Opens or resumes a session. The error is the last event of the stream.
    pub(super) fn attach(&mut self, node: usize, start: SessionStart) -> Result<SessionStream, Box<SessionEvent>> {
        self.check_leader(node).map_err(SessionEvent::Detached)?;
        self.streams += 1;
        let number = self.streams;
        let heard_at = Instant::now();

        let session = match start {
            SessionStart::Open { timeout_ms, .. } => {
                let timeout = Duration::from_millis(timeout_ms);
                let opened =
                    OpenSession { timeout, heard_at, stream: number, fired: 0, written: Vec::new(), acked_up_to: 0 };
                self.sessions.insert(SessionId(number), opened);
                SessionId(number)
            }
            SessionStart::Resume { session, .. } | SessionStart::ResumeInEpoch { session, .. } => {
                let resumed = self.sessions.get_mut(&session).ok_or(SessionEvent::Ended(SessionEnd::Expired))?;
                resumed.stream = number;
                resumed.fired = 0;
                resumed.heard_at = heard_at;
                session
            }
        };
        Ok(SessionStream { session, number, node, term: self.term, triggers: BTreeMap::new() })
    }

    /// Returns the last event of a stream that has ended.
    pub(super) fn end_of(&self, stream: &SessionStream) -> Option<SessionEvent> {
        if self.term != stream.term {
            let error = self.check_leader(stream.node).err().unwrap_or(RequestError::NotLeader { leader: None });
            return Some(SessionEvent::Detached(error));
        }
        match self.sessions.get(&stream.session) {
            None => Some(SessionEvent::Ended(SessionEnd::Expired)),
            Some(session) if session.stream != stream.number => Some(SessionEvent::Detached(RequestError::Superseded)),
            Some(_) => None,
        }
    }

    /// Handles a request on a stream that has not ended.
    pub(super) fn serve(&mut self, stream: &mut SessionStream, request: SessionRequest) -> Option<SessionEvent> {
        self.sessions.get_mut(&stream.session).unwrap().heard_at = Instant::now();
        match request {
            SessionRequest::Write { seq, acked_up_to, data, .. } => {
                let written = self.write_in_session(stream.session, seq, acked_up_to, data);
                let result = written.map(|index| (index, Ok(self.place_of(stream.session))));
                Some(SessionEvent::Written { seq, result })
            }
            SessionRequest::Query { id, request, watch } => {
                let mut watched = Vec::new();
                if watch {
                    stream.triggers.insert(id, self.index());
                    watched.push(Bytes::from("everything"));
                }
                let result = Ok(Ok(self.query(&request, watch)));
                Some(SessionEvent::Answered { id, index: self.index(), result, watched })
            }
            SessionRequest::Rearm { id, since, .. } => {
                stream.triggers.insert(id, since);
                None
            }
            SessionRequest::Disarm { id } => {
                stream.triggers.remove(&id);
                None
            }
            SessionRequest::Ping { number } => Some(SessionEvent::Pong { number }),
            SessionRequest::Close => {
                self.end_session(stream.session);
                Some(SessionEvent::Ended(SessionEnd::Closed))
            }
        }
    }

    /// Disarms the triggers of answers that are outdated, and returns their events.
    pub(super) fn fire(&mut self, stream: &mut SessionStream) -> Vec<SessionEvent> {
        let fired = stream.triggers.extract_if(.., |_, since| *since < self.index());
        let events: Vec<_> =
            fired.map(|(id, _)| SessionEvent::Fired { id, reason: TriggerReason::DataChanged }).collect();
        self.sessions.get_mut(&stream.session).unwrap().fired += events.len() as u64;
        events
    }

    /// Handles a ping that has bypassed its stream. Returns how many triggers have fired on that stream.
    pub(super) fn ping(&mut self, node: usize, session: SessionId) -> Option<u64> {
        self.check_leader(node).ok()?;
        let session = self.sessions.get_mut(&session)?;
        session.heard_at = Instant::now();
        Some(session.fired)
    }

    fn write_in_session(&mut self, id: SessionId, seq: u64, acked: u64, data: Bytes) -> Result<Index, SessionRefusal> {
        let is_for_lock = data.starts_with(b"{");
        if !is_for_lock {
            self.record(Work::Write(number_in(&data)));
        }

        let session = self.sessions.get_mut(&id).unwrap();
        session.acked_up_to = session.acked_up_to.max(acked);
        let expected = session.written.len() as u64 + 1;
        if seq <= session.acked_up_to {
            return Err(SessionRefusal::AlreadyAcknowledged);
        }
        if seq > expected {
            return Err(SessionRefusal::OutOfOrder { expected });
        }

        if seq == expected {
            self.log.push(data);
            let index = Index(self.log.len() as u64);
            session.written.push(index);
            if is_for_lock {
                self.lock_queue.push(Contender { session: id, token: index.0 });
            }
        }
        Ok(session.written[seq as usize - 1])
    }

    fn place_of(&self, session: SessionId) -> Bytes {
        let place = match self.lock_queue.iter().position(|contender| contender.session == session) {
            Some(0) => json!({ "granted": { "token": self.lock_token() } }),
            Some(_) => json!({ "waiting": {} }),
            None => json!("none"),
        };
        place.to_string().into()
    }

    fn end_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        if let Some(position) = self.lock_queue.iter().position(|contender| contender.session == session) {
            self.lock_queue.remove(position);
            // An entry fires the triggers of those who wait.
            self.log.push(Bytes::new());
        }
    }
}
