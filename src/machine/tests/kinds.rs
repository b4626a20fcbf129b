//! Tests of what differs between the two kinds of component: callers, time, views, and upgrades from one kind to the
//! other.

use std::sync::Arc;

use super::*;
use crate::access::{ANONYMOUS, CLIENT_PREFIX, Claims};
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, Function, Interface, Type, Value};
use crate::protocol::CommandError;
use crate::protocol::{BackendFault, SessionEnd, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::service::{Completed, Functions, Invocation, Lifetime, Returned, ServiceFactory, Transaction};
use crate::settings::Budgets;

/// A backend that records everything. Its commands:
///
/// - `at TIME`: sets a deadline, which is recorded once time has advanced
/// - `deadly TIME`, `stuck TIME`: sets a deadline that causes a fault, or that stays due
/// - anything else is recorded with its caller
#[derive(Default)]
struct Clerk {
    notes: Vec<String>,
    due: Vec<(u64, &'static str)>,
}

struct ClerkFactory;

/// A service with one function. It returns its caller, and how many commands came before. In a session it also says
/// whether a key can end with that session.
struct Porter(Arc<Interface>);

/// Provides the service under the name `porter`, and the backend under any other.
struct Staff;

fn trap(message: &str) -> Fault {
    Fault::Guest { kind: GuestFault::Trap, message: message.to_owned() }
}

impl ComponentSource for Staff {
    fn factory(&mut self, component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        if component != Digest::of(b"porter") {
            return Ok(Factory::Backend(Arc::new(ClerkFactory)));
        }
        let functions = [("who".to_owned(), who())].into_iter().collect();
        let interface = Arc::new(Interface { package: "test:porter".to_owned(), functions, rules: None });
        Ok(Factory::Service(ServiceFactory::new(Arc::new(Porter(interface)), 1 << 20)))
    }
}

impl BackendFactory for ClerkFactory {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(Clerk::default()))
    }

    fn restore(&self, _at: Moment, _origin: &Origin, chunks: Chunks<'_>) -> Result<Box<dyn Backend>, StartError> {
        let mut clerk = Clerk::default();
        while let Some(chunk) = chunks().map_err(StartError::Source)? {
            clerk.record(&String::from_utf8_lossy(&chunk), "");
        }
        Ok(Box::new(clerk))
    }
}

impl Clerk {
    fn record(&mut self, text: &str, suffix: &str) {
        let kinds = ["at", "deadly", "stuck"];
        match text.split_once(' ').and_then(|(kind, at)| Some((*kinds.iter().find(|it| **it == kind)?, at))) {
            Some((kind, at_ms)) => self.due.push((at_ms.parse().unwrap(), kind)),
            None => self.notes.push(format!("{text}{suffix}")),
        }
    }
}

impl Backend for Clerk {
    fn version(&mut self) -> Result<String, Fault> {
        Ok("clerk".to_owned())
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.due.iter().map(|(at_ms, _)| *at_ms).min()
    }

    fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        let is_due = |(at_ms, _): &(u64, &str)| *at_ms <= at.time_ms;
        if self.due.iter().any(|due| is_due(due) && due.1 == "deadly") {
            return Err(trap("died of time"));
        }
        let due: Vec<_> = self.due.extract_if(.., |due| is_due(due) && due.1 == "at").collect();
        self.notes.extend(due.iter().map(|(at_ms, _)| format!("{at_ms} came at {}", at.index)));
        Ok(due.into_iter().map(|(at_ms, _)| Key::from(at_ms.to_string())).collect())
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        let apply_one = |command: &BackendCommand| {
            self.record(&String::from_utf8_lossy(&command.data), &format!(" by {:?}", command.caller));
            BackendOutcome { reply: Ok(Bytes::new()), changed: vec![] }
        };
        Ok(commands.iter().map(apply_one).collect())
    }

    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        Ok(BackendAnswer { reply: Ok(self.notes.join("; ").into()), watched: vec![] })
    }

    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        self.notes.push(format!("{session} ended at {}", at.index));
        Ok(vec![])
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        let due = self.due.iter().map(|(at_ms, kind)| format!("{kind} {at_ms}"));
        Ok(Box::new(self.notes.iter().cloned().chain(due).map(Bytes::from)))
    }
}

impl Functions for Porter {
    fn interface(&self) -> &Arc<Interface> {
        &self.0
    }

    fn has_events(&self) -> bool {
        false
    }

    fn has_migration(&self) -> bool {
        false
    }

