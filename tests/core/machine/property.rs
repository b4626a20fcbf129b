//! Property tests on random histories with several sessions. The machine must behave like the [model](super::model), no
//! matter how its entries are batched or where it is restored from a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use zraft::access::{Access, AccessList, AccessRefusal};
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Command, Key, Moment, Outcome, SessionTerms};
use zraft::protocol::{CommandError, SessionEnd, SessionRefusal, SessionSecret};
use zraft::raft::{Entry, Payload};
use zraft::settings::Settings;
use zraft::types::{HashChain, Index, SessionId, Term};

use super::keys::Call;
use super::model::Model;
use super::replica::{Replica, Snapshot};
use crate::sample::is_whole;

/// A number that is either an offset from another one or arbitrary.
#[derive(Clone, Copy, Debug)]
enum Near {
    Off(i64),
    Any(u64),
}

impl Near {
    fn of(self, number: u64) -> u64 {
        match self {
            Self::Off(offset) => number.saturating_add_signed(offset),
            Self::Any(number) => number,
        }
    }
}

/// A template for an entry. Its session and numbers are filled in from the state that the history has reached.
#[derive(Clone, Debug)]
enum Step {
    Elect,
    Open,
    Write { verb: Verb, key: u8 },
    WriteBy { client: u8, verb: Verb, key: u8 },
    WriteOnce { client: u8, id: u8, verb: Verb },
    SetAccess { by: Option<u8>, is_expected: bool, default: Option<Access>, named: BTreeMap<u8, Access> },
    RaiseLevel(FeatureLevel),
    AdvanceTime,
    Send { pick: usize, seq: Near, acked: Near, is_ephemeral: bool, verb: Verb, key: u8 },
    Drop { pick: usize, seq: Near, acked: Near },
    End { pick: usize, end: SessionEnd },
}

#[derive(Clone, Copy, Debug)]
enum Verb {
    Add,
    Take,
    Lease,
}

/// How a replica receives its entries: the size of each batch, and whether it is restored from a snapshot afterwards.
type Cuts = Vec<(usize, bool)>;

#[derive(Clone, Debug)]
struct History {
    settings: Settings,
    steps: Vec<Step>,
}

