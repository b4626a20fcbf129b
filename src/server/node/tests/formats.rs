//! Checks the encodings on disk and on the network against the golden files in this directory.
//!
//! The codec writes no names and no versions, so changing a field of a type changes the format, and no compiler
//! notices. If a test here fails, a format has changed. Then give it a new version:
//!
//! - on disk or in the log: a new version number, or a new variant at the end of the enum;
//! - on the network: a new name for ALPN ([`Protocol::alpn`]).
//!
//! `UPDATE_GOLDENFILES=1 cargo test --lib node::tests::formats` then rewrites the golden files. `store::log::format`
//! has such a test for the commit batches of the log.
//!
//! [`Protocol::alpn`]: crate::transport::Protocol::alpn

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use serde::Serialize;

use crate::access::{Access, AccessControl, AccessDenied, AccessList, AccessRefusal};
use crate::codec;
use crate::feature_level::FeatureLevel;
use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Budget, Command, Fault, Genesis, Key,
    Machine, Moment, NoOtherBackends, Origin, Ruling, Rulings, SessionTerms, StartError, StateReader,
};
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::erasure::TrimProgress;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest, SessionPing, WireReply, WireRequest};
use crate::protocol::location::{Presence, Survey, testing};
use crate::protocol::{
    BackendFault, CanaryDifference, CanaryEnd, CanaryReport, ChangeMembers, ChangeRefusal, CreateCluster, DataItem,
    DataPart, DataRead, DataWrite, DataWritten, FollowerStatus, GuestFault, Lifetime, LogCaller, LogCursor, LogLevel,
    LogPage, LogRecord, LogScope, MachineStatus, Membership, MultiplexedRequest, NodeStatus, PeerFailure, PeerStatus,
    Reply, Request, RequestError, RunCanary, Sending, SessionEnd, SessionEvent, SessionRefusal, SessionRequest,
    SessionSecret, SessionStart, SnapshotProgress, TableSize, TimerAction, TimerFailure, TimerInfo, TimerPage,
    TriggerId, TriggerReason, UpgradeCluster, UpgradePlan, UpgradeRefusal, UpgradeStatus, UpgradeTarget,
};
use crate::raft::{
    AppendReply, Configuration, Entry, Envelope, LogOutline, Message, Payload, PersistentState, ReadId, SnapshotMeta,
    Upgrade, Verdict,
};
use crate::replica::{Directive, PeerMessage, Piggyback, Report};
use crate::server::discovery::hints::Hints;
use crate::server::node::messages::wire::{
    BulkReply, BulkRequest, ClusterSpec, Introduction, NodeFrame, PeerFrame, PeerRecord, RemovalCheck,
    RemovalCheckFrame, SnapshotOffer,
};
use crate::settings::{Budgets, ClusterSettings, Setting, Settings};
use crate::store::{SeenOpening, SnapshotHeader, SnapshotIdentity};
use crate::transport::Protocol;
use crate::types::{ClusterId, Digest, HashChain, Incarnation, Index, LogPosition, PeerId, RoleName, SessionId, Term};

/// The contents of a golden file: one name and its bytes per line.
#[derive(Default)]
pub(super) struct Golden(String);

impl Golden {
    pub(super) fn add(&mut self, name: &str, value: &impl Serialize) {
        self.add_bytes(name, &codec::encode(value));
    }

    fn add_bytes(&mut self, name: &str, bytes: &[u8]) {
        write!(self.0, "{name} ").unwrap();
        bytes.iter().for_each(|byte| write!(self.0, "{byte:02x}").unwrap());
        self.0.push('\n');
    }

    /// Adds a line for each value, with a number appended to the name.
    pub(super) fn add_each<T: Serialize>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        for (number, value) in values.into_iter().enumerate() {
            self.add(&format!("{name}.{number}"), &value);
        }
    }

    pub(super) fn check(self, path: &Path) {
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            return std::fs::write(path, self.0).unwrap();
        }
        let golden = std::fs::read_to_string(path).unwrap();
        for (line, expected) in self.0.lines().zip(golden.lines()) {
            assert_eq!(line, expected, "this format has changed: see the top of {}", file!());
        }
        assert_eq!(self.0.lines().count(), golden.lines().count(), "formats were added or removed: see {}", file!());
    }
}

const CLUSTER: ClusterId = ClusterId(0x1234);
const ONE: Incarnation = Incarnation(1);
const TWO: Incarnation = Incarnation(2);
const DIGEST: Digest = Digest([0xdd; 32]);
const CHAIN: HashChain = HashChain(0xcccc_cccc);
const OTHER: Digest = Digest([0xcc; 32]);
const AT: LogPosition = LogPosition { term: Term(3), index: Index(9) };

fn text(bytes: &'static str) -> Bytes {
    Bytes::from_static(bytes.as_bytes())
}

