//! Tests the session's state against a model of a cluster, over streams that are lost at random points.
//!
//! The model runs a session's commands like `machine::session`, fires triggers like `replica::triggers`, and expires
//! the session by its own clock. The test checks the documented guarantees: each write runs once and in order, each
//! call gets one correct answer, each trigger fires once, and the client never considers an expired session alive. Only
//! writes with a deadline are left out, and none runs that was reported as not applied.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proptest::prelude::*;

use crate::client::session::state::{Completion, SessionState};
use crate::client::session::{Ending, Notice, SessionFailure};
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{DeadlineEvent, DeadlineRequest, WireSessionEvent, WireSessionRequest};
use crate::protocol::{
    CommandReply, SessionEnd, SessionEvent, SessionRefusal, SessionRequest, TriggerId, TriggerReason,
};
use crate::types::{Index, SessionId};

const TIMEOUT_MS: u64 = 1000;
const KEYS: u8 = 3;
/// Stands for the data and the reply of a dropped write.
const DROPPED: &str = "dropped";
/// The data of a write with a deadline begins with this.
const TIMED: &str = "timed ";

#[derive(Clone, Debug)]
enum Step {
    Write {
        has_deadline: bool,
    },
    /// The caller of one of the latest writes times out.
    TimeOut {
        from_end: usize,
    },
    /// The leader begins or ceases to drop writes.
    ToggleOverload,
    Query {
        key: u8,
        watch: bool,
    },
    Disarm {
        which: usize,
    },
    /// Another client changes a key.
    Change {
        key: u8,
    },
    /// Requests arrive at the node.
    DeliverRequests {
        count: usize,
    },
    /// Events arrive at the client.
    DeliverEvents {
        count: usize,
    },
    /// The stream is lost after the node has received this many more requests.
    LoseStream {
        received: usize,
    },
    Attach,
    Wait {
        ms: u64,
    },
    /// The leader expires the session, if its timeout has passed.
    Expire,
    /// The replica forgets all changes up to now.
    ForgetChanges,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => any::<bool>().prop_map(|has_deadline| Step::Write { has_deadline }),
        3 => (0..4usize).prop_map(|from_end| Step::TimeOut { from_end }),
        3 => Just(Step::ToggleOverload),
        4 => (0..KEYS, any::<bool>()).prop_map(|(key, watch)| Step::Query { key, watch }),
        1 => any::<usize>().prop_map(|which| Step::Disarm { which }),
        2 => (0..KEYS).prop_map(|key| Step::Change { key }),
        8 => (1..8usize).prop_map(|count| Step::DeliverRequests { count }),
        8 => (1..8usize).prop_map(|count| Step::DeliverEvents { count }),
        2 => (0..8usize).prop_map(|received| Step::LoseStream { received }),
        4 => Just(Step::Attach),
        6 => (1..TIMEOUT_MS / 2).prop_map(|ms| Step::Wait { ms }),
        1 => Just(Step::Expire),
        1 => Just(Step::ForgetChanges),
    ];
    prop::collection::vec(step, 1..150)
}

/// The model of the cluster.
struct Cluster {
    index: u64,
    /// The commands with their numbers, in the order in which they ran.
    ran: Vec<(u64, Bytes)>,
    acked_up_to: u64,
    replies: BTreeMap<u64, Index>,
    max_unacknowledged: u64,
    changed_at: BTreeMap<Bytes, Index>,
    changes_known_after: Index,
    heard_at_ms: u64,
    is_over: bool,
    is_overloaded: bool,
    armed: BTreeMap<TriggerId, (Vec<Bytes>, Index)>,
}

impl Cluster {
    fn next_index(&mut self) -> Index {
        self.index += 1;
        Index(self.index)
    }