fn near() -> impl Strategy<Value = Near> {
    prop_oneof![
        4 => (-4i64..=3).prop_map(Near::Off),
        1 => prop_oneof![Just(0), Just(1), Just(u64::MAX), any::<u64>()].prop_map(Near::Any),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let verb = || prop_oneof![4 => Just(Verb::Add), 2 => Just(Verb::Take), 1 => Just(Verb::Lease)];
    let key = || 0u8..4;
    let seq = prop_oneof![3 => Just(Near::Off(0)), 2 => near()];
    let acked = prop_oneof![2 => Just(Near::Any(0)), 3 => near()];
    let send = (any::<usize>(), seq, acked, any::<bool>(), verb(), key()).prop_map(
        |(pick, seq, acked, is_ephemeral, verb, key)| Step::Send { pick, seq, acked, is_ephemeral, verb, key },
    );
    let end = prop_oneof![Just(SessionEnd::Closed), Just(SessionEnd::Expired)];
    let write_by = (0u8..2, verb(), key()).prop_map(|(client, verb, key)| Step::WriteBy { client, verb, key });
    let write_once = (0u8..2, 0u8..6, verb()).prop_map(|(client, id, verb)| Step::WriteOnce { client, id, verb });
    let access = || prop_oneof![1 => Just(Access::Read), 3 => Just(Access::Write), 1 => Just(Access::Admin)];
    let default = prop_oneof![1 => Just(None), 1 => Just(Some(Access::Read)), 2 => Just(Some(Access::Write))];
    let named = prop::collection::btree_map(0u8..2, access(), 0..=2);
    let set_access = (prop::option::of(0u8..2), prop::bool::weighted(0.7), default, named)
        .prop_map(|(by, is_expected, default, named)| Step::SetAccess { by, is_expected, default, named });
    prop_oneof![
        2 => write_by,
        4 => write_once,
        1 => set_access,
        1 => prop_oneof![Just(FeatureLevel::FIRST), Just(FeatureLevel::NEWEST)].prop_map(Step::RaiseLevel),
        1 => Just(Step::Elect),
        2 => Just(Step::AdvanceTime),
        3 => Just(Step::Open),
        2 => (verb(), key()).prop_map(|(verb, key)| Step::Write { verb, key }),
        20 => send,
        6 => (any::<usize>(), -1i64..=1, near()).prop_map(|(pick, seq, acked)| Step::Drop { pick, seq: Near::Off(seq), acked }),
        1 => (any::<usize>(), end).prop_map(|(pick, end)| Step::End { pick, end }),
    ]
}

fn history() -> impl Strategy<Value = History> {
    let steps = prop::collection::vec(step(), 1..60);
    (1u64..4, 1u64..4, 1u64..5, steps).prop_map(|(max_sessions, per_identity, max_unacknowledged, mut steps)| {
        steps.insert(0, Step::Open);
        let settings = Settings {
            max_sessions,
            max_sessions_per_identity: per_identity,
            max_unacknowledged,
            ..Settings::default()
        };
        History { settings, steps }
    })
}

fn cuts() -> impl Strategy<Value = Cuts> {
    prop::collection::vec((1usize..12, any::<bool>()), 1..20)
}

/// Builds the entries of a history while the model applies them. Every write ends with a tag. Tags are unique, except
/// that a command that a session retries keeps its original tag.
struct Builder {
    model: Model,
    term: Term,
}

impl Builder {
    fn entry(&mut self, index: Index, step: &Step) -> Entry {
        let payload = match self.command(index, step) {
            Some(command) => Payload::Data(command.encode()),
            None => {
                self.term = self.term.next();
                Payload::Noop
            }
        };
        Entry { term: self.term, index, time_ms: 10 * index.0, payload }
    }

    /// Picks a session and returns it with the number of commands that it has run. The session is usually open, but it
    /// might have ended or never have existed.
    fn session(&self, pick: usize) -> (SessionId, u64) {
        let open: Vec<_> = self.model.table().into_iter().map(|(id, row)| (id, row.next - 1)).collect();
        let any = self.model.sessions().chain([(SessionId(9_999), 0)]).collect();
        let choice = if open.is_empty() || pick.is_multiple_of(10) { any } else { open };
        choice[pick / 10 % choice.len()]
    }

    fn command(&mut self, index: Index, step: &Step) -> Option<Command> {
        Some(match step {
            Step::Elect => return None,
            Step::Open => Command::OpenSession(SessionTerms {
                identity: format!("zraft://client/{}", client(u8::from(index.0 % 2 == 1))),
                secret: SessionSecret(u128::from(index.0)).digest(),
                timeout_ms: index.0,
            }),
            Step::Write { verb, key } => Command::Write { data: text(*verb, *key, &format!("entry {index}")) },
            Step::WriteBy { client: by, verb, key } => {
                Command::WriteBy { client: client(*by), data: text(*verb, *key, &format!("entry {index}")) }
            }
            Step::WriteOnce { client: by, id, verb } => {
                let identity = format!("zraft://client/{}", client(*by));
                let data = text(*verb, id % 4, &format!("entry of {identity} {id}"));
                Command::WriteOnce { identity, id: id.to_string(), data }
            }
            Step::SetAccess { by, is_expected, default, named } => {
                let set_at = self.model.access().set_at;
                let named = named.iter().map(|(name, access)| (client(*name), *access)).collect();
                Command::SetAccess {
                    by: by.map(client),
                    expected: if *is_expected { set_at } else { set_at.next() },
                    list: AccessList { default: *default, named },
                }
            }
            Step::RaiseLevel(level) => Command::RaiseLevel { level: *level },
            // A backend does all its due work, whatever the count.
            Step::AdvanceTime if index.0.is_multiple_of(2) => Command::RunTimers { count: 1 },
            Step::AdvanceTime => Command::AdvanceTime,
            Step::Send { pick, seq, acked, is_ephemeral, verb, key } => {
                let (session, have_run) = self.session(*pick);
                let seq = seq.of(have_run + 1);
                let data = text(*verb, *key, &format!("session {session} {seq}"));
                Command::SessionWrite {
                    session,
                    seq,
                    acked_up_to: acked.of(have_run),
                    is_ephemeral: *is_ephemeral,
                    data,
                }
            }
            Step::Drop { pick, seq, acked } => {
                let (session, have_run) = self.session(*pick);
                Command::DroppedWrite { session, seq: seq.of(have_run + 1), acked_up_to: acked.of(have_run) }
            }
            Step::End { pick, end: SessionEnd::Closed } => Command::CloseSession { session: self.session(*pick).0 },
            Step::End { pick, end: SessionEnd::Expired } => Command::ExpireSession { session: self.session(*pick).0 },
        })
    }
}

fn client(number: u8) -> String {
    format!("c{number}")
}

fn text(verb: Verb, key: u8, tag: &str) -> Bytes {
    match verb {
        Verb::Add => format!("add k{key} 1 {tag}").into(),
        Verb::Take => format!("take k{key} {tag}").into(),
        // Entries are 10 ms apart.
        Verb::Lease => format!("lease k{key} 1 50 {tag}").into(),
    }
}

/// Returns the entries of a history, each with the result that the model expects.
fn expected_results(history: &History) -> Vec<(Entry, (Outcome, Vec<Key>))> {
    let mut builder = Builder { model: Model::new(history.settings), term: Term(1) };
    let apply_step = |(index, step)| {
        let entry = builder.entry(Index(index), step);
        let applied = builder.model.apply(&entry);
        (entry, applied)
    };
    (1..).zip(&history.steps).map(apply_step).collect()
}

/// Compares the model with a replica that applies one entry at a time and is never restored. Returns the replica's hash
/// chain and snapshot after each entry, and all calls into its backend.
fn one_at_a_time(history: &History) -> (Vec<(HashChain, Snapshot)>, Vec<Call>) {
    let mut replica = Replica::start(history.settings);
    let mut model = Model::new(history.settings);
    let (mut states, mut calls) = (Vec::new(), Vec::new());
    for (entry, expected) in expected_results(history) {
        model.apply(&entry);
        let applied = replica.apply(std::slice::from_ref(&entry)).remove(0);
        assert_eq!((applied.outcome, applied.changed), expected, "entry {}", entry.index);
        let new_calls = replica.take_calls();
        let at = Moment { index: entry.index.0, time_ms: entry.time_ms };
        assert!(new_calls.iter().all(|call| call.is_at(at)), "calls at {}: {new_calls:?}", entry.index);
        calls.extend(new_calls);
        let table = replica.table();
        assert_eq!(table, model.table(), "sessions at {}", entry.index);
        let most = table.values().map(|row| row.replies.len() as u64).max();
        assert!(most.unwrap_or(0) <= history.settings.max_unacknowledged, "too many replies at {}", entry.index);
        assert_eq!(replica.machine.access(), model.access(), "access at {}", entry.index);
        assert_eq!(replica.query(), model.answer(), "data at {}", entry.index);
        states.push((replica.machine.chain(), replica.snapshot()));
    }
    (states, calls)
}

/// Asserts that no write has run twice.
fn check_no_effect_twice(calls: &[Call]) {
    let mut tags = BTreeSet::new();
    for call in calls {
        let Call::Apply(commands) = call else { continue };
        for command in commands {
            let text = String::from_utf8_lossy(&command.data);
            let tag = text.find("session").or(text.find("entry")).map(|at| text[at..].to_owned());
            assert!(tags.insert(tag.expect("every write has a tag")), "it ran twice: {text}");
        }
    }
}

/// Asserts that a replica with these batches and restores produces the same results, states and calls.
fn check_cut(history: &History, cuts: &Cuts, states: &[(HashChain, Snapshot)], calls: &[Call]) {
    let (entries, expected): (Vec<_>, Vec<_>) = expected_results(history).into_iter().unzip();
    let mut replica = Replica::start(history.settings);
    let mut applied = 0usize;
    for (count, is_restored) in cuts.iter().cycle() {
        let upto = applied.saturating_add(*count).min(entries.len());
        let outcomes = replica.apply(&entries[applied..upto]).into_iter();
        let outcomes: Vec<_> = outcomes.map(|applied| (applied.outcome, applied.changed)).collect();
        assert_eq!(outcomes, expected[applied..upto]);
        applied = upto;
        let (chain, snapshot) = &states[applied - 1];
        assert_eq!(replica.machine.chain(), *chain, "chain at {applied}");
        assert_eq!(replica.snapshot(), *snapshot, "snapshot at {applied}");
        if *is_restored {
            assert_eq!(replica.restore(snapshot), Ok(()));
        }
        if applied == entries.len() {
            break;
        }
    }
    assert_eq!(replica.take_calls(), calls, "the backend gets the same calls in the same order");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if is_whole() { 400 } else { 100 }))]

    #[test]
    fn the_machine_does_what_the_model_does(history in history(), cuts in prop::collection::vec(cuts(), 3)) {
        let (states, calls) = one_at_a_time(&history);
        check_no_effect_twice(&calls);
        let at_once = vec![(usize::MAX, false)];
        for cuts in cuts.iter().chain([&at_once]) {
            check_cut(&history, cuts, &states, &calls);
        }
    }
}