fn name(text: &str) -> String {
    text.to_owned()
}

fn peer() -> PeerId {
    "kv@host:7400".parse().unwrap()
}

fn peer_named(name: &str) -> PeerId {
    format!("{name}@host:7400").parse().unwrap()
}

fn log_page(index: Index) -> LogPage {
    let record = |(level, caller)| LogRecord {
        time_ms: 1_000,
        level,
        function: name("f"),
        caller: Some(caller),
        index,
        last_index: index,
        failure: Some(GuestFault::Trap),
        text: name("t"),
    };
    let records = [
        (LogLevel::Debug, LogCaller::Anonymous),
        (LogLevel::Info, LogCaller::User(name("c"))),
        (LogLevel::Warn, LogCaller::Administrator),
        (LogLevel::Error, LogCaller::Timer(name("t"))),
        (LogLevel::Error, LogCaller::Host),
    ];
    let (records, cursor) = (records.map(record).into(), LogCursor { log: 1, records: 2 });
    LogPage { records, cursor, dropped: 3, dropped_through: index, members: vec![peer()], is_current: true }
}

fn configuration() -> Configuration {
    Configuration {
        voters: BTreeMap::from([(ONE, peer())]),
        outgoing: BTreeMap::from([(TWO, peer())]),
        learners: BTreeMap::from([(Incarnation(3), peer())]),
        leaving: BTreeSet::from([TWO]),
    }
}

fn meta() -> SnapshotMeta {
    SnapshotMeta { position: AT, time_ms: 1_000, configuration: configuration() }
}

fn access() -> AccessList {
    let named = [("a", Access::Read), ("b", Access::Write), ("c", Access::Admin)];
    AccessList { default: None, named: named.map(|(client, access)| (name(client), access)).into() }
}

fn fault() -> BackendFault {
    BackendFault { kind: GuestFault::BrokenContract, message: name("m") }
}

/// All values differ, so that the test detects swapped fields.
fn settings() -> Settings {
    Settings {
        max_log_count: 11,
        min_log_percent: 12,
        kept_log_count: 13,
        max_sessions: 14,
        max_sessions_per_identity: 15,
        max_unacknowledged: 16,
        budgets: Budgets { apply_fuel: 17, query_fuel: 18, chunk_fuel: 19, memory_bytes: 20 },
    }
}

/// Every setting.
fn changes() -> Vec<Setting> {
    let extended = [Setting::RequestIdTtlMs(21), Setting::EphemeralCalls(false)];
    let mut all = ClusterSettings::from(settings());
    extended.into_iter().for_each(|setting| all.set(setting));
    all.list().into_iter().filter(|setting| setting.level() == FeatureLevel::SETTINGS).collect()
}

fn genesis() -> Genesis {
    Genesis { cluster: CLUSTER, component: DIGEST, config: text("config"), settings: settings() }
}

fn introduction() -> Introduction {
    Introduction { term: Term(3), peers: BTreeMap::from([(ONE, peer())]) }
}

fn entries() -> Vec<Entry> {
    let verdict = Verdict { on: Index(2), ruling: text("r") };
    let upgrade = Upgrade { from: DIGEST, to: OTHER, migration: Some(text("m")) };
    let payloads = [
        Payload::Noop,
        Payload::Membership(configuration().into()),
        Payload::Data(text("d")),
        Payload::Verdict(verdict.into()),
        Payload::Upgrade(upgrade.into()),
    ];
    let entry =
        |(number, payload): (u64, _)| Entry { term: Term(3), index: Index(1 + number), time_ms: 1_000, payload };
    (0..).zip(payloads).map(entry).collect()
}

fn commands() -> [Command; 16] {
    let (session, terms) = (SessionId(2), SessionTerms { identity: name("i"), secret: DIGEST, timeout_ms: 5_000 });
    [
        Command::Write { data: text("d") },
        Command::OpenSession(terms),
        Command::SessionWrite { session, seq: 1, acked_up_to: 0, is_ephemeral: true, data: text("d") },
        Command::CloseSession { session },
        Command::ExpireSession { session },
        Command::WriteBy { client: name("c"), data: text("d") },
        Command::SetAccess { by: Some(name("c")), expected: Index(4), list: access() },
        Command::RaiseLevel { level: FeatureLevel::UPGRADES },
        Command::WriteOnce { identity: name("i"), id: name("n"), data: text("d") },
        Command::AdvanceTime,
        Command::ChangeSettings { by: Some(name("c")), changes: changes() },
        Command::ChangeTimer { by: Some(name("c")), name: name("t"), action: TimerAction::Run },
        Command::ChangeTimer { by: None, name: name("t"), action: TimerAction::Drop },
        Command::WithClaims {
            claims: claims(),
            write: Box::new(Command::WriteBy { client: name("c"), data: text("d") }),
        },
        Command::WriteData { by: Some(name("c")), write: DataWrite::Import(data_items()) },
        Command::WriteData { by: None, write: DataWrite::Prepare(upgrade_target()) },
    ]
}