    fn run(&self, _: Invocation<'_>, mut transaction: Box<Transaction>, _: Budget) -> Result<Completed, Fault> {
        let key = Key::from_static(b"calls");
        let Caller { session, client, claims, .. } = transaction.context().caller.clone();
        let count = transaction.get(&key).unwrap().map_or(0, |count| count[0]);
        let mut text = format!("{count}: {client:?}");
        text.extend(claims.values("role").iter().map(|role| format!(" as {role}")));
        if !transaction.is_read_only() {
            transaction.put(key, vec![count + 1].into()).unwrap();
        }
        if let Some(session) = session {
            let is_open = transaction.put_for(Key::from_static(b"own"), Bytes::new(), Lifetime::Session(session));
            text += &format!(" in {session}, open {}", is_open.unwrap());
        }
        Ok(Completed { transaction, result: Ok(Returned::Value(Some(Value::String(text)))), fuel: 0 })
    }
}

fn who() -> Function {
    Function { docs: None, params: Vec::new(), result: Some(Type::String) }
}

fn call() -> Bytes {
    Call { window: 1, function: "who".to_owned(), digest: who().digest(), arguments: Bytes::new() }.encode()
}

fn text(reply: &[u8]) -> String {
    let Ok(Some(Value::String(text))) = who().decode_result(reply) else { panic!("{reply:?}") };
    text
}

fn start(name: &'static str) -> Machine {
    let genesis = Genesis { component: Digest::of(name.as_bytes()), ..genesis(b"") };
    let factory = Staff.factory(genesis.component, Budgets::default()).unwrap();
    Machine::start(genesis, &factory).unwrap()
}

fn entry(index: u64, command: &Command) -> Entry {
    Entry { payload: Payload::Data(command.encode()), ..write(index, "") }
}

/// An entry that advances time.
fn advance(index: u64, time_ms: u64) -> Entry {
    Entry { time_ms, ..entry(index, &Command::AdvanceTime) }
}

fn open(index: u64, identity: &str) -> Entry {
    let terms = SessionTerms { timeout_ms: 1000, identity: identity.to_owned(), secret: Digest::of(b"secret") };
    entry(index, &Command::OpenSession(terms))
}

fn send(index: u64, session: u64, data: Bytes) -> Entry {
    let session = SessionId(session);
    entry(index, &Command::SessionWrite { session, seq: 1, acked_up_to: 0, is_ephemeral: false, data })
}

fn upgrade(index: u64, from: &str, to: &str) -> Entry {
    let upgrade = Upgrade { from: Digest::of(from.as_bytes()), to: Digest::of(to.as_bytes()), migration: None };
    Entry { payload: Payload::Upgrade(upgrade.into()), ..write(index, "") }
}

fn apply(machine: &mut Machine, entries: &[Entry]) -> Vec<Outcome> {
    let applied = machine.apply(entries, &Rulings::default(), &mut Staff).unwrap();
    applied.into_iter().map(|applied| applied.outcome).collect()
}

/// Returns what the backend has recorded after these entries, which must not depend on batching.
fn notes(name: &'static str, entries: &[Entry]) -> Vec<String> {
    let after = |split: usize| {
        let mut machine = start(name);
        apply(&mut machine, &entries[..split]);
        apply(&mut machine, &entries[split..]);
        (answer(&mut machine), machine.chain())
    };
    let whole = after(0);
    (1..entries.len()).for_each(|split| assert_eq!(after(split), whole, "split at {split}"));
    String::from_utf8_lossy(&whole.0).split("; ").map(str::to_owned).collect()
}

/// The same command from every kind of sender.
fn story(data: &Bytes) -> Vec<Entry> {
    let data = || data.clone();
    let identity = "zraft://client/cid".to_owned();
    vec![
        entry(1, &Command::Write { data: data() }),
        entry(2, &Command::WriteBy { client: "ann".to_owned(), data: data() }),
        open(3, "zraft://client/bob"),
        open(4, "zraft://admin/eve"),
        send(5, 4, data()),
        send(6, 3, data()),
        entry(7, &Command::WriteOnce { identity, id: "1".to_owned(), data: data() }),
    ]
}

#[test]
fn a_service_learns_who_calls_and_which_sessions_are_open() {
    let story = story(&call());
    let expected = [
        "0: None",
        "1: Some(\"ann\")",
        "2: None in 4, open true",
        "3: Some(\"bob\") in 3, open true",
        "4: Some(\"cid\")",
    ];
    for batch in 1..=story.len() {
        let mut machine = start("porter");
        let outcomes = story.chunks(batch).flat_map(|entries| apply(&mut machine, entries));
        let replies = outcomes.filter_map(|outcome| match outcome {
            Outcome::Written(reply) | Outcome::Answered { reply, .. } => Some(text(&reply.unwrap())),
            _ => None,
        });
        assert_eq!(replies.collect::<Vec<_>>(), expected, "batches of {batch}");
    }
}

