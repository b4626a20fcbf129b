use std::fmt::Debug;

use super::*;
use crate::testing::Cluster;
use crate::{Index, Table};

type Id = (u8, u8);

crate::describe! {
    const ROWS: Table<Id, u8> = Table::new("rows").indexed(&[&ON_FIELDS, &COMPUTED]);
    const ON_FIELDS: Index<(u8, u8), Id, u8> = Index::on("fields", &["$row", "$key.0"]);
    const COMPUTED: Index<(u8, u8), Id, u8> = Index::new("computed", |id, row| (*row, id.0));
    const LARGE: Table<u16, String> = Table::new("large");
}

/// Three groups of seven rows. The keys reach 255, where a cursor has no successor of the same length.
fn start() -> Cluster {
    let mut cluster = Cluster::of(DESCRIPTION);
    let ids = (253..=255).flat_map(|group| (249..=255).map(move |number| (group, number)));
    cluster.run(|| ids.for_each(|id| ROWS.put(id, &(254 + id.1 % 2))));
    cluster
}

fn walk<T>(limit: u32, page: impl Fn(Option<String>) -> Result<Page<T>, InvalidCursor>) -> Vec<T> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let Page { items, next } = page(cursor).unwrap();
        assert!(items.len() == limit as usize || (next.is_none() && (1..limit as usize).contains(&items.len())));
        all.extend(items);
        cursor = next;
        if cursor.is_none() {
            return all;
        }
    }
}

fn check<T: Debug + PartialEq>(paged: [Vec<T>; 2], all: impl Iterator<Item = T>) {
    let ([ascending, mut descending], all) = (paged, all.collect::<Vec<_>>());
    descending.reverse();
    assert_eq!((&ascending, &descending), (&all, &all));
}

#[test]
fn pages_add_up_to_their_iterator_in_both_directions() {
    macro_rules! check {
        ($($items:expr),+) => { $(for limit in [1, 2, 7, 30] {
            check([walk(limit, |at| $items.page(at, limit)), walk(limit, |at| $items.page_rev(at, limit))], $items);
        })+ };
    }
    start().query(|| {
        check!(ROWS.iter(), ROWS.prefix((255,)), ROWS.range((253, 252)..=(254, 250)));
        for index in &[ON_FIELDS, COMPUTED] {
            check!(index.iter(), index.prefix((255,)), index.range((254, 254)..(255, 254)));
            check!(ROWS.ordered_by(index), ROWS.by(index, (255, 255)), ROWS.by_prefix(index, (254,)));
            check!(ROWS.by_range(index, (254, 255)..));
        }
    });
}

#[test]
fn a_cursor_outlives_its_row() {
    let mut cluster = start();
    let page = |cursor| ROWS.by(&ON_FIELDS, (255, 253)).page(cursor, 2).unwrap().map(|(id, _)| id.1);
    let first = cluster.query(|| page(None));
    assert_eq!(first.items, [249, 251]);
    cluster.run(|| (ROWS.remove((253, 249)), ROWS.remove((253, 251))));
    assert_eq!(cluster.query(|| page(first.next)), Page { items: vec![253, 255], next: None });
}

#[test]
fn a_page_does_not_read_the_rows_before_it() {
    const UNREADABLE: Table<u16, u8> = Table::new("large");
    let mut cluster = Cluster::new();
    cluster.run(|| (0..9).for_each(|key| UNREADABLE.put(key, &1)));
    cluster.run(|| LARGE.put(9, &String::new()));
    let cursor = cluster.query(|| UNREADABLE.iter().page(None, 9).unwrap().next);
    assert_eq!(cluster.query(|| LARGE.iter().page(cursor, 9).unwrap().items), [(9, String::new())]);
}

#[test]
fn a_damaged_or_foreign_cursor_is_an_error() {
    start().query(|| {
        let cursor = ROWS.prefix((254,)).page(None, 2).unwrap().next.unwrap();
        let page = |cursor: &str| ROWS.prefix((254,)).page(Some(cursor.to_owned()), 2).err();
        assert_eq!(page(&cursor), None);
        for at in 0..cursor.len() {
            assert_eq!(page(&cursor[..at]), Some(InvalidCursor));
            let other = if &cursor[at..=at] == "0" { "1" } else { "0" };
            assert_eq!(page(&format!("{}{other}{}", &cursor[..at], &cursor[at + 1..])), Some(InvalidCursor));
        }
        assert_eq!((page("né"), page(&format!("n{}", "0".repeat(9000)))), (Some(InvalidCursor), Some(InvalidCursor)));
        assert!(ROWS.prefix((253,)).page(Some(cursor.clone()), 2).is_err(), "another prefix");
        assert!(ROWS.prefix((254,)).page_rev(Some(cursor.clone()), 2).is_err(), "another direction");
        assert!(ON_FIELDS.prefix((254,)).page(Some(cursor), 2).is_err(), "an index");
    });
}

#[test]
fn a_forged_cursor_stays_within_the_range() {
    let forge = |key: &[u8], order| Some(cursor_at(&[b"rows\0", key].concat(), b"rows\0", order));
    start().query(|| {
        let rows = || ROWS.range((254, 250)..(254, 253));
        for key in [&[][..], &[0], &[253, 255], &[254], &[254, 251, 9], &[255, 0], &[255; 9]] {
            let ascending = rows().page(forge(key, Order::Ascending), 99).unwrap().items;
            let descending = rows().page_rev(forge(key, Order::Descending), 99).unwrap().items;
            assert!(ascending.iter().chain(&descending).all(|row| rows().any(|own| own == *row)), "{key:?}");
        }
        assert_eq!(rows().page(forge(&[0], Order::Ascending), 99).unwrap().items.len(), 3);
    });
}

#[test]
fn a_page_is_bounded_in_items_and_bytes() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let length = |limit| move || LARGE.iter().page(None, limit).unwrap().items.len();
    assert_eq!(cluster.query(|| LARGE.iter().page(None, 5)), Ok(Page { items: Vec::new(), next: None }));
    cluster.run(|| (0..1001).for_each(|key| LARGE.put(key, &String::new())));
    assert_eq!((cluster.query(length(0)), cluster.query(length(u32::MAX))), (1, 1000));
    cluster.run(|| (0..4).for_each(|key| LARGE.put(key, &"a".repeat(400_000))));
    assert_eq!(cluster.query(length(100)), 3);
}