    fn handle(&mut self, request: SessionRequest, now_ms: u64) -> Vec<SessionEvent> {
        if self.is_over {
            return Vec::new();
        }
        self.heard_at_ms = now_ms;
        match request {
            SessionRequest::Write { seq, acked_up_to, data, .. } => {
                let result = self.run(seq, acked_up_to, data);
                vec![SessionEvent::Written { seq, result }]
            }
            SessionRequest::Query { id, request, watch } => {
                let index = Index(self.index);
                let watched = if watch { vec![request.clone()] } else { vec![] };
                if watch {
                    assert!(self.armed.insert(id, (watched.clone(), index)).is_none(), "a trigger is armed twice");
                }
                vec![SessionEvent::Answered { id, index, result: Ok(Ok(request)), watched }]
            }
            SessionRequest::Rearm { id, keys, since } => {
                let has_changed = |key| self.changed_at.get(key).is_some_and(|at| *at > since);
                let reason = if since < self.changes_known_after {
                    TriggerReason::LeaderChanged
                } else if keys.iter().any(has_changed) {
                    TriggerReason::DataChanged
                } else {
                    assert!(self.armed.insert(id, (keys, since)).is_none(), "a trigger is armed twice");
                    return vec![];
                };
                vec![SessionEvent::Fired { id, reason }]
            }
            SessionRequest::Disarm { id } => {
                self.armed.remove(&id);
                vec![]
            }
            SessionRequest::Ping { number } => vec![SessionEvent::Pong { number }],
            SessionRequest::Close => {
                self.is_over = true;
                vec![SessionEvent::Ended(SessionEnd::Closed)]
            }
        }
    }

    fn run(&mut self, seq: u64, acked_up_to: u64, data: Bytes) -> Result<(Index, CommandReply), SessionRefusal> {
        let next = self.ran.len() as u64 + 1;
        self.acked_up_to = self.acked_up_to.max(acked_up_to.min(next - 1));
        self.replies = self.replies.split_off(&(self.acked_up_to + 1));
        if seq <= self.acked_up_to {
            return Err(SessionRefusal::AlreadyAcknowledged);
        } else if seq > next {
            return Err(SessionRefusal::OutOfOrder { expected: next });
        } else if seq == next {
            if next - 1 - self.acked_up_to >= self.max_unacknowledged {
                return Err(SessionRefusal::TooManyUnacknowledged);
            }
            let index = self.next_index();
            self.ran.push((seq, data.clone()));
            self.replies.insert(seq, index);
        }
        Ok((self.replies[&seq], Ok(self.ran[seq as usize - 1].1.clone())))
    }

    fn change(&mut self, key: Bytes) -> Vec<SessionEvent> {
        let index = self.next_index();
        self.changed_at.insert(key.clone(), index);
        let firing: Vec<_> = self.armed.extract_if(.., |_, (keys, _)| keys.contains(&key)).collect();
        firing.into_iter().map(|(id, _)| SessionEvent::Fired { id, reason: TriggerReason::DataChanged }).collect()
    }
}

/// A client, a cluster, and the stream between them while there is one.
struct World {
    now_ms: u64,
    client: SessionState,
    cluster: Cluster,
    /// The requests and events in transit.
    stream: Option<(VecDeque<WireSessionRequest>, VecDeque<WireSessionEvent>)>,
    written: Vec<Bytes>,
    /// The writes whose callers were told ahead of the log that they do not run.
    not_applied: Vec<Bytes>,
    answers: BTreeMap<u64, Result<Bytes, SessionFailure>>,
    /// The unanswered queries, and whether they arm a trigger.
    queries: BTreeMap<TriggerId, bool>,
    watching: BTreeMap<TriggerId, (Bytes, Index)>,
    fired: BTreeMap<TriggerId, TriggerReason>,
    last_notice: Option<Notice>,
}

