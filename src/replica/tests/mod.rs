//! Tests of one replica. The harness simulates the disk, the machine and the other peers.

mod access;
mod admission;
mod apply_control;
mod busy_leaders;
mod crashes;
mod deadlines;
mod feature_levels;
mod health;
mod late_requests;
mod quarantine;
mod reads;
mod replay_check;
mod services;
mod sessions;
mod snapshots;
mod subscriptions;
mod triggers;
mod upgrades;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{Applied, BackendAnswer, BackendReply, Command, Key, Outcome, Run, SessionTerms};
use crate::protocol::{
    CommandError, RequestError, SessionEnd, SessionEvent, SessionRequest, SessionSecret, SessionStart, TriggerId,
};
use crate::raft::{
    AppendReply, ConfigValues, Configuration, Envelope, HardState, MemStorage, Message, Payload, ReadId, RoleName,
    SnapshotMeta, Write as DiskWrite,
};
use crate::types::{Digest, HashChain, LogPosition, SessionId, Term};

const ME: Incarnation = Incarnation(1);
const TWO: Incarnation = Incarnation(2);
const THREE: Incarnation = Incarnation(3);
const TICK_MS: u64 = 10;
const ELECTION_TICKS: u32 = 10;
const NO_DEADLINE_MS: u64 = u64::MAX;

type WriteResult = Result<(Index, BackendReply), RequestError>;

fn configuration(count: u64) -> Configuration {
    let voter = |id: u64| (Incarnation(id), format!("p{id}@host:1").parse().unwrap());
    Configuration::of((1..=count).map(voter).collect())
}

fn address(id: Incarnation) -> Option<PeerId> {
    configuration(3).address(id).cloned()
}

fn settings() -> Settings {
    Settings { max_log_count: 1000, kept_log_count: 2, ..Settings::default() }
}