#[test]
fn imports() {
    use crate::protocol::{Condition, ImportBatch, ImportItem, ImportPart, Imported, SkipCause, Skipped};

    let conditions = [Condition::Always, Condition::Absent, Condition::of(data_items().first())];
    let items = data_items().into_iter().zip(conditions).map(|(item, it)| ImportItem::new(item, it)).collect();
    let part = Some(ImportPart { id: 6, number: 7, is_last: true });
    let batch = ImportBatch { items, last_id: 5, part, migration: Some(name("m")) };
    let causes = [
        SkipCause::Changed,
        SkipCause::Duplicate { index: name("i"), other: text("k") },
        SkipCause::Taken { index: name("i"), other: text("k") },
    ];
    let skipped = causes.map(|cause| Skipped { item: 1, cause }).to_vec();

    let mut golden = Golden::default();
    golden.add("command", &Command::Import { by: Some(name("c")), batch: batch.clone() });
    golden.add("request", &ExtensionRequest::Import { peer: name("kv"), batch, timeout_ms: 1_000 });
    golden.add("request", &ExtensionRequest::LastId { peer: name("kv"), timeout_ms: 1_000 });
    golden.add("result", &Imported::Done { skipped_count: 3, skipped: skipped.clone(), made_permanent: 4 });
    golden.add("result", &Imported::Conflicts(skipped));
    golden.add("result", &Imported::Refused { item: Some(1), reason: name("r") });
    golden.add("result", &Imported::Staged);
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/imports.golden"));
}

fn data_items() -> Vec<DataItem> {
    let key = |lifetime| DataItem::Key { key: text("k"), value: text("v"), lifetime: Some(lifetime) };
    let timer = DataItem::Timer { name: name("t"), at_ms: 1_000, data: text("d") };
    vec![key(Lifetime::Session(2)), key(Lifetime::Until(1_000)), timer]
}

fn upgrade_target() -> UpgradeTarget {
    UpgradeTarget { description: Some(name("{}")), has_migration: true, drop: vec![name("t")] }
}

fn claims() -> crate::access::Claims {
    crate::access::Claims([(name("r"), vec![name("a"), name("b")])].into())
}

/// The host part of a snapshot, with a session, a reply that its client has not acknowledged, and an access list.
fn host_part() -> Bytes {
    let [_, open, write, _, _, _, set, raise, ..] = commands();
    let set = match set {
        Command::SetAccess { list, .. } => Command::SetAccess { by: None, expected: Index::ZERO, list },
        other => other,
    };
    let entry = |(number, command): (u64, Command)| {
        let payload = Payload::Data(command.encode());
        Entry { term: Term(1), index: Index(1 + number), time_ms: 1_000, payload }
    };
    let entries: Vec<_> = (0..).zip([Command::Write { data: text("d") }, open, write, set, raise]).map(entry).collect();
    let mut machine = Machine::start(genesis(), &Nothing).unwrap();
    machine.apply(&entries, &Rulings::default(), &mut NoOtherBackends).unwrap();
    machine.encode_host_part()
}

#[test]
fn the_formats_of_seeds_and_restores_are_stable() {
    let command = Command::SetSeed { by: None, seed: crate::machine::Seed::new([0x5e; 32]) };
    let entry = Entry { term: Term(1), index: Index(1), time_ms: 1_000, payload: Payload::Data(command.encode()) };
    let mut machine = Machine::start(genesis(), &Nothing).unwrap();
    machine.apply(&[entry], &Rulings::default(), &mut NoOtherBackends).unwrap();

    let mut golden = Golden::default();
    golden.add("Command", &command);
    golden.add_bytes("HostPart", &machine.encode_host_part());
    golden.add("HashChain", &machine.chain());
    golden.add("RotateSeed", &ExtensionRequest::RotateSeed { peer: name("kv"), timeout_ms: 300 });
    golden.add("Restore", &ExtensionRequest::Restore { peers: vec![peer()], changes: vec![Setting::Timers(false)] });
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/seeds.golden"));
}

#[test]
fn the_formats_of_erasures_are_stable() {
    let mut golden = Golden::default();
    golden.add("BeginErasure", &ExtensionRequest::BeginErasure { peer: name("kv"), timeout_ms: 300 });
    golden.add("TrimLog", &ExtensionRequest::TrimLog { peer: name("kv"), cluster: ClusterId(1), index: Index(2) });
    let progress = [
        TrimProgress::Done { snapshot_copies: vec![name("a")] },
        TrimProgress::Pending(name("a")),
        TrimProgress::Failed(name("a")),
    ];
    golden.add_each("Trim", progress.map(ExtensionReply::Trim));
    golden.add("Find", &ArchiveRequest::Find { target: "a".parse().unwrap() });
    golden.add("Found", &ArchiveAnswer::Found { location: name("a"), oldest_ms: Some(3) });
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/erasures.golden"));
}

