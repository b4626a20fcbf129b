//! The indexes that the host keeps.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::service::Lifetime;
use crate::service::limits::{MAX_PIECE_ENTRIES, PREPARATION_LEASE_MS, PREPARATION_TTL_MS};
use crate::service::state::layout;

const SESSION: u64 = 7;

/// A table from a byte to two bytes, with some of three indexes: `a` is unique, and `b` has two definitions.
fn build(variant: u8) -> Build {
    let all = [
        json!({ "name": "a", "key": { "option": "u8" }, "fields": ["a"], "unique": true }),
        json!({ "name": "b", "key": "u8", "fields": ["b"] }),
        json!({ "name": "b", "key": { "tuple": ["u8", "u8"] }, "fields": ["b", "$key"] }),
    ];
    let indexes: Vec<_> =
        [(variant % 2 == 1).then_some(&all[0]), all.get(1 + usize::from(variant / 2))].into_iter().flatten().collect();
    let row = json!({ "record": [{ "name": "a", "type": { "option": "u8" } }, { "name": "b", "type": "u8" }] });
    Build::of(&json!({ "tables": [{ "name": "t", "key": "u8", "row": row, "indexes": indexes }] }))
}

type Row = (Option<u8>, u8);

fn item(key: u8, (a, b): Row, lifetime: Option<Lifetime>) -> DataItem {
    static BUILD: LazyLock<Build> = LazyLock::new(|| build(0));
    let item = BUILD.item(&json!({ "table": "t", "key": key, "row": { "a": a, "b": b } }));
    let DataItem::Key { key, value, .. } = item else { panic!() };
    DataItem::Key { key, value, lifetime }
}

fn store_key(key: u8) -> Bytes {
    vec![b't', 0, key].into()
}

fn entry_count(replica: &Replica) -> usize {
    replica.service.state.entries(&layout::all(Bytes::from_static(layout::INDEX_ENTRY)), Order::Ascending).count()
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, Row, Option<Lifetime>),
    Delete(u8),
    DeleteRange(u8, u8),
    /// Time passes, and with `true` what has expired is deleted.
    Wait(u64, bool),
    EndSession,
    PreparePiece(u8),
    Upgrade(u8),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let lifetime = prop_oneof![Just(Lifetime::Session(SESSION)), (1..30_u64).prop_map(Lifetime::Until)];
    let row = (prop::option::of(0..12_u8), 0..3_u8);
    prop_oneof![
        12 => (0..12_u8, row, prop::option::of(lifetime)).prop_map(|(key, row, life)| Step::Put(key, row, life)),
        2 => (0..12_u8).prop_map(Step::Delete),
        1 => (0..12_u8, 0..4_u8).prop_map(|(start, length)| Step::DeleteRange(start, start + length)),
        3 => (0..20_u64, prop::bool::weighted(0.3)).prop_map(|(ms, deletes)| Step::Wait(ms, deletes)),
        1 => Just(Step::EndSession),
        4 => (0..2_u8).prop_map(|it| Step::PreparePiece(1 + 2 * it)),
        2 => (0..6_u8).prop_map(Step::Upgrade),
        1 => Just(Step::Restart),
    ]
}

/// The rows that a call should see, and the description that is in force.
#[derive(Default)]
struct Model {
    rows: BTreeMap<u8, (Row, Option<Lifetime>)>,
    variant: u8,
}

impl Model {
    fn has_duplicates(&self) -> bool {
        let all: Vec<_> = self.rows.values().filter_map(|((a, _), _)| *a).collect();
        all.iter().enumerate().any(|(at, a)| all[..at].contains(a))
    }