#[test]
fn a_backend_gets_no_callers() {
    assert_eq!(notes("clerk", &story(&Bytes::from_static(b"hello"))), ["hello by None"; 5]);
}

#[test]
fn a_service_refuses_the_state_of_a_backend_but_a_backend_may_accept_that_of_a_service() {
    let mut machine = start("clerk");
    let outcomes = apply(&mut machine, &[upgrade(1, "clerk", "porter")]);
    assert!(matches!(outcomes[..], [Outcome::NotUpgraded(UpgradeRefusal::Refused(_))]), "{outcomes:?}");
    assert_eq!(machine.kind(), Kind::Backend);

    let mut machine = start("porter");
    apply(&mut machine, &[entry(1, &Command::Write { data: call() }), upgrade(2, "porter", "clerk"), write(3, "a")]);
    assert_eq!(machine.kind(), Kind::Backend);
    let notes = String::from_utf8_lossy(&answer(&mut machine)).into_owned();
    assert!(notes.contains("calls") && notes.ends_with("a by None"), "{notes}");
}

#[test]
fn a_view_is_immutable() {
    let mut machine = start("porter");
    let count = |index| entry(index, &Command::Write { data: call() });
    apply(&mut machine, &[count(1)]);
    let view = machine.view().unwrap();
    let list = AccessList { default: None, ..AccessList::default() };
    apply(&mut machine, &[count(2), entry(3, &Command::SetAccess { by: None, expected: Index(0), list })]);
    let caller = Caller { client: Some("ann".to_owned()), ..Caller::default() };
    let ask = |view: &MachineView| text(&view.query(&caller, &call()).unwrap().reply.unwrap());
    assert_eq!((ask(&view), view.access().list.default), ("1: Some(\"ann\")".to_owned(), Some(Access::Write)));
    assert_eq!((view.applied().index, view.time_ms()), (Index(1), 1_001));
    let later = machine.view().unwrap();
    assert_eq!((ask(&later), later.access().list.default), ("2: Some(\"ann\")".to_owned(), None));
    assert!(start("clerk").view().is_none());
}

#[test]
fn time_advances_by_entries_and_fires_triggers() {
    let log = [write(1, "at 1500"), write(2, "at 1700"), advance(3, 1_600), write(4, "later"), advance(5, 1_700)];
    let mut machine = start("clerk");
    let applied = machine.apply(&log[..4], &Rulings::default(), &mut Staff).unwrap();
    assert_eq!((&applied[2].outcome, &applied[2].changed), (&Outcome::Nothing, &vec![Key::from_static(b"1500")]));
    assert_eq!(machine.next_deadline_ms(), Some(1_700));
    apply(&mut machine, &log[4..]);
    assert_eq!(machine.next_deadline_ms(), None);
    assert_eq!(notes("clerk", &log), ["1500 came at 3", "later by None", "1700 came at 5"]);

    let mut total = self::machine();
    assert_eq!(total.next_deadline_ms(), None);
    let applied = total.apply(&[advance(1, 1)], &Rulings::default(), &mut NoOtherBackends).unwrap();
    assert_eq!((&applied[0].outcome, &applied[0].changed), (&Outcome::Nothing, &vec![]));
}

#[test]
fn a_deadline_that_kills_the_backend_is_postponed_for_longer_each_time() {
    let mut machine = start("clerk");
    apply(&mut machine, &[write(1, "deadly 1000")]);
    assert_eq!(machine.next_deadline_ms(), Some(1_000));
    let fault = BackendFault { kind: GuestFault::Trap, message: "died of time".to_owned() };
    for (index, time_ms, next_ms) in [(2, 2_000, 12_000), (3, 12_000, 32_000), (4, 32_000, 72_000)] {
        let rulings = vec![(Index(index), Ruling::Skip(fault.clone()))];
        let skip = Rulings { rulings, ..Rulings::default() };
        let applied = machine.apply(&[advance(index, time_ms)], &skip, &mut Staff).unwrap();
        assert_eq!(applied[0].outcome, Outcome::Written(Err(CommandError::Fault(fault.clone()))));
        assert_eq!(machine.next_deadline_ms(), Some(next_ms));
    }
    apply(&mut machine, &[upgrade(5, "clerk", "another")]);
    assert_eq!(machine.next_deadline_ms(), Some(1_000), "the new backend may be able to do it");
    let died = machine.apply(&[advance(6, 99_000)], &Rulings::default(), &mut Staff);
    assert_eq!(died, Err(trap("died of time")));
}

