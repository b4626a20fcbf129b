use std::collections::BTreeSet;
use std::path::Path;

use super::history::{History, MAX_OPENINGS, Opening, SeenOpening, StoreId};
use super::known_histories::{HistoryCheck, KnownHistories, MAX_NODES, MAX_REFUSED, MAX_STORES};
use super::{OWN_FILE, RollbackDetector, Seeds};
use crate::store::StoreError;
use crate::types::{Incarnation, NodeAddr};

const STORE: StoreId = StoreId(7);

fn node() -> NodeAddr {
    "h1:7400".parse().unwrap()
}

fn opening(random: u64) -> Opening {
    Opening { random, proof: 0 }
}

fn history(openings: impl IntoIterator<Item = u64>) -> History {
    let mut history = History::begin(STORE, false);
    openings.into_iter().for_each(|random| history.open(opening(random)));
    history
}

#[test]
fn a_history_that_lacks_what_was_seen_is_outdated() {
    let mut seen = KnownHistories::default();
    assert_eq!(seen.judge(&node(), &history([1])), HistoryCheck::New);
    seen.remember(&node(), &history([1, 2, 3]));
    let [second, third] = [2, 3].map(|number| HistoryCheck::Outdated(SeenOpening { number, opening: opening(number) }));
    let cases = [
        (history([1, 2, 3]), HistoryCheck::Known),
        (history([1, 2, 3, 4, 5]), HistoryCheck::Later),
        (history([1, 2]), HistoryCheck::Superseded),
        (history([1, 2, 9]), third),
        (history([1, 9]), second),
        // The store was opened more often since then.
        (history([1, 2, 9, 10, 11, 12]), third),
        (History { store: StoreId(8), ..history([1]) }, HistoryCheck::Replaced),
        // A copy that predates histories.
        (History { store: StoreId(8), is_adopted: true, ..history([1]) }, third),
    ];
    for (history, verdict) in cases {
        assert_eq!(seen.judge(&node(), &history), verdict, "{history:?}");
    }
}

#[test]
fn a_history_with_a_refused_opening_is_refused() {
    let mut seen = KnownHistories::default();
    seen.remember(&node(), &history([1, 2]));
    seen.refuse(&node(), &history([1, 2, 3]));
    assert_eq!(seen.judge(&node(), &history([1, 2])), HistoryCheck::Known);
    assert_eq!(seen.judge(&node(), &history([1, 2, 3])), HistoryCheck::Refused);
    assert_eq!(seen.judge(&node(), &history([1, 2, 3, 4])), HistoryCheck::Refused);
    assert_eq!(seen.judge(&node(), &history([1, 2, 5])), HistoryCheck::Later);
}

#[test]
fn a_node_that_missed_more_openings_than_a_history_holds_accepts_it() {
    let mut seen = KnownHistories::default();
    seen.remember(&node(), &history([1, 2]));
    let later = history(1..=MAX_OPENINGS as u64 + 2);
    assert_eq!((later.last.len(), seen.judge(&node(), &later)), (MAX_OPENINGS, HistoryCheck::Later));
    assert!(later.is_sound() && !History { last: Vec::new(), ..later }.is_sound());
}

#[test]
fn memory_for_histories_is_bounded() {
    let mut seen = KnownHistories::default();
    for number in 0..MAX_NODES as u64 + 9 {
        seen.remember(&format!("h{number}:1").parse().unwrap(), &history([1]));
    }
    for number in 0..99 {
        let history = History { store: StoreId(number), ..history([1]) };
        seen.remember(&node(), &history);
        (0..=MAX_REFUSED).for_each(|_| seen.refuse(&node(), &history));
    }
    let stores = &seen.nodes[&node()];
    assert_eq!([seen.nodes.len(), stores.len(), stores[0].refused.len()], [MAX_NODES, MAX_STORES, MAX_REFUSED]);
}