fn data(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn entry(term: u64, index: u64, payload: Payload) -> Entry {
    Entry { term: Term(term), index: Index(index), time_ms: 0, payload }
}

fn meta(term: u64, index: u64) -> SnapshotMeta {
    let position = LogPosition::new(Term(term), Index(index));
    SnapshotMeta { position, time_ms: 0, configuration: configuration(3) }
}

/// A hash chain whose value is its index.
fn chain_at(index: Index) -> HashChain {
    HashChain(index.0.into())
}

/// A replica, and the effects that were not carried out yet.
struct Harness {
    replica: Replica,
    disk: MemStorage,
    now_ms: u64,
    /// The time that the machine reports for each entry.
    cost: Duration,
    messages: Vec<Envelope>,
    jobs: Vec<Job>,
    snapshots: Vec<Envelope>,
    /// The snapshots of its machine that the replica has requested.
    snapshot_requests: Vec<SnapshotMeta>,
    answers: BTreeMap<Ticket, WriteResult>,
    events: Vec<(SessionStreamId, SessionEvent)>,
    /// The numbers of the writes that were dropped.
    dropped: Vec<u64>,
    /// The components that the replica has requested.
    components: Vec<Digest>,
}

impl Harness {
    /// A replica of a new cluster.
    fn new(peers: u64, settings: Settings, values: ConfigValues) -> Self {
        let mut disk = MemStorage::default();
        disk.write(&DiskWrite::bootstrap(configuration(peers), 0)).unwrap();
        let config = raft::Config::new(values).unwrap();
        // Prevents the replica from raising the feature level, which would add an entry.
        let replica = Replica::new(ME, config, settings, disk.restored(), TICK_MS, 7);
        let replica = replica.with_feature_level(FeatureLevel::FIRST);
        Self {
            replica,
            disk,
            now_ms: 0,
            cost: Duration::ZERO,
            messages: vec![],
            jobs: vec![],
            snapshots: vec![],
            snapshot_requests: vec![],
            answers: BTreeMap::new(),
            events: vec![],
            dropped: vec![],
            components: vec![],
        }
    }

    /// The leader of a cluster of one that has applied all its entries.
    fn alone(settings: Settings) -> Self {
        let mut harness = Self::new(1, settings, values());
        harness.tick_until(RoleName::Leader);
        harness.run_jobs();
        harness.clear_effects();
        harness
    }

    fn follower() -> Self {
        Self::new(3, settings(), values())
    }

    /// The leader of a cluster of three, in the term after the latest. The others have not received its entries.
    fn leader() -> Self {
        let mut harness = Self::follower();
        harness.win_election();
        harness
    }

    /// The leader of a cluster of three that has applied all its entries.
    fn settled_leader() -> Self {
        let mut harness = Self::leader();
        harness.replicate();
        harness.run_jobs();
        harness.clear_effects();
        harness
    }

    fn of_kind(mut self, is_service: bool) -> Self {
        if is_service {
            self.replica.runs_service();
        }
        self
    }

    /// Wins an election with the vote of `TWO`.
    fn win_election(&mut self) {
        self.tick_until(RoleName::PreCandidate);
        let term = self.replica.raft().term().next();
        self.receive(TWO, term.0, Message::PreVoteReply { granted: true });
        self.receive(TWO, term.0, Message::VoteReply { granted: true });
        assert!(self.replica.raft().is_leader());
        self.clear_effects();
    }

    fn clear_effects(&mut self) {
        self.messages.clear();
        self.jobs.clear();
    }

    fn term(&self) -> u64 {
        self.replica.raft().term().0
    }

    fn last(&self) -> Index {
        self.replica.raft().status().last.index
    }

    fn now(&self) -> Now {
        Now { wall_ms: self.now_ms, monotonic_ms: self.now_ms }
    }

    /// Carries out all effects except the machine's jobs. Writes are durable immediately.
    fn settle(&mut self) {
        loop {
            let effects = self.replica.effects(self.now());
            if effects == Effects::default() && !self.replica.has_effects() {
                return;
            }

            if let Some(write) = effects.write {
                self.disk.write(&write).unwrap();
                self.replica.persisted(write.token);
            }
            for read in effects.log_reads {
                self.replica.log_read(read, self.disk.read(&read));
            }

            assert_eq!(effects.stop, None);
            self.messages.extend(effects.messages.into_iter().map(|message| message.envelope));
            self.jobs.extend(effects.jobs);
            self.snapshots.extend(effects.snapshots);
            for Answer { ticket, result } in effects.answers {
                assert!(self.answers.insert(ticket, result).is_none(), "{ticket:?} is answered twice");
            }
            self.dropped.extend(effects.dropped_writes.iter().map(|write| write.seq));
            self.events.extend(effects.events);
            self.components.extend(effects.component);
        }
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.replica.tick(self.now());
        self.settle();
    }

    fn tick_until(&mut self, role: RoleName) {
        for _ in 0..10 * ELECTION_TICKS {
            if self.replica.raft().status().role == role {
                return;
            }
            self.tick();
        }
        panic!("still not a {role}");
    }

    fn receive(&mut self, from: Incarnation, term: u64, message: Message) {
        self.receive_unsettled(from, term, message);
        self.settle();
    }

    /// Receives a message without carrying out its effects.
    fn receive_unsettled(&mut self, from: Incarnation, term: u64, message: Message) {
        // Simulate a leader that has applied all committed entries.
        let piggyback = match message {
            Message::Append { commit, .. } | Message::Heartbeat { commit, .. } => {
                Some(Piggyback::Directive(Directive {
                    apply_limit: commit,
                    verdict: Index::ZERO,
                    retry: None,
                    diverged: None,
                }))
            }
            _ => None,
        };
        self.receive_with(from, term, message, piggyback);
    }

    fn receive_with(&mut self, from: Incarnation, term: u64, message: Message, piggyback: Option<Piggyback>) {
        let now = self.now();
        let envelope = Envelope { from, to: ME, term: Term(term), message };
        self.replica.step(PeerMessage { envelope, piggyback }, now);
    }

    /// Receives a leader's entries that follow the one at `prev`.
    fn receive_entries(&mut self, from: Incarnation, term: u64, prev: (u64, u64), entries: Vec<Entry>, commit: u64) {
        let prev = LogPosition::new(Term(prev.0), Index(prev.1));
        self.receive(from, term, Message::Append { prev, entries, commit: Index(commit) });
    }

    /// `TWO` accepts all entries of this leader.
    fn replicate(&mut self) {
        let matched = self.last();
        self.receive(TWO, self.term(), Message::AppendReply(AppendReply::Accepted { matched }));
    }

    fn write(&mut self, ticket: u64, text: &str) {
        self.write_by(ticket, text, NO_DEADLINE_MS);
    }

    fn write_by(&mut self, ticket: u64, text: &str, deadline_ms: u64) {
        self.replica.write(Ticket(ticket), Some(Origin::default()), data(text), deadline_ms);
    }

    fn query(&mut self, ticket: u64) {
        self.query_by(ticket, NO_DEADLINE_MS);
    }

    fn query_by(&mut self, ticket: u64, deadline_ms: u64) {
        self.replica.query(Ticket(ticket), None, Wanted::Answer(Bytes::new()), deadline_ms);
    }

    /// Runs the machine's jobs. The machine echoes each command and query, and uses the same bytes as the key that the
    /// command changes or the query reads. Snapshot requests are only recorded.
    fn run_jobs(&mut self) {
        while !self.jobs.is_empty() {
            for job in std::mem::take(&mut self.jobs) {
                match job {
                    Job::Apply(Run { entries, .. }) => self.apply(&entries),
                    Job::Rewind(..) | Job::Hash(_) | Job::PrepareQueries => {}
                    Job::Restore(meta) => self.replica.restored(
                        &meta,
                        0,
                        chain_at(meta.position.index),
                        vec![],
                        AccessControl::default(),
                        FeatureLevel::FIRST,
                    ),
                    Job::Query(_, queries) => self.answer_queries(queries),
                    Job::Snapshot(meta) | Job::SnapshotAsIs(meta) => self.snapshot_requests.push(meta),
                }
            }
            self.settle();
        }
    }

    fn apply(&mut self, entries: &[Entry]) {
        let applied = |entry: &Entry| {
            let (outcome, changed) = outcome(entry);
            Applied { position: entry.position(), outcome, changed, events: vec![], chain: chain_at(entry.index) }
        };
        if entries.iter().any(|entry| deadlines::is_advance(&entry.payload)) {
            self.replica.deadline_changed(None);
        }
        self.replica.applied(entries.iter().map(applied).collect(), self.cost * entries.len() as u32);
    }

    /// Applies the machine's entries without carrying out the effects.
    fn apply_unsettled(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            let Job::Apply(Run { entries, .. }) = job else { panic!("{job:?}") };
            self.apply(&entries);
        }
    }

    fn answer_queries(&mut self, queries: Vec<Query>) {
        let index = self.replica.machine().0;
        self.answer_queries_at(index, queries);
    }

    fn answer_queries_at(&mut self, index: Index, queries: Vec<Query>) {
        let answer = |query: Query| {
            let Wanted::Answer(request) = query.wanted else { panic!("{query:?}") };
            let watched = if request.is_empty() { Vec::new() } else { vec![request.clone()] };
            let result = Ok(BackendAnswer { reply: Ok(request), watched });
            QueryAnswer { requester: query.requester, index, result }
        };
        self.replica.answered(queries.into_iter().map(answer).collect());
    }

    fn answer(&self, ticket: u64) -> Option<&WriteResult> {
        self.answers.get(&Ticket(ticket))
    }

    /// The tickets in each query job.
    fn queries(&self) -> Vec<Vec<u64>> {
        let ticket = |query: &Query| match query.requester {
            Requester::Client(ticket) => ticket.0,
            Requester::Session { .. } => panic!("a query of a session"),
        };
        let tickets = |job: &Job| match job {
            Job::Query(_, queries) => Some(queries.iter().map(ticket).collect()),
            _ => None,
        };
        self.jobs.iter().filter_map(tickets).collect()
    }

    fn heartbeat_rounds(&self) -> Vec<u64> {
        let round = |envelope: &Envelope| match envelope.message {
            Message::Heartbeat { round, .. } if envelope.to == TWO => Some(round),
            _ => None,
        };
        self.messages.iter().filter_map(round).collect()
    }
}

