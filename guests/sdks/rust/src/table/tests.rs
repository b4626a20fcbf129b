//! Tests tables against the in-memory store.

use std::collections::BTreeMap;

use super::*;
use crate::Index;
use crate::keyspace::limits::MAX_VALUE_BYTES;
use crate::keyspace::range_of;
use crate::keyspace::scan::Scan;
use crate::store::Range;
use crate::testing::Cluster;

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Hold {
    event: String,
    seats: u32,
}

const BY_EVENT: Index<String, u64, Hold> = Index::new("holds.event", |_, hold| hold.event.clone());
const BY_SEAT: Index<u32, u64, Hold> = Index::many("holds.seat", |_, hold| (0..hold.seats).collect());
const HOLDS: Table<u64, Hold> = Table::new("holds").indexed(&[&BY_EVENT, &BY_SEAT]);
/// A table whose name starts with the name of [`HOLDS`].
const NEIGHBOUR: Table<(String, i8), u8> = Table::new("holds2");

fn hold(event: &str, seats: u32) -> Hold {
    Hold { event: event.to_owned(), seats }
}

fn keys_in_store(cluster: &mut Cluster) -> usize {
    let range = Range { start: Vec::new(), end: None };
    cluster.query(|| Scan::new(range).count())
}

#[test]
fn ranges_are_read_from_both_ends() {
    let mut cluster = Cluster::new();
    let all: Vec<(u64, Hold)> = (0..300).map(|id| (id * 2, hold("a", id as u32 % 3))).collect();
    cluster.run(|| {
        all.iter().for_each(|(id, hold)| HOLDS.put(id, hold));
        NEIGHBOUR.put(("a", -1), &7);
    });
    cluster.query(|| {
        assert!(HOLDS.iter().eq(all.iter().cloned()));
        assert!(HOLDS.iter().rev().eq(all.iter().rev().cloned()));
        let ids = |range: Rows<u64, Hold>| range.map(|(id, _)| id).collect::<Vec<_>>();
        assert_eq!(ids(HOLDS.range(5..10)), [6, 8]);
        assert_eq!(ids(HOLDS.range(6..=10)), [6, 8, 10]);
        assert_eq!(ids(HOLDS.range(594..)), [594, 596, 598]);
        assert_eq!(ids(HOLDS.range(..=2)), [0, 2]);
        #[allow(clippy::reversed_empty_ranges)]
        let reversed = HOLDS.range(10..5);
        assert_eq!(ids(reversed), []);
        assert_eq!((HOLDS.first().unwrap().0, HOLDS.last().unwrap().0), (0, 598));
        // Iterating from both ends yields each row exactly once.
        let (mut rows, mut taken) = (HOLDS.iter(), Vec::new());
        while let Some((id, _)) = if taken.len() % 3 == 0 { rows.next_back() } else { rows.next() } {
            taken.push(id);
        }
        taken.sort_unstable();
        assert!(taken.iter().eq(all.iter().map(|(id, _)| id)));
    });
}

#[test]
fn a_prefix_finds_the_keys_that_start_with_it() {
    let mut cluster = Cluster::new();
    cluster.run(|| {
        for (name, number) in [("a", 1), ("a", -1), ("ab", 0), ("b", 2)] {
            NEIGHBOUR.put((name, number), &0);
        }
    });
    let numbers = |rows: Rows<(String, i8), u8>| rows.map(|((_, number), _)| number).collect::<Vec<_>>();
    cluster.query(|| {
        assert_eq!(numbers(NEIGHBOUR.prefix(("a",))), [-1, 1]);
        assert_eq!(numbers(NEIGHBOUR.prefix(("b".to_owned(),))), [2]);
        assert_eq!(numbers(NEIGHBOUR.range(("a", 1)..("b", 2))), [1, 0]);
    });
}