/// The host part of a snapshot with settings that only a change can give, and the hash chain after that change.
fn host_part_with_extended_settings() -> (Bytes, HashChain) {
    let changes = vec![Setting::RequestIdTtlMs(3_600_000), Setting::EphemeralCalls(false)];
    let payload = Payload::Data(Command::ChangeSettings { by: None, changes }.encode());
    let entry = Entry { term: Term(1), index: Index(1), time_ms: 1_000, payload };
    let settings = Settings { min_log_percent: 50, ..Settings::default() };
    let mut machine = Machine::start(Genesis { settings, ..genesis() }, &Nothing).unwrap();
    machine.apply(&[entry], &Rulings::default(), &mut NoOtherBackends).unwrap();
    (machine.encode_host_part(), machine.chain())
}

/// A backend without state.
struct Nothing;

impl BackendFactory for Nothing {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(Self))
    }

    fn restore(
        &self,
        _at: Moment,
        _origin: &Origin,
        _chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(Self))
    }
}

impl Backend for Nothing {
    fn version(&mut self) -> Result<String, Fault> {
        Ok(name("nothing 1"))
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        let outcome = |_| BackendOutcome { reply: Ok(text("reply")), changed: Vec::new() };
        Ok(commands.iter().map(outcome).collect())
    }

    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        Ok(BackendAnswer { reply: Ok(text("answer")), watched: Vec::new() })
    }

    fn expire_session(&mut self, _at: Moment, _session: u64) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        Ok(Box::new(std::iter::empty::<Bytes>()))
    }
}

#[test]
fn formats_on_disk_have_not_changed() {
    let mut golden = Golden::default();
    golden.add("PeerRecord", &PeerRecord { peer: peer(), genesis: genesis(), introduction: Some(introduction()) });
    golden.add_each("Command", commands());
    golden.add_each("Ruling", [Ruling::Keep, Ruling::Skip(fault())]);
    let (cluster, chain) = (CLUSTER, CHAIN);
    golden.add("SnapshotHeader", &SnapshotHeader { cluster, meta: meta(), backend: DIGEST, chain, host: text("h") });
    golden.add_bytes("HostPart", &host_part());
    let (extended, chain) = host_part_with_extended_settings();
    golden.add_bytes("HostPart.extended", &extended);
    golden.add("HashChain.settings", &chain);
    let preparing = DataWritten::Preparing { table: name("t"), rows: 2 };
    let refused = DataWritten::Refused { item: Some(1), reason: name("why") };
    golden.add_each("DataWritten", [DataWritten::Done, preparing, refused]);
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/disk.golden"));
}

fn messages() -> Vec<Message> {
    let (prev, commit, id) = (AT, Index(8), ReadId(7));
    vec![
        Message::PreVote { last: AT },
        Message::PreVoteReply { granted: true },
        Message::Vote { last: AT, appointed: true },
        Message::VoteReply { granted: true },
        Message::Append { prev, entries: entries(), commit },
        Message::AppendReply(AppendReply::Accepted { matched: commit }),
        Message::AppendReply(AppendReply::Rejected { prev: commit, hint: AT }),
        Message::Heartbeat { commit, round: 4 },
        Message::TimeoutNow,
        Message::HeartbeatReply { round: 4 },
        Message::ReadIndex { id },
        Message::ReadIndexReply { id, index: commit },
        Message::Snapshot { meta: meta() },
        Message::Quiesce { last: AT, round: 5 },
        Message::QuiesceReply { round: 5 },
    ]
}

fn frame(message: Message, piggyback: Option<Piggyback>) -> PeerFrame {
    let envelope = Envelope { from: ONE, to: TWO, term: Term(3), message };
    PeerFrame { cluster: CLUSTER, message: PeerMessage { envelope, piggyback }, is_disk_full: true }
}

fn failures() -> Vec<PeerFailure> {
    vec![PeerFailure { peer: peer(), reason: name("why") }]
}