fn open(directory: &Path, is_in_use: bool, number: u64) -> Result<RollbackDetector, StoreError> {
    let store = u128::from(number);
    let secret = u128::from(number) + 100;
    RollbackDetector::open(directory, is_in_use, Seeds { store, secret, opening: number })
}

#[test]
fn both_files_survive_a_restart_and_damage_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path(), false, 1).unwrap();
    first.remember(&node(), &history([1, 2])).unwrap();
    let second = open(directory.path(), false, 2).unwrap();
    let History { store, count, last, .. } = second.history();
    assert_eq!((store, count, last.len()), (StoreId(1), 2, 2));
    assert!(matches!(second.judge(&node(), &history([1, 3])), HistoryCheck::Outdated(_)));
    let seeds = Seeds { store: 9, secret: 9, opening: 9 };
    let [outdated, alone] = [5, 6].map(|peer| BTreeSet::from([Incarnation(peer)]));
    second.begin_anew(&outdated, &alone, seeds).unwrap();
    let third = open(directory.path(), false, 3).unwrap();
    assert_eq!((third.history().store, third.history().count), (StoreId(9), 2));
    let marks = |peer| (third.is_outdated(Incarnation(peer)), third.was_alone(Incarnation(peer)));
    assert_eq!([5, 6, 7].map(marks), [(true, false), (false, true), (false, false)]);
    third.add_opening(4, Incarnation(6)).unwrap();
    assert!(!third.was_alone(Incarnation(6)) && third.history().count == 3);
    assert_eq!(third.known_nodes(), [node()]);

    let path = directory.path().join(OWN_FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[9] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert!(matches!(open(directory.path(), false, 4), Err(StoreError::Corrupt { .. })));
}

#[test]
fn a_copy_from_before_an_added_opening_is_outdated_and_knows_whether_it_was_in_use_since() {
    let directory = tempfile::tempdir().unwrap();
    let original = open(directory.path(), false, 1).unwrap();
    let path = directory.path().join(OWN_FILE);
    let copy = std::fs::read(&path).unwrap();
    let mut seen = KnownHistories::default();
    seen.remember(&node(), &original.history());
    let check = |seen: &KnownHistories, restored: &RollbackDetector| seen.judge(&node(), &restored.history());
    std::fs::write(&path, &copy).unwrap();
    let restored = open(directory.path(), false, 2).unwrap();
    assert_eq!(check(&seen, &restored), HistoryCheck::Later, "the original has added nothing since the copy");

    original.add_opening(3, Incarnation(5)).unwrap();
    seen.remember(&node(), &original.history());
    let HistoryCheck::Outdated(lacking) = check(&seen, &restored) else { panic!("the copy lacks an opening") };
    assert!(restored.lacks(lacking) && !original.lacks(lacking));
    assert!(!restored.was_opened_since(lacking), "this is the first time");
    std::fs::write(&path, &copy).unwrap();
    open(directory.path(), false, 2).unwrap();
    assert!(open(directory.path(), false, 4).unwrap().was_opened_since(lacking));
}

#[test]
fn only_an_opening_of_its_own_convinces_a_store_that_it_is_outdated() {
    let directory = tempfile::tempdir().unwrap();
    open(directory.path(), false, 1).unwrap();
    let path = directory.path().join(OWN_FILE);
    let copy = std::fs::read(&path).unwrap();
    let seen = open(directory.path(), false, 2).unwrap().history().newest().unwrap();
    assert!(!open(directory.path(), false, 3).unwrap().lacks(seen));
    std::fs::write(&path, copy).unwrap();
    let restored = open(directory.path(), false, 4).unwrap();
    assert!(restored.lacks(seen));
    let forged = SeenOpening { number: 2, opening: Opening { random: 5, ..seen.opening } };
    assert!(!restored.lacks(forged) && !restored.lacks(SeenOpening { number: 3, ..seen }));
    // A copy that predates histories has no secret to check the proof with.
    std::fs::remove_file(&path).unwrap();
    assert!(open(directory.path(), true, 5).unwrap().lacks(seen));
}