/// Every index matches the rows after any sequence of writes.
#[test]
fn indexes_match_the_rows() {
    let mut cluster = Cluster::new();
    let mut model = BTreeMap::new();
    for step in 0_u64..400 {
        let (id, event) = (step * 7 % 13, ["a", "b", "c"][(step % 3) as usize]);
        let row = hold(event, (step % 4) as u32);
        match step % 5 {
            0 => {
                let taken = cluster.run(|| HOLDS.take(id));
                assert_eq!(taken, model.remove(&id));
            }
            1 => {
                cluster.run(|| HOLDS.remove(id));
                model.remove(&id);
            }
            _ => {
                cluster.run(|| HOLDS.put(id, &row));
                model.insert(id, row);
            }
        }
        cluster.query(|| {
            for event in ["a", "b", "c"] {
                let wanted = model.iter().filter(|(_, hold)| hold.event == event);
                assert!(HOLDS.by(&BY_EVENT, event).eq(wanted.map(|(id, hold)| (*id, hold.clone()))));
            }
            let mut seats: Vec<_> =
                model.iter().flat_map(|(id, hold)| (0..hold.seats).map(|seat| (seat, *id))).collect();
            seats.sort_unstable();
            assert!(BY_SEAT.range::<u32>(..).eq(seats.iter().copied()));
            assert!(BY_SEAT.range(1..2).eq(seats.iter().copied().filter(|(seat, _)| *seat == 1)));
        });
    }
    cluster.run(|| HOLDS.clear());
    assert_eq!(keys_in_store(&mut cluster), 0);
}

#[test]
fn index_entries_live_as_long_as_their_row() {
    let mut cluster = Cluster::new();
    let (session, until_ms) = (cluster.open_session(), cluster.now_ms() + 10);
    cluster.run(|| {
        HOLDS.put(1, &hold("a", 2));
        assert!(HOLDS.put_for(1, &hold("b", 1), Lifetime::Until(until_ms)));
        assert!(HOLDS.put_for(2, &hold("b", 1), Lifetime::Session(session)));
        assert!(!HOLDS.put_for(2, &hold("c", 1), Lifetime::Until(until_ms - 10)), "that time has passed");
    });
    assert_eq!(cluster.query(|| BY_EVENT.range::<String>(..).map(|(event, _)| event).collect::<Vec<_>>()), ["b", "b"]);
    cluster.wait_ms(10);
    assert_eq!(cluster.query(|| HOLDS.iter().map(|(id, _)| id).collect::<Vec<_>>()), [2]);
    cluster.end_session(session);
    assert_eq!(keys_in_store(&mut cluster), 0);
}

#[test]
fn rows_of_earlier_versions_are_converted() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Third {
        seats: u64,
        #[serde(default)]
        note: Option<String>,
    }
    const FIRST: Table<u8, u32> = Table::new("t");
    const SECOND: Table<u8, Hold> = Table::new("t").version(2, |old| hold("?", old.read()));
    const SEATS: Index<u64, u8, Third> = Index::new("t.seats", |_, row| row.seats);
    const THIRD: Table<u8, Third> = Table::new("t").indexed(&[&SEATS]).version(3, |old| Third {
        seats: if old.version() == 1 { old.read() } else { old.read::<Hold>().seats.into() },
        note: None,
    });
    let mut cluster = Cluster::new();
    cluster.run(|| {
        FIRST.put(1, &10);
        SECOND.put(2, &hold("x", 20));
        assert_eq!(SECOND.get(1), Some(hold("?", 10)));
    });
    let third = |seats| Third { seats, note: None };
    assert_eq!(cluster.query(|| (THIRD.get(1), THIRD.get(2))), (Some(third(10)), Some(third(20))));
    assert_eq!(cluster.query(|| SEATS.keys(20).count()), 0, "no entry was written yet");
    assert_eq!(cluster.migrate(b"", |_, progress| Ok(THIRD.rewrite(progress, 1))), Ok(2));
    assert_eq!(cluster.query(|| SEATS.keys(20).collect::<Vec<_>>()), [2]);
}

#[test]
#[should_panic(expected = "a row of the table 't' has version 2")]
fn rows_of_later_versions_are_not_misread() {
    const SECOND: Table<u8, u32> = Table::new("t").version(2, |old| old.read());
    const FIRST: Table<u8, u32> = Table::new("t");
    let mut cluster = Cluster::new();
    cluster.run(|| SECOND.put(1, &10));
    let _ = cluster.query(|| FIRST.get(1));
}