#[test]
fn formats_between_nodes_have_not_changed() {
    let mut golden = Golden::default();
    let alpn = [Protocol::Peer, Protocol::PeerV1, Protocol::Bulk, Protocol::Snapshot].map(Protocol::alpn);
    golden.add("alpn", &alpn);
    golden.add_each("NodeFrame.message", messages().into_iter().map(|message| NodeFrame::Peer(frame(message, None))));
    let (mark, retry) = (Some((Index(4), HashChain(0xdddd_dddd))), Some((Index(5), true)));
    let directive = Directive { apply_limit: Index(3), verdict: Index(2), retry: Some(Index(5)), diverged: mark };
    let applied = Some((Index(7), CHAIN));
    let report = Report { applied, mark, retry, needs_after: Some(Index(6)), level: FeatureLevel::UPGRADES };
    let piggybacks = [Piggyback::Directive(directive), Piggyback::Report(report), Piggyback::NeedsTime];
    golden.add_each(
        "NodeFrame.piggyback",
        piggybacks.map(|piggyback| NodeFrame::Peer(frame(Message::TimeoutNow, Some(piggyback)))),
    );
    let removal_check =
        |content| NodeFrame::RemovalCheck(RemovalCheckFrame { cluster: CLUSTER, from: ONE, to: TWO, content });
    golden.add_each(
        "NodeFrame.removal_check",
        [
            RemovalCheck::OpenRequest,
            RemovalCheck::Left { term: Term(3) },
            RemovalCheck::Recovered { term: Term(3), log: LogOutline::of(&PersistentState::default()) },
        ]
        .map(removal_check),
    );
    golden.add("NodeFrame.alive", &NodeFrame::Alive { life: 0x77, is_disk_full: true });
    golden.add("NodeFrame.outdated", &NodeFrame::Outdated(SeenOpening::default()));
    golden.add("NodeFrame.clock", &NodeFrame::Clock { wall_ms: 1_000 });
    golden.add("NodeFrame.architecture", &NodeFrame::Architecture(name("a")));
    golden.add("NodeFrame.archived", &NodeFrame::Archived { to: Incarnation(1), index: Index(2) });
    let spec = ClusterSpec {
        cluster: CLUSTER,
        peers: vec![(ONE, peer())],
        component: DIGEST,
        config: text("config"),
        settings: settings(),
        access: access(),
        time_ms: 1_000,
        introduction: Some(introduction()),
        base: None,
    };
    let requests = [
        BulkRequest::WhereSnapshots,
        BulkRequest::Prepare(Box::new(spec)),
        BulkRequest::Start(ONE),
        BulkRequest::Discard(vec![ONE]),
        BulkRequest::Component(genesis()),
        BulkRequest::WantComponent(genesis()),
    ];
    golden.add_each("BulkRequest", requests);
    let node = peer().node().clone();
    let replies =
        [BulkReply::Done, BulkReply::Failed(failures()), BulkReply::Refused(name("r")), BulkReply::SnapshotsAt(node)];
    golden.add_each("BulkReply", replies);
    let identity = SnapshotIdentity { position: AT, size_bytes: 1_000, checksum: 0x0102_0304 };
    golden.add("SnapshotOffer", &SnapshotOffer { frame: frame(Message::Snapshot { meta: meta() }, None), identity });
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/nodes.golden"));
}

fn node_status() -> NodeStatus {
    let progress = SnapshotProgress { index: Index(9), began_at_bytes: 1, done_bytes: 2, total_bytes: 3 };
    let machine = MachineStatus { applied: Index(6), agrees: Index(5), differs: Some(Index(6)) };
    let follower = FollowerStatus {
        peer: peer(),
        matched: Index(8),
        behind: 1,
        sending: Sending::Snapshot,
        machine: Some(machine),
        level: Some(FeatureLevel::UPGRADES),
    };
    let status = PeerStatus {
        peer: peer(),
        incarnation: ONE,
        cluster: CLUSTER,
        component: DIGEST,
        upgrade: Some(UpgradeStatus { index: Index(3), result: Ok(name("kv 2")) }),
        level: FeatureLevel::FIRST,
        role: RoleName::Leader,
        term: Term(3),
        leader: Some(peer()),
        members: vec![peer()],
        joining: vec![peer_named("joins")],
        leaving: vec![peer_named("leaves")],
        followers: vec![follower],
        last: Index(9),
        first: Index(1),
        commit: Index(8),
        applied: Index(7),
        chain: CHAIN,
        snapshot: Index(5),
        snapshot_time_ms: Some(1_000),
        snapshot_bytes: Some(2_000),
        triggers: 1,
        sessions: 2,
        is_asleep: true,
        has_machine: false,
        receiving: Some(progress),
        sending: vec![(peer(), progress)],
        refused: 3,
        quarantine: Some(Index(4)),
        stopped: Some(name("why")),
    };
    let (node, version, engine) = (peer().node().clone(), name("v"), name("e"));
    NodeStatus { node, version, engine, is_disk_full: true, starting: 4, peers: vec![status] }
}