/// A kind of outcome: its name, its count, and a predicate that recognizes it.
type Kind = (&'static str, usize, fn(&Outcome) -> bool);

/// The property test is only meaningful if its random histories produce every kind of outcome.
#[test]
fn random_histories_lead_to_every_outcome() {
    let mut runner = TestRunner::deterministic();
    let mut kinds: [Kind; 18] = [
        ("open", 0, |outcome| matches!(outcome, Outcome::Opened(_))),
        ("reply", 0, |outcome| matches!(outcome, Outcome::Answered { reply: Ok(_), .. })),
        ("refusal by the backend", 0, |outcome| {
            matches!(outcome, Outcome::Answered { reply: Err(CommandError::Refused(_)), .. })
        }),
        ("end", 0, |outcome| matches!(outcome, Outcome::Ended { .. })),
        ("expired", 0, |outcome| *outcome == Outcome::Refused(SessionRefusal::Expired)),
        ("acknowledged", 0, |outcome| *outcome == Outcome::Refused(SessionRefusal::AlreadyAcknowledged)),
        ("out of order", 0, |outcome| matches!(outcome, Outcome::Refused(SessionRefusal::OutOfOrder { .. }))),
        ("unacknowledged", 0, |outcome| *outcome == Outcome::Refused(SessionRefusal::TooManyUnacknowledged)),
        ("sessions", 0, |outcome| *outcome == Outcome::Refused(SessionRefusal::TooManySessions)),
        ("of one", 0, |outcome| *outcome == Outcome::Refused(SessionRefusal::TooManyOfIdentity)),
        ("list", 0, |outcome| matches!(outcome, Outcome::AccessSet(_))),
        ("other list", 0, |outcome| matches!(outcome, Outcome::AccessNotSet(AccessRefusal::Changed { .. }))),
        ("raised", 0, |outcome| *outcome == Outcome::Level(FeatureLevel::NEWEST)),
        ("not raised", 0, |outcome| *outcome == Outcome::Level(FeatureLevel::FIRST)),
        ("written before", 0, |outcome| matches!(outcome, Outcome::WrittenBefore { .. })),
        ("denied", 0, |outcome| matches!(outcome, Outcome::Denied(_))),
        ("write denied", 0, |outcome| matches!(outcome, Outcome::Written(Err(CommandError::Denied(_))))),
        ("denied in session", 0, |outcome| {
            matches!(outcome, Outcome::Answered { reply: Err(CommandError::Denied(_)), .. })
        }),
    ];
    let (mut again, mut gone, mut over) = (0, 0, 0);
    for _ in 0..200 {
        let history = history().new_tree(&mut runner).expect("a history").current();
        let mut answered = BTreeSet::new();
        for (_, (outcome, changed)) in expected_results(&history) {
            kinds.iter_mut().filter(|(.., is)| is(&outcome)).for_each(|(_, count, _)| *count += 1);
            match outcome {
                Outcome::Answered { session, seq, .. } => again += usize::from(!answered.insert((session, seq))),
                Outcome::Ended { .. } => gone += usize::from(!changed.is_empty()),
                Outcome::Nothing => over += usize::from(!changed.is_empty()),
                _ => {}
            }
        }
    }
    let extra = [("reply again", again), ("end with ephemeral data", gone), ("end of a lease", over)];
    let all: Vec<_> = kinds.iter().map(|(name, count, _)| (*name, *count)).chain(extra).collect();
    println!("{all:?}");
    assert!(all.iter().all(|(_, count)| *count >= 20), "{all:?}");
}