/// The lifetimes of a row and of all index entries in the store.
fn lifetimes(cluster: &mut Cluster, id: u64) -> (Option<Lifetime>, Vec<Option<Lifetime>>) {
    let entries = || Scan::new(range_of("holds.event")).chain(Scan::new(range_of("holds.seat")));
    cluster.query(|| (HOLDS.lifetime(id), entries().map(|(entry, _)| store::lifetime_of(&entry)).collect()))
}

#[test]
fn index_entries_have_the_lifetime_of_their_row_in_every_kind_of_call() {
    let mut empty = Cluster::new();
    let (own, other) = (empty.open_session(), empty.open_session());
    let (of_other, until) = (Lifetime::Session(other), Lifetime::Until(empty.now_ms() + 10));
    // Each of these keeps one index entry, deletes one and adds two.
    let put = || HOLDS.put(1, &hold("b", 2));
    let update = || HOLDS.update(1, |row| *row = hold("b", 2)).unwrap();
    for before in [None, Some(of_other), Some(until)] {
        let mut start = empty.clone();
        start.run(|| match before {
            None => HOLDS.put(1, &hold("a", 1)),
            Some(lifetime) => assert!(HOLDS.put_for(1, &hold("a", 1), lifetime)),
        });
        let check = |change: &dyn Fn(&mut Cluster), expected: Option<Lifetime>| {
            let mut cluster = start.clone();
            change(&mut cluster);
            assert_eq!(lifetimes(&mut cluster, 1), (expected, vec![expected; 3]), "{before:?} before");
            assert_eq!(cluster.query(|| HOLDS.by(&BY_EVENT, "b").collect::<Vec<_>>()), [(1, hold("b", 2))]);
        };
        check(&|cluster| cluster.run(put), None);
        check(&|cluster| cluster.run(update), before);
        check(&|cluster| cluster.client().session(own).ephemeral().run(put), before.filter(|kept| *kept == of_other));
        check(&|cluster| cluster.client().session(own).ephemeral().run(update), before);
        let migrate = |_, _| {
            HOLDS.put(1, &hold("b", 2));
            Ok(None)
        };
        check(&|cluster| assert_eq!(cluster.migrate(b"", migrate), Ok(1)), before);
    }
    empty.client().session(own).ephemeral().run(put);
    let of_own = Some(Lifetime::Session(own));
    assert_eq!(lifetimes(&mut empty, 1), (of_own, vec![of_own; 3]));
}

#[test]
fn a_rewritten_row_keeps_its_lifetime_and_shares_it_with_a_new_index() {
    const UNINDEXED: Table<u64, Hold> = Table::new("holds");
    let mut start = Cluster::new();
    let until = Lifetime::Until(start.now_ms() + 10);
    assert!(start.run(|| UNINDEXED.put_for(1, &hold("a", 1), until)));
    let (mut migrated, mut called) = (start.clone(), start);
    assert_eq!(migrated.migrate(b"", |_, progress| Ok(HOLDS.rewrite(progress, 9))), Ok(1));
    assert_eq!(called.run(|| HOLDS.rewrite(None, 9)), None);
    for mut cluster in [migrated, called] {
        assert_eq!(lifetimes(&mut cluster, 1), (Some(until), vec![Some(until); 2]));
    }
}

const FILES: Table<u8, Vec<u8>> = Table::new("files");

/// Maximum size of a file in [`FILES`], in bytes.
const LARGEST_FILE: usize = MAX_VALUE_BYTES - 7;

#[test]
fn a_row_holds_the_same_number_of_any_bytes() {
    let mut cluster = Cluster::new();
    let mixed = (0..=255).cycle().take(LARGEST_FILE).collect();
    for file in [vec![0; LARGEST_FILE], vec![255; LARGEST_FILE], mixed] {
        cluster.run(|| FILES.put(1, &file));
        assert!(cluster.query(|| FILES.get(1)) == Some(file));
    }
}