fn requests() -> Vec<Request> {
    let (peer_name, timeout_ms, secret) = (|| name("kv"), 1_000, SessionSecret(0x55));
    let session = |start| Request::Session { peer: name("kv"), start };
    vec![
        Request::Write { peer: peer_name(), data: text("d"), timeout_ms },
        Request::Query { peer: peer_name(), request: text("q"), timeout_ms },
        Request::Status,
        session(SessionStart::Open { timeout_ms, secret }),
        session(SessionStart::Resume { session: SessionId(2), secret }),
        Request::Create(CreateCluster {
            peers: vec![peer()],
            component: DIGEST,
            component_size_bytes: 100,
            config: text("config"),
            settings: settings(),
            access: access(),
        }),
        Request::Members { peer: peer_name() },
        Request::ChangeMembers {
            peer: peer_name(),
            change: ChangeMembers { new: vec![peer()], old: Vec::new() },
            timeout_ms,
        },
        Request::Access { peer: peer_name(), timeout_ms },
        Request::SetAccess { peer: peer_name(), expected: Index(4), list: access(), timeout_ms },
        Request::Delete { peer: peer_name(), is_forced: true },
        Request::Transfer { peer: peer_name(), to: Some(peer()), timeout_ms },
        Request::Upgrade { peer: peer_name(), upgrade: upgrade(), timeout_ms },
        Request::Canary {
            peer: peer_name(),
            canary: RunCanary { upgrade: upgrade(), max_commands: 1000, max_ms: 60_000 },
        },
        Request::Numbered,
        Request::Report,
        Request::WriteOnce { peer: peer_name(), id: name("n"), data: text("d"), timeout_ms },
        Request::Backup { peer: peer_name(), timeout_ms },
        Request::Restore { peers: vec![peer()] },
        Request::Interface { peer: peer_name() },
        Request::Live { peer: peer_name(), request: text("q"), timeout_ms },
        Request::OnBehalfOf { identity: name("i"), request: Box::new(Request::Numbered) },
        Request::Settings { peer: peer_name(), changes: changes(), timeout_ms },
        Request::Timers {
            peer: peer_name(),
            page: TimerPage { after: Some(name("t")), only_failing: true, limit: 7 },
            timeout_ms,
        },
        Request::ChangeTimer { peer: peer_name(), name: name("t"), action: TimerAction::Drop, timeout_ms },
        session(SessionStart::ResumeInEpoch { session: SessionId(2), secret, epoch: 3 }),
        Request::Signatures { peer: peer_name(), function: name("f"), timeout_ms },
        Request::WithClaims { identity: name("i"), claims: claims(), request: Box::new(Request::Numbered) },
        Request::Logs {
            peer: peer_name(),
            scope: LogScope::Local,
            after: Some(LogCursor { log: 1, records: 2 }),
            wait_ms: timeout_ms,
        },
    ]
}

fn upgrade() -> UpgradeCluster {
    UpgradeCluster { component: DIGEST, component_size_bytes: 100, migration: Some(text("m")) }
}

fn canary(end: CanaryEnd) -> CanaryReport {
    let difference = CanaryDifference { index: Index(9), present: name("one"), canary: name("another") };
    CanaryReport { from: Index(8), commands: 2, differing: 1, differences: vec![difference], end }
}