    fn run(&mut self, step: Step, replica: &mut Replica) {
        match step {
            Step::Put(key, row, lifetime) => {
                let lifetime = lifetime
                    .map(|it| if let Lifetime::Until(ms) = it { Lifetime::Until(replica.at.time_ms + ms) } else { it });
                let before = self.rows.clone();
                self.rows.insert(key, (row, lifetime));
                let is_refused = self.variant % 2 == 1 && self.has_duplicates();
                assert_eq!(replica.put(item(key, row, lifetime)).is_err(), is_refused);
                if is_refused {
                    self.rows = before;
                }
            }
            Step::Delete(key) => {
                replica.call(|store| store.delete(&store_key(key))).unwrap();
                self.rows.remove(&key);
            }
            Step::DeleteRange(start, end) => {
                let range = KeyRange { start: store_key(start), end: Some(store_key(end)) };
                replica.call(|store| store.delete_range(&range)).unwrap();
                self.rows.retain(|key, _| !(start..end).contains(key));
            }
            Step::Wait(ms, deletes) => {
                if deletes {
                    replica.wait(ms)
                } else {
                    replica.at.time_ms += ms
                }
                self.rows.retain(|_, (_, it)| !matches!(*it, Some(Lifetime::Until(ms)) if ms <= replica.at.time_ms));
            }
            Step::EndSession => {
                replica.service.expire_session(replica.at, SESSION).unwrap();
                replica.service.open_session(SESSION).unwrap();
                self.rows.retain(|_, (_, lifetime)| *lifetime != Some(Lifetime::Session(SESSION)));
            }
            Step::PreparePiece(variant) => drop(replica.write(&DataWrite::Prepare(build(variant).target(&[])))),
            Step::Upgrade(variant) => {
                let is_possible = variant % 2 == 0 || !self.has_duplicates();
                assert_eq!(replica.upgrade(&build(variant), &[]).is_ok(), is_possible);
                self.variant = if is_possible { variant } else { self.variant };
            }
            Step::Restart => replica.restart(),
        }
    }