/// The outcome of an entry and the keys that it changes. Every session exists and owns one key.
fn outcome(entry: &Entry) -> (Outcome, Vec<Key>) {
    let Payload::Data(data) = &entry.payload else { return (Outcome::Nothing, vec![]) };
    let ended = |session, end| (Outcome::Ended { session, end }, vec![Key::from_static(b"owned")]);
    match Command::decode(data) {
        Ok(Command::OpenSession(terms)) => (Outcome::Opened(terms), vec![]),
        Ok(Command::SessionWrite { session, seq, data, .. }) => {
            (Outcome::Answered { session, seq, index: entry.index, reply: Ok(data.clone()) }, vec![data])
        }
        Ok(Command::DroppedWrite { session, seq, .. }) => {
            (Outcome::Answered { session, seq, index: entry.index, reply: Ok("dropped".into()) }, vec![])
        }
        Ok(Command::CloseSession { session }) => ended(session, SessionEnd::Closed),
        Ok(Command::ExpireSession { session }) => ended(session, SessionEnd::Expired),
        Ok(Command::SetAccess { list, .. }) => {
            (Outcome::AccessSet(AccessControl { list, set_at: entry.index }), vec![])
        }
        Ok(Command::SetSeed { .. }) => (Outcome::Level(FeatureLevel::SECRET_SEED), vec![]),
        Ok(Command::RaiseLevel { level }) => (Outcome::Level(level), vec![]),
        Ok(Command::ChangeSettings { changes, .. }) => (Outcome::SettingsChanged(changes), vec![]),
        Ok(Command::ChangeTimer { .. }) => (Outcome::NoSuchTimer, vec![]),
        Ok(Command::HandOver { .. }) => (Outcome::HandedOver, vec![]),
        Ok(Command::AdvanceTime | Command::RunTimers { .. }) => (Outcome::Nothing, vec![Key::from_static(b"due")]),
        Ok(
            Command::Write { .. }
            | Command::WriteBy { .. }
            | Command::WriteOnce { .. }
            | Command::WithClaims { .. }
            | Command::Import { .. }
            | Command::Outside { .. }
            | Command::WriteData { .. },
        )
        | Err(_) => (Outcome::Written(Ok(data.clone())), vec![data.clone()]),
    }
}