impl World {
    fn new(max_unacknowledged: u64) -> Self {
        let cluster = Cluster {
            index: 7,
            ran: Vec::new(),
            acked_up_to: 0,
            replies: BTreeMap::new(),
            max_unacknowledged,
            changed_at: BTreeMap::new(),
            changes_known_after: Index::ZERO,
            heard_at_ms: 0,
            is_over: false,
            is_overloaded: false,
            armed: BTreeMap::new(),
        };
        Self {
            now_ms: 0,
            client: SessionState::new(TIMEOUT_MS),
            cluster,
            stream: None,
            written: Vec::new(),
            not_applied: Vec::new(),
            answers: BTreeMap::new(),
            queries: BTreeMap::new(),
            watching: BTreeMap::new(),
            fired: BTreeMap::new(),
            last_notice: None,
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Write { has_deadline } => {
                let prefix = if has_deadline { TIMED } else { "" };
                let data = Bytes::from(format!("{prefix}{}", self.written.len() + self.not_applied.len()));
                if let Ok(seq) = self.client.write(data.clone(), false, has_deadline.then_some(self.now_ms)) {
                    self.written.push(data);
                    assert_eq!(seq, self.written.len() as u64);
                }
            }
            Step::TimeOut { from_end } => {
                let seq = self.written.len().saturating_sub(from_end);
                if self.client.withdraw_write(seq as u64) {
                    self.not_applied.push(self.written.remove(seq - 1));
                }
            }
            Step::ToggleOverload => self.cluster.is_overloaded ^= true,
            Step::Query { key, watch } => {
                if let Ok(id) = self.client.query(Bytes::from(vec![key]), watch, None) {
                    assert_eq!(self.queries.insert(id, watch), None);
                }
            }
            Step::Disarm { which } => {
                let count = self.watching.len().max(1);
                if let Some(id) = self.watching.keys().nth(which % count).copied() {
                    self.client.disarm(id);
                    self.watching.remove(&id);
                }
            }
            Step::Change { key } => {
                let events = self.cluster.change(Bytes::from(vec![key]));
                self.send_events(events);
            }
            Step::DeliverRequests { count } => (0..count).for_each(|_| self.deliver_request()),
            Step::DeliverEvents { count } => (0..count).for_each(|_| self.deliver_event()),
            Step::LoseStream { received } => self.lose_stream(received),
            Step::Attach => self.attach(),
            Step::Wait { ms } => self.now_ms += ms,
            Step::Expire => {
                if self.now_ms - self.cluster.heard_at_ms > TIMEOUT_MS && self.client.session().is_some() {
                    self.cluster.is_over = true;
                    self.cluster.armed.clear();
                    self.send_events(vec![SessionEvent::Ended(SessionEnd::Expired)]);
                }
            }
            Step::ForgetChanges => self.cluster.changes_known_after = Index(self.cluster.index),
        }
        self.settle();
    }

    /// Sends the client's frames, and checks its completed calls and notices.
    fn settle(&mut self) {
        self.client.tick(self.now_ms);
        while let Some(request) = self.client.send(self.now_ms) {
            let (requests, _) = self.stream.as_mut().expect("nothing is sent without a stream");
            requests.push_back(request);
        }
        self.client.take_unanswered().into_iter().for_each(|completion| self.complete(completion));
        while let Some(notice) = self.client.next_notice() {
            assert!(!matches!(self.last_notice, Some(Notice::Ended(_))), "{notice:?} comes after the end");
            if let Notice::Fired { trigger, reason } = notice {
                assert_eq!(self.fired.insert(trigger, reason), None, "{trigger:?} fired twice");
                let (key, since) = &self.watching[&trigger];
                if reason == TriggerReason::DataChanged {
                    assert!(self.cluster.changed_at[key] > *since, "{trigger:?} fired for an older change");
                }
            }
            self.last_notice = Some(notice);
        }
        if self.client.session().is_some() && !self.client.is_suspended() && self.client.ending().is_none() {
            let is_closed = self
                .stream
                .as_ref()
                .is_some_and(|(_, events)| events.contains(&Wire::Public(SessionEvent::Ended(SessionEnd::Closed))));
            assert!(!self.cluster.is_over || is_closed, "the client considers an expired session alive");
        }
    }

    fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Write { seq, result } => {
                let earlier = self.answers.insert(seq, result.map(|written| written.reply));
                assert_eq!(earlier, None, "write {seq} was answered twice");
            }
            Completion::Query { id, result } => {
                let watch = self.queries.remove(&id).unwrap_or_else(|| panic!("{id:?} was answered twice"));
                if let Ok(answer) = result
                    && watch
                {
                    self.watching.insert(answer.trigger, (answer.reply, answer.index));
                }
            }
        }
    }

    fn send_events(&mut self, new: Vec<SessionEvent>) {
        if let Some((_, events)) = &mut self.stream {
            events.extend(new.into_iter().map(Wire::Public));
        }
    }

    fn deliver_request(&mut self) {
        let Some((requests, events)) = &mut self.stream else { return };
        let stand_in =
            |seq, acked_up_to| SessionRequest::Write { seq, acked_up_to, is_ephemeral: false, data: DROPPED.into() };
        let request = match requests.pop_front() {
            None => return,
            Some(Wire::Public(request)) => request,
            Some(Wire::Extension(DeadlineRequest::DropWrite { seq, acked_up_to })) => stand_in(seq, acked_up_to),
            Some(Wire::Extension(DeadlineRequest::Timed { request, .. })) => match request {
                SessionRequest::Write { seq, acked_up_to, .. } if self.cluster.is_overloaded => {
                    events.push_back(Wire::Extension(DeadlineEvent::WriteDropped { seq }));
                    stand_in(seq, acked_up_to)
                }
                request => request,
            },
        };
        let events = self.cluster.handle(request, self.now_ms);
        self.send_events(events);
    }

    fn deliver_event(&mut self) {
        let Some((_, events)) = &mut self.stream else { return };
        let event = match events.pop_front() {
            None => return,
            Some(Wire::Public(event)) => event,
            Some(Wire::Extension(DeadlineEvent::WriteDropped { seq })) => {
                if self.client.write_dropped(seq) {
                    self.not_applied.push(self.written[seq as usize - 1].clone());
                }
                return;
            }
        };
        if let Some(completion) = self.client.received(event, self.now_ms) {
            self.complete(completion);
        }
        if self.client.ending().is_some() {
            self.stream = None;
        }
        self.settle();
    }

    fn lose_stream(&mut self, received: usize) {
        if self.stream.is_none() {
            return;
        }
        (0..received).for_each(|_| self.deliver_request());
        self.stream = None;
        self.cluster.armed.clear();
        self.client.detached(None, self.now_ms);
    }

    fn attach(&mut self) {
        if self.stream.is_some() || self.client.ending().is_some() {
            return;
        }
        if self.cluster.is_over {
            return self.client.end(Ending::Expired);
        }
        self.cluster.heard_at_ms = self.now_ms;
        self.stream = Some(Default::default());
        self.client.attached(SessionId(7), self.now_ms, self.now_ms);
    }

    /// Continues without losses until no message is in transit.
    fn run_to_completion(&mut self) {
        self.step(Step::Attach);
        let mut rounds = 0;
        while self.stream.as_ref().is_some_and(|(requests, events)| !requests.is_empty() || !events.is_empty()) {
            self.deliver_request();
            self.deliver_event();
            self.settle();
            rounds += 1;
            assert!(rounds < 10_000, "client and cluster never stop sending");
        }
    }

    fn check_writes(&self) {
        let ran: Vec<_> = self.cluster.ran.iter().map(|(_, data)| data).collect();
        let is_timed = |data: &Bytes| data.starts_with(TIMED.as_bytes());
        for (place, data) in ran.iter().enumerate() {
            let written = &self.written[place];
            assert!(*data == written || *data == DROPPED && is_timed(written), "each write runs once, and in order");
        }
        for data in &self.not_applied {
            assert!(is_timed(data) && !ran.contains(&data), "{data:?} was reported as not applied");
        }
        assert_eq!(self.answers.len(), self.written.len(), "each write is answered");
        for (seq, result) in &self.answers {
            let has_run = *seq <= ran.len() as u64;
            match result {
                Ok(reply) => assert!(has_run && reply == ran[*seq as usize - 1]),
                Err(SessionFailure::Ended(_)) => assert!(!has_run, "write {seq} has run"),
                Err(SessionFailure::Unknown(_)) => assert!(self.cluster.is_over),
                Err(failure) => panic!("write {seq}: {failure}"),
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_guarantees_hold_whichever_streams_are_lost(max_unacknowledged in 1..8u64, steps in steps()) {
        let mut world = World::new(max_unacknowledged);
        world.step(Step::Attach);
        steps.into_iter().for_each(|step| world.step(step));
        world.run_to_completion();
        world.check_writes();
        assert!(world.queries.is_empty(), "every query is answered");
        let has_ended = world.client.ending().is_some();
        (0..KEYS).for_each(|key| world.step(Step::Change { key }));
        world.run_to_completion();
        let unfired: Vec<_> = world.watching.keys().filter(|trigger| !world.fired.contains_key(trigger)).collect();
        assert!(unfired.is_empty(), "all keys have changed, but {unfired:?} have not fired");
        world.client.close();
        world.settle();
        world.run_to_completion();
        assert!(world.client.ending().is_some());
        assert_eq!(world.client.ending(), Some(if has_ended { &Ending::Expired } else { &Ending::Closed }));
        assert!(matches!(world.last_notice, Some(Notice::Ended(_))), "{:?}", world.last_notice);
    }
}