#[test]
fn a_backend_that_keeps_doing_nothing_at_its_deadline_is_not_called_again_at_once() {
    let mut machine = start("clerk");
    apply(&mut machine, &[write(1, "stuck 1000")]);
    for index in 2..=1_002 {
        assert_eq!(machine.next_deadline_ms(), Some(1_000), "it might be working in portions");
        apply(&mut machine, &[advance(index, 2_000)]);
    }
    assert_eq!(machine.next_deadline_ms(), Some(12_000));
    apply(&mut machine, &[write(1_003, "at 1500"), advance(1_004, 12_000)]);
    assert_eq!(machine.next_deadline_ms(), Some(1_000), "it has done something");
}

#[test]
fn the_end_of_a_session_that_a_verdict_skips_leaves_it_open_for_the_backend() {
    let mut machine = start("clerk");
    apply(&mut machine, &[open(1, "zraft://client/bob")]);
    let fault = BackendFault { kind: GuestFault::Trap, message: "it died".to_owned() };
    let skip = Rulings { rulings: vec![(Index(2), Ruling::Skip(fault.clone()))], ..Rulings::default() };
    let end = entry(2, &Command::CloseSession { session: SessionId(1) });
    let applied = machine.apply(&[end], &skip, &mut Staff).unwrap();
    let orphaned = Outcome::Orphaned { session: SessionId(1), end: SessionEnd::Closed, fault };
    assert_eq!(applied[0].outcome, orphaned);
    apply(&mut machine, &[upgrade(3, "clerk", "clerk")]);
    assert!(answer(&mut machine).ends_with(b"1 ended at 3"), "the next backend ends it");
}

fn with_role(role: &str, command: Command) -> Command {
    command.with_claims(&Claims([("role".to_owned(), vec![role.to_owned()])].into()).into())
}

/// The reply to a write, or why there is none.
fn reply(outcome: Outcome) -> String {
    let (Outcome::Written(reply) | Outcome::WrittenBefore { reply, .. } | Outcome::Answered { reply, .. }) = outcome
    else {
        panic!("{outcome:?}")
    };
    reply.map_or_else(|error| format!("{error:?}"), |reply| text(&reply))
}

#[test]
fn claims_reach_their_own_call_and_no_other() {
    let once = || Command::WriteOnce { identity: "ann".to_owned(), id: "1".to_owned(), data: call() };
    let by_ann = || Command::WriteBy { client: "ann".to_owned(), data: call() };
    let in_session =
        Command::SessionWrite { session: SessionId(1), seq: 1, acked_up_to: 0, is_ephemeral: false, data: call() };
    let commands = [
        with_role("a", by_ann()),
        by_ann(),
        with_role("b", in_session),
        with_role("c", once()),
        with_role("d", once()),
    ];
    let mut machine = start("porter");
    apply(&mut machine, &[open(1, "ann")]);
    let entries: Vec<_> = (2..).zip(&commands).map(|(index, command)| entry(index, command)).collect();
    let replies: Vec<_> = apply(&mut machine, &entries).into_iter().map(reply).collect();
    let expected = ["0: ann as a", "1: ann", "2: ann as b in 1, open true", "3: ann as c", "3: ann as c"];
    assert_eq!(replies, expected.map(|reply| reply.replace("ann", "Some(\"ann\")")));

    for wrapped in [Command::AdvanceTime, Command::Write { data: call() }, with_role("a", by_ann())] {
        assert!(Command::decode(&with_role("a", wrapped).encode()).is_err());
    }
}

#[test]
fn anonymous_callers_have_only_the_access_that_the_list_gives_them_by_name() {
    let set = |index, expected, access: Option<Access>| {
        let named = access.map(|access| (ANONYMOUS.to_owned(), access)).into_iter().collect();
        let list = AccessList { named, ..AccessList::default() };
        entry(index, &Command::SetAccess { by: None, expected: Index(expected), list })
    };
    let identity = format!("{CLIENT_PREFIX}{ANONYMOUS}");
    let entries = [
        set(1, 0, Some(Access::Write)),
        entry(2, &Command::RaiseLevel { level: FeatureLevel::DESCRIPTIONS }),
        open(3, &identity),
        set(4, 0, Some(Access::Admin)),
        set(5, 0, Some(Access::Write)),
        open(6, &identity),
        // This list lets all clients write.
        set(7, 5, None),
        send(8, 6, Bytes::new()),
    ];
    let outcomes = apply(&mut start("clerk"), &entries);
    assert!(
        matches!(
            outcomes[..],
            [
                Outcome::AccessNotSet(_),
                _,
                Outcome::Denied(_),
                Outcome::AccessNotSet(_),
                Outcome::AccessSet(_),
                Outcome::Opened(_),
                Outcome::AccessSet(_),
                Outcome::Answered { reply: Err(CommandError::Denied(_)), .. }
            ]
        ),
        "{outcomes:?}"
    );
}