/// Session streams.
impl Harness {
    fn attach(&mut self, stream: u64, start: SessionStart) {
        self.attach_as(stream, "me", start);
    }

    fn attach_as(&mut self, stream: u64, identity: &str, start: SessionStart) {
        let now = self.now();
        self.replica.attach(SessionStreamId(stream), identity, start, now);
        self.settle();
    }

    /// The leader of a cluster of one, with a session on stream 1.
    fn with_session(timeout_ms: u64) -> (Self, SessionId) {
        let mut harness = Self::alone(settings());
        let session = harness.open(1, timeout_ms);
        (harness, session)
    }

    fn open(&mut self, stream: u64, timeout_ms: u64) -> SessionId {
        self.attach(stream, open(timeout_ms));
        self.run_jobs();
        let [SessionEvent::Attached { session }] = self.events_on(stream)[..] else { panic!("attached") };
        session
    }

    fn resume(&mut self, stream: u64, session: SessionId) {
        self.attach(stream, resume(session));
        assert_eq!(self.events_on(stream), [SessionEvent::Attached { session }]);
    }

    fn ask_unsettled(&mut self, stream: u64, request: SessionRequest) {
        let now = self.now();
        self.replica.ask(SessionStreamId(stream), request, now);
    }

    fn ask(&mut self, stream: u64, request: SessionRequest) {
        self.ask_unsettled(stream, request);
        self.settle();
    }

    /// The events of a stream since the last call.
    fn events_on(&mut self, stream: u64) -> Vec<SessionEvent> {
        let is_its = |(of, _): &mut (SessionStreamId, SessionEvent)| *of == SessionStreamId(stream);
        self.events.extract_if(.., is_its).map(|(_, event)| event).collect()
    }

    /// Advances the time tick by tick.
    fn advance_ms(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.tick();
        }
    }
}

const SECRET: SessionSecret = SessionSecret(42);

fn open(timeout_ms: u64) -> SessionStart {
    SessionStart::Open { timeout_ms, secret: SECRET }
}

fn resume(session: SessionId) -> SessionStart {
    SessionStart::Resume { session, secret: SECRET }
}

fn command(seq: u64, text: &str) -> SessionRequest {
    SessionRequest::Write { seq, acked_up_to: 0, is_ephemeral: false, data: data(text) }
}

fn ping(number: u64) -> SessionRequest {
    SessionRequest::Ping { number }
}

fn pong(number: u64) -> SessionEvent {
    SessionEvent::Pong { number }
}

fn written(seq: u64, index: u64, text: &str) -> SessionEvent {
    SessionEvent::Written { seq, result: Ok((Index(index), Ok(data(text)))) }
}

fn values() -> ConfigValues {
    ConfigValues { election_ticks: ELECTION_TICKS, ..ConfigValues::default() }
}

#[test]
fn the_position_of_the_machine_comes_with_its_chain() {
    let mut harness = Harness::alone(settings());
    harness.write(1, "a");
    harness.settle();
    harness.run_jobs();
    let last = harness.last();
    assert_eq!(harness.replica.machine(), (last, chain_at(last)));
}

#[test]
fn a_restarted_replica_reports_no_position_before_its_machine_is_restored() {
    let mut restored = PersistentState::default();
    let mut write = DiskWrite::new(WriteToken(1));
    write.hard_state = Some(HardState { term: Term(2), vote: None, commit: Index(9) });
    write.snapshot = Some(meta(2, 9).into());
    write.discard_through = Some(meta(2, 9).position);
    restored.replay(&write).unwrap();
    let mut replica = Replica::new(ME, raft::Config::default(), settings(), restored, TICK_MS, 7);
    assert_eq!(replica.machine(), (Index::ZERO, HashChain::default()));
    replica.restored(&meta(2, 9), 0, chain_at(Index(9)), vec![], AccessControl::default(), FeatureLevel::FIRST);
    assert_eq!(replica.machine(), (Index(9), chain_at(Index(9))));
    assert_eq!(replica.raft().status().applied, Index(9));
}