    /// The entries of each index, with keys that are encoded here.
    fn indexes(&self) -> Vec<(&'static str, Vec<(Bytes, Bytes)>)> {
        let entries = |index_key: fn(u8, Row) -> Vec<u8>| {
            let entry = |(key, (row, _)): (&u8, &(Row, _))| {
                let DataItem::Key { value, .. } = item(*key, *row, None) else { panic!() };
                (Bytes::from([index_key(*key, *row), vec![*key]].concat()), value)
            };
            self.rows.iter().map(entry).collect::<BTreeMap<_, _>>().into_iter().collect()
        };
        let a = (self.variant % 2 == 1).then(|| ("a", entries(|_, (a, _)| a.map_or(vec![0], |a| vec![1, a]))));
        let b = match self.variant / 2 {
            0 => Some(("b", entries(|_, (_, b)| vec![b]))),
            1 => Some(("b", entries(|key, (_, b)| vec![b, key]))),
            _ => None,
        };
        a.into_iter().chain(b).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn indexes_equal_their_tables_after_calls_upgrades_expiries_and_restarts(steps in prop::collection::vec(step(), 1..80)) {
        let mut model = Model::default();
        let mut replica = Replica::new(build(0));
        replica.service.open_session(SESSION).unwrap();
        for step in steps {
            model.run(step, &mut replica);
            for (name, mut expected) in model.indexes() {
                prop_assert_eq!(&replica.index(name, Order::Ascending).unwrap(), &expected);
                expected.reverse();
                prop_assert_eq!(replica.index(name, Order::Descending).unwrap(), expected);
            }
        }
        model.run(Step::Wait(PREPARATION_TTL_MS, true), &mut replica);
        prop_assert_eq!(entry_count(&replica), model.indexes().iter().map(|(_, entries)| entries.len()).sum::<usize>());
        prop_assert_eq!(replica.service.next_deadline_ms(), None);
    }
}

#[test]
fn a_prepared_index_is_unreadable_until_the_upgrade_which_then_writes_no_entry() {
    let mut replica = Replica::new(build(4));
    (0..100).for_each(|key| replica.put(item(key, (Some(key), 0), None)).unwrap());
    assert!(replica.plan(&build(5), &[]).needs_preparation);
    replica.write(&DataWrite::Prepare(build(5).target(&[])));
    assert!((1..=MAX_PIECE_ENTRIES).contains(&entry_count(&replica)));
    assert!(replica.index("a", Order::Ascending).unwrap_err().contains("\"a\", which its description lacks"));
    replica.prepare(&build(5), &[]).unwrap();
    let before_bytes = replica.service.state.written_bytes();
    replica.upgrade(&build(5), &[]).unwrap();
    assert!(replica.service.state.written_bytes() - before_bytes < 2_000, "only the catalog has changed");
    assert_eq!(replica.index("a", Order::Ascending).unwrap().len(), 100);
}

#[test]
fn a_query_of_an_index_depends_on_its_range_and_its_rows_only() {
    let mut replica = Replica::new(build(0));
    [(1, 1), (2, 2)].into_iter().for_each(|(key, b)| replica.put(item(key, (None, b), None)).unwrap());
    let context = crate::service::CallContext { level: FeatureLevel::NEWEST, ..Default::default() };
    let mut query = Transaction::query(replica.service.state.clone(), context);
    assert_eq!(query.scan_index("b", &layout::all(vec![1].into()), Order::Ascending, 10).unwrap().entries.len(), 1);
    let mut affects = |key, row| {
        let at = replica.next();
        let import = DataWrite::Import(vec![item(key, row, None)]);
        replica.service.write_data(at, &import).unwrap().1.iter().any(|key| query.reads().contains(key))
    };
    assert_eq!([affects(2, (Some(5), 2)), affects(1, (Some(5), 1)), affects(3, (None, 1))], [false, true, true]);
}

#[test]
fn the_key_of_a_row_in_an_index_follows_the_writes_of_its_call() {
    let mut replica = Replica::new(build(0));
    replica.put(item(1, (None, 7), None)).unwrap();
    let called = replica.call(|store| {
        assert!(store_key(1).starts_with(format!("{}\0", store.table_of("b")?).as_bytes()));
        assert_eq!(store.index_key_of("b", &store_key(1))?, Some(vec![7]));
        assert_eq!(store.index_key_of("b", &Bytes::from_static(b"other\0\x01"))?, None);
        store.delete(&store_key(1))?;
        assert_eq!(store.index_key_of("b", &store_key(1))?, None);
        store.index_key_of("unknown", &store_key(1)).map(drop)
    });
    assert!(called.unwrap_err().contains("\"unknown\", which its description lacks"));
}

#[test]
fn a_call_fails_by_name_if_it_breaks_an_index_or_leaves_the_description() {
    let mut replica = Replica::new(build(1));
    replica.put(item(1, (Some(1), 0), None)).unwrap();
    assert_eq!(
        replica.put(item(2, (Some(1), 0), None)).unwrap_err(),
        "another row has the same key in the unique index a"
    );
    let failures = [
        (
            replica.call(|store| store.put(store_key(3), Bytes::from_static(b"\x01\x13\x00"))),
            "index b: b: the field is",
        ),
        (replica.call(|store| store.put(Bytes::from_static(b"other\0"), Bytes::new())), "the table \"other\""),
        (replica.call(|store| store.set_timer("other/1", 5, Bytes::new())), "the kind of timer \"other\""),
        (replica.call(|store| store.claim("role").map(drop)), "the claim \"role\""),
    ];
    for (result, named) in failures {
        assert!(result.as_ref().is_err_and(|reason| reason.contains(named)), "{named}: {result:?}");
    }
}

fn with_rows(count: u8) -> Replica {
    let mut replica = Replica::new(build(0));
    (0..count).for_each(|key| replica.put(item(key, (Some(key), 0), None)).unwrap());
    replica
}

#[test]
fn a_duplicate_that_is_resolved_before_the_next_piece_does_not_end_a_preparation() {
    let mut replica = with_rows(12);
    replica.prepare(&build(1), &[]).unwrap();
    // All rows swap their values in pairs.
    (0..12).for_each(|key| replica.put(item(key, (Some(key ^ 1), 0), None)).unwrap());
    replica.prepare(&build(1), &[]).unwrap();
    let mut other = with_rows(12);
    let entries = entry_count(&replica);
    replica.upgrade(&build(1), &[]).unwrap();
    assert_eq!((replica.index("a", Order::Ascending).unwrap().len(), entry_count(&replica)), (12, entries));

    other.prepare(&build(1), &[]).unwrap();
    other.put(item(0, (Some(1), 0), None)).unwrap();
    assert!(other.upgrade(&build(1), &[]).unwrap_err().contains("the rows 1 and 0"));
    assert!(other.prepare(&build(1), &[]).unwrap_err().contains("the rows 1 and 0"));
}

#[test]
fn an_abandoned_preparation_is_deleted_while_timers_are_off() {
    let mut replica = with_rows(12);
    let before = entry_count(&replica);
    replica.prepare(&build(1), &[]).unwrap();
    assert!(entry_count(&replica) > before);
    while let Some(deadline_ms) = replica.service.housekeeping_deadline_ms(replica.at.time_ms) {
        replica.at.time_ms = replica.at.time_ms.max(deadline_ms);
        let at = replica.next();
        replica.service.run_housekeeping(at).unwrap();
    }
    assert_eq!(entry_count(&replica), before);
}

#[test]
fn a_preparation_costs_calls_nothing_and_is_not_displaced_while_it_runs() {
    let fuel = |replica: &mut Replica| {
        let DataItem::Key { key, value, .. } = item(0, (Some(99), 0), None) else { panic!() };
        replica.call(|store| store.put(key, value).map(|()| store.take_fuel())).unwrap()
    };
    let mut replica = with_rows(12);
    let piece = |replica: &mut Replica, variant| replica.write(&DataWrite::Prepare(build(variant).target(&[])));
    assert!(matches!(piece(&mut replica, 1), DataWritten::Preparing { .. }));
    assert_eq!(fuel(&mut replica), fuel(&mut with_rows(12)));
    assert!(
        matches!(piece(&mut replica, 3), DataWritten::Refused { reason, .. } if reason.contains("another upgrade"))
    );
    replica.wait(PREPARATION_LEASE_MS);
    assert!(matches!(piece(&mut replica, 3), DataWritten::Preparing { .. }));
}

#[test]
fn a_preparation_continues_when_its_table_becomes_empty() {
    let next_piece = |level| {
        let mut replica = with_rows(12);
        replica.service.set_level(level);
        let piece = DataWrite::Prepare(build(1).target(&[]));
        assert!(matches!(replica.write(&piece), DataWritten::Preparing { .. }));

        for key in 0..12 {
            let DataItem::Key { key, .. } = item(key, (None, 0), None) else { panic!() };
            replica.call(|store| store.delete(&key)).unwrap();
        }
        replica.write(&piece)
    };
    assert_eq!(next_piece(FeatureLevel::EMPTIED_TABLES), DataWritten::Done);
    assert!(matches!(next_piece(FeatureLevel::DESCRIPTIONS), DataWritten::Refused { .. }), "an old entry has changed");
}

#[test]
fn an_upgrade_to_the_current_build_deletes_a_preparation_and_each_entry_makes_progress() {
    let mut replica = with_rows(12);
    let before = entry_count(&replica);
    replica.prepare(&build(1), &[]).unwrap();
    assert!(replica.plan(&build(0), &[]).needs_preparation);
    replica.prepare(&build(0), &[]).unwrap();
    while entry_count(&replica) > before {
        let at = replica.next();
        assert!(!replica.service.advance_time(at).unwrap().is_empty(), "the machine would postpone the rest");
    }
}