#[test]
#[should_panic(expected = "a row of the table 'files' takes 1048577 bytes as stored, and the limit is 1048576")]
fn a_row_that_is_too_large_names_its_table() {
    Cluster::new().run(|| FILES.put(1, &vec![255; LARGEST_FILE + 1]));
}

#[test]
#[should_panic(expected = "a key of the table 'holds2' takes")]
fn a_key_that_is_too_long_names_its_table() {
    Cluster::new().run(|| NEIGHBOUR.put(("x".repeat(1100), 0), &0));
}

#[test]
fn a_key_that_is_too_long_finds_nothing() {
    let long = "x".repeat(1100);
    Cluster::new().run(|| {
        ["x", "y"].iter().for_each(|text| NEIGHBOUR.put((*text, 0), &0));
        NEIGHBOUR.remove((&long, 0));
        assert!(NEIGHBOUR.get((&long, 0)).is_none() && !NEIGHBOUR.contains((&long, 0)));
        assert_eq!([NEIGHBOUR.prefix((&long,)).count(), HOLDS.by(&BY_EVENT, &long).count()], [0, 0]);
        assert_eq!([NEIGHBOUR.range((&long, 0)..).count(), NEIGHBOUR.range(..=(&long, 0)).count()], [1, 1]);
    });
}

#[test]
#[should_panic(expected = "a key of the index 'holds.event' takes")]
fn an_entry_that_is_too_long_names_its_index() {
    Cluster::new().run(|| HOLDS.put(1, &hold(&"x".repeat(1100), 0)));
}

#[test]
fn a_row_that_is_too_long_for_a_later_index_can_be_removed() {
    let mut cluster = Cluster::new();
    cluster.run(|| Table::<u64, Hold>::new("holds").put(1, &hold(&"x".repeat(1100), 0)));
    cluster.run(|| HOLDS.remove(1));
    assert_eq!(keys_in_store(&mut cluster), 0);
}

#[test]
fn large_rows_are_rewritten_in_pieces_that_a_call_may_write() {
    const TEXTS: Table<u8, String> = Table::new("texts");
    let mut cluster = Cluster::new();
    (0..20).for_each(|key| cluster.run(|| TEXTS.put(key, &"x".repeat(1_000_000))));
    assert_eq!(cluster.migrate(b"", |_, progress| Ok(TEXTS.rewrite(progress, 1000))), Ok(5));
}

#[test]
fn a_table_that_is_too_large_for_one_call_is_cleared_in_pieces() {
    let mut cluster = Cluster::new();
    let row = hold(&"x".repeat(1000), 1);
    for first in (0..16_000).step_by(4_000) {
        cluster.run(|| (first..first + 4_000).for_each(|id| HOLDS.put(id, &row)));
    }
    cluster.run(|| {
        NEIGHBOUR.put(("a", 1), &1);
        store::put(b"holds.seat\0left by an earlier function", b"");
    });
    let at_once = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| cluster.run(|| HOLDS.clear())));
    assert!(at_once.is_err());
    assert!(cluster.run(|| HOLDS.clear_some(3)));
    assert_eq!(keys_in_store(&mut cluster), 3 * (16_000 - 3) + 2);
    while cluster.run(|| HOLDS.clear_some(u32::MAX)) {
        cluster.query(|| assert_eq!(HOLDS.first().map(|(id, _)| id), BY_SEAT.keys(0).next()));
    }
    assert_eq!(keys_in_store(&mut cluster), 1);
    assert!(!cluster.run(|| NEIGHBOUR.clear_some(1)));
    assert_eq!(keys_in_store(&mut cluster), 0);
}

#[test]
fn an_index_is_cleared_in_pieces_without_its_rows() {
    let mut cluster = Cluster::new();
    cluster.run(|| HOLDS.put(1, &hold("a", 5)));
    assert_eq!([(); 3].map(|()| cluster.run(|| BY_SEAT.clear_some(2))), [true, true, false]);
    assert_eq!(keys_in_store(&mut cluster), 2, "the row and its entry in the other index");
}