fn replies() -> Vec<Reply> {
    let index = Index(9);
    let membership = Membership {
        leader: peer(),
        index,
        peers: vec![peer()],
        joining: vec![peer_named("joins")],
        leaving: vec![peer_named("leaves")],
    };
    vec![
        Reply::Written { index, reply: Err(name("no")) },
        Reply::Answered { reply: Ok(text("yes")) },
        Reply::Status(node_status()),
        Reply::Created { cluster: CLUSTER },
        Reply::Members(membership),
        Reply::MembersChanged,
        Reply::Access(AccessControl { list: access(), set_at: index }),
        Reply::AccessSet { set_at: index },
        Reply::Deleted,
        Reply::Transferred { leader: peer() },
        Reply::Upgraded { index: Some(index) },
        Reply::Canary(canary(CanaryEnd::Done)),
        Reply::Canary(canary(CanaryEnd::NotUpgraded(UpgradeRefusal::Refused(name("why"))))),
        Reply::Canary(canary(CanaryEnd::Died { on: index, fault: fault() })),
        Reply::Canary(canary(CanaryEnd::FellBehind)),
        Reply::Canary(canary(CanaryEnd::Interrupted(name("why")))),
        Reply::Failed(RequestError::NotLeader { leader: Some(peer()) }),
        Reply::Failed(RequestError::NoLeader),
        Reply::Failed(RequestError::Overloaded),
        Reply::Failed(RequestError::NotApplied),
        Reply::Failed(RequestError::DiskFull { nodes: vec![peer().node().clone()] }),
        Reply::Failed(RequestError::Unknown),
        Reply::Failed(RequestError::NoSuchPeer { name: name("kv"), node: peer().node().clone() }),
        Reply::Failed(RequestError::PeerStopped { reason: name("why") }),
        Reply::Failed(RequestError::Quarantined),
        Reply::Failed(RequestError::BackendFault { message: name("m") }),
        Reply::Failed(RequestError::Skipped { index, fault: fault() }),
        Reply::Failed(RequestError::PermissionDenied { identity: name("i") }),
        Reply::Failed(RequestError::AccessDenied(AccessDenied { client: name("c"), needed: Access::Write })),
        Reply::Failed(RequestError::AccessNotSet(AccessRefusal::Changed { now: index })),
        Reply::Failed(RequestError::Invalid { reason: name("why") }),
        Reply::Failed(RequestError::NotCreated { failures: failures() }),
        Reply::Failed(RequestError::NotChanged(ChangeRefusal::NotJoined { failures: failures() })),
        Reply::Failed(RequestError::NotDeleted { failures: failures() }),
        Reply::Failed(RequestError::PartlyDeleted { failures: failures() }),
        Reply::Failed(RequestError::NotUpgraded(UpgradeRefusal::Changed { now: DIGEST })),
        Reply::Failed(RequestError::NotTransferred { to: peer(), reason: name("why") }),
        Reply::Failed(RequestError::NotYourSession),
        Reply::Failed(RequestError::Superseded),
        Reply::Failed(RequestError::NotOpened(SessionRefusal::TooManySessions)),
        Reply::Failed(RequestError::TooMuch),
        Reply::Failed(RequestError::Stopping),
        Reply::Report(name("{}")),
        Reply::BackupFollows,
        Reply::Interface(name("{}")),
        Reply::Live { index, reply: Ok(text("yes")) },
        Reply::Settings(serde_json::json!(ClusterSettings::from(settings())).to_string()),
        Reply::Timers(vec![TimerInfo {
            name: name("t"),
            at_ms: 1_000,
            data_bytes: 2,
            failure: Some(TimerFailure { attempts: 3, since_ms: 4, reason: name("why") }),
        }]),
        Reply::TimerChanged { existed: true },
        Reply::Logs(log_page(index)),
    ]
}

fn data_requests() -> Vec<Request> {
    let reads = [
        DataRead::Tables { max_rows: 1 },
        DataRead::Keys { start: text("a"), end: Some(text("b")), is_reversed: true, limit: 2 },
        DataRead::Timers { after: Some(name("t")), limit: 2 },
        DataRead::All,
        DataRead::Plan(upgrade_target()),
    ];
    let reads = reads.map(|read| Request::ReadData { peer: name("kv"), read, timeout_ms: 1_000 });
    let write = Request::WriteData { peer: name("kv"), write: DataWrite::Import(data_items()), timeout_ms: 1_000 };
    reads.into_iter().chain([write]).collect()
}

fn data_replies() -> Vec<Reply> {
    let size = TableSize { name: name("t"), rows: 2, bytes: 3, has_more: true };
    let plan = UpgradePlan { changes: vec![name("c")], refusals: vec![name("r")], needs_preparation: true };
    let parts = [DataPart::Items(data_items()), DataPart::Tables(vec![size]), DataPart::Plan(plan), DataPart::End];
    let first = Reply::DataFollows { index: Index(9), description: Some(name("{}")) };
    [first].into_iter().chain(parts.map(Reply::Data)).collect()
}

fn session_requests() -> Vec<SessionRequest> {
    let (id, seq) = (TriggerId(7), 3);
    vec![
        SessionRequest::Write { seq, acked_up_to: 2, is_ephemeral: true, data: text("d") },
        SessionRequest::Query { id, request: text("q"), watch: true },
        SessionRequest::Rearm { id, keys: vec![text("k")], since: Index(9) },
        SessionRequest::Disarm { id },
        SessionRequest::Ping { number: 4 },
        SessionRequest::Close,
    ]
}

fn multiplexed_requests() -> Vec<MultiplexedRequest> {
    let request = Request::Query { peer: name("kv"), request: text("q"), timeout_ms: 1_000 };
    vec![
        MultiplexedRequest::Request(request),
        MultiplexedRequest::Session(SessionRequest::Ping { number: 4 }),
        MultiplexedRequest::Detach,
    ]
}

fn session_events() -> Vec<SessionEvent> {
    let (id, index, seq) = (TriggerId(7), Index(9), 3);
    vec![
        SessionEvent::Attached { session: SessionId(2) },
        SessionEvent::Written { seq, result: Ok((index, Ok(text("r")))) },
        SessionEvent::Written { seq, result: Err(SessionRefusal::OutOfOrder { expected: 2 }) },
        SessionEvent::Answered { id, index, result: Ok(Ok(text("a"))), watched: vec![text("k")] },
        SessionEvent::Fired { id, reason: TriggerReason::SessionExpired },
        SessionEvent::Pong { number: 4 },
        SessionEvent::Ended(SessionEnd::Expired),
        SessionEvent::Detached(RequestError::Superseded),
    ]
}

#[test]
fn formats_between_clients_and_nodes_have_not_changed() {
    let mut golden = Golden::default();
    golden.add("alpn", &Protocol::Client.alpn());
    golden.add_each("Request", requests());
    golden.add_each("Reply", replies());
    golden.add_each("Request.data", data_requests());
    golden.add_each("Reply.data", data_replies());
    golden.add_each("SessionRequest", session_requests());
    golden.add_each("MultiplexedRequest", multiplexed_requests());
    golden.add_each("SessionEvent", session_events());
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/clients.golden"));
}

#[test]
fn archives() {
    let mut golden = Golden::default();
    golden.add("interval", &Setting::ArchiveIntervalMs(5));
    let expiring = ArchiveRequest::Expiring { target: "t".parse().unwrap(), retention_ms: 2 };
    for request in [
        ArchiveRequest::Flush,
        ArchiveRequest::Sync,
        ArchiveRequest::Base,
        ArchiveRequest::Probe { base: Index(1) },
        expiring,
    ] {
        golden.add("request", &ExtensionRequest::Archive { peer: name("p"), request });
    }
    for answer in
        [ArchiveAnswer::Done, ArchiveAnswer::Off, ArchiveAnswer::Failed(name("e")), ArchiveAnswer::Expiring(Some(1..2))]
    {
        golden.add("reply", &ExtensionReply::Archive(answer));
    }
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/archives.golden"));
}

#[test]
fn the_format_of_a_planned_upgrade_is_stable() {
    let upgrade = UpgradeCluster { component: Digest([2; 32]), component_size_bytes: 3, migration: None };
    let request = ExtensionRequest::UpgradeFrom { peer: name("kv"), from: Digest([1; 32]), upgrade, timeout_ms: 4 };
    assert_eq!(codec::encode(&request), [&b"\x07\x02kv"[..], &[1; 32], &[2; 32], &[3, 0, 4]].concat());
}

#[test]
fn the_format_of_a_trial_is_stable() {
    let upgrade = UpgradeCluster { component: Digest([2; 32]), component_size_bytes: 3, migration: None };
    let request = ExtensionRequest::TryUpgrade { peer: name("kv"), upgrade, timeout_ms: 4 };
    assert_eq!(codec::encode(&request), [&b"\x11\x02kv"[..], &[2; 32], &[3, 0, 4]].concat());

    let [changes, warnings, refusals] = ["c", "w", "r"].map(|sentence| vec![name(sentence)]);
    let trial =
        crate::protocol::UpgradeTrial { from: None, has_run: true, changes, warnings, refusals, breaking: None };
    assert_eq!(codec::encode(&trial), b"\0\x01\x01\x01c\x01\x01w\x01\x01r");
}

#[test]
fn pings_out_of_band() {
    let ping = SessionPing { peer: "kv".to_owned(), session: SessionId(3), secret: SessionSecret(4) };
    let request = ExtensionRequest::Ping { ping, on_behalf_of: Some("a".to_owned()) };
    assert_eq!(codec::encode(&request), b"\x0a\x02kv\x03\x04\x01\x01a");
}

#[test]
fn forced_writes() {
    let request =
        ExtensionRequest::ForcedWrite { peer: name("kv"), id: Some(name("i")), data: "d".into(), timeout_ms: 4 };
    assert_eq!(codec::encode(&request), b"\x0b\x02kv\x01\x01i\x01d\x04");
}

#[test]
fn extensions_and_hints() {
    let location = |presence| testing::location(1, 'a', presence, "bc");
    let presences = [testing::CURRENT, testing::UNCONFIRMED, Presence::Missing, Presence::Left, Presence::Deleted];
    let node = peer().node().clone();
    let survey =
        Survey { clusters: [ClusterId(1)].into(), names: ["kv".to_owned()].into(), member_on: Some(node.clone()) };
    let answer = survey.answer(node.clone(), presences.map(location).into_iter(), [node].into());
    let known = Some(Box::new(location(testing::CURRENT)));

    let mut golden = Golden::default();
    for request in
        [ExtensionRequest::Locate { peer: "kv".to_owned(), known, wait_ms: 300 }, ExtensionRequest::Survey(survey)]
    {
        let bytes = WireRequest::Extension(request).encode();
        assert!(codec::decode::<Request>(&bytes).is_err(), "earlier versions refuse it");
        golden.add_bytes("request", &bytes);
    }
    for reply in [ExtensionReply::Location(None), ExtensionReply::Survey(answer)] {
        golden.add_bytes("reply", &WireReply::Extension(reply).encode());
    }
    let mut hints = Hints { may_lack_peers: true, ..Hints::default() };
    hints.departures.add(location(Presence::Left), 7);
    golden.add("hints", &hints);
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/extensions.golden"));
}
