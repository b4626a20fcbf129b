//! Tests loops that write, with fewer and with more rows than the first page of a scan holds.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::*;
use crate::testing::Cluster;
use crate::{Index, Table, store};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    cents: i32,
    stock: u32,
}

crate::describe! {
    const ITEMS: Table<i32, Item> = Table::new("items").indexed(&[&ON_FIELDS, &COMPUTED]);
    const ON_FIELDS: Index<i32, i32, Item> = Index::on("fields", &["cents"]);
    const COMPUTED: Index<i32, i32, Item> = Index::new("computed", |_, item| item.cents);

    const TAGS: Table<i32, Vec<u8>> = Table::new("tags").indexed(&[&BY_TAG]);
    const BY_TAG: Index<u8, i32, Vec<u8>> = Index::many("tag", |_, tags| tags.clone());

    const DRAFTS: Table<i32, Item> = Table::new("drafts");
    const SUMS: Table<i32, i32> = Table::new("sums");
}

const SIZES: [i32; 2] = [4, 24];

type Row = (i32, Item);
type Items = Box<dyn DoubleEndedIterator<Item = Row>>;

/// Every kind of scan. All yield the same rows at first, because a row's price starts as its key.
const SCANS_OF_ITEMS: [fn() -> Items; 6] = [
    || Box::new(ITEMS.iter()),
    || Box::new(ITEMS.range(-5000..5000)),
    || Box::new(ITEMS.ordered_by(&ON_FIELDS)),
    || Box::new(ITEMS.by_range(&COMPUTED, -5000..5000)),
    || Box::new(ON_FIELDS.range(-5000..5000).map(|(_, id)| (id, ITEMS.get(id).unwrap()))),
    || Box::new(COMPUTED.iter().map(|(_, id)| (id, ITEMS.get(id).unwrap()))),
];

fn item(cents: i32) -> Item {
    Item { cents, stock: 0 }
}

/// Runs a loop with every scan, size and direction. `body` gets each row, and the step from one key to the next.
/// `expected` turns the rows, in the order of the scan, into those that the loop should get.
fn check(body: fn(i32, Item, i32), expected: fn(Vec<Row>) -> Vec<Row>) {
    for size in SIZES {
        let mut filled = Cluster::of(DESCRIPTION);
        for (kind, scan) in SCANS_OF_ITEMS.into_iter().enumerate() {
            for step in [1, -1] {
                let scan = || if step == 1 { scan() } else { Box::new(scan().rev()) };
                filled.run(|| {
                    ITEMS.clear();
                    (0..size).for_each(|id| ITEMS.put(id, &item(id)));

                    let expected = expected(scan().collect());
                    let seen = scan().take(2 * size as usize).inspect(|(id, item)| body(*id, *item, step));
                    assert_eq!(seen.collect::<Vec<_>>(), expected, "scan {kind}, {size} rows, step {step}");
                });
            }
        }
    }
}

fn every_other(rows: Vec<Row>) -> Vec<Row> {
    rows.into_iter().step_by(2).collect()
}

#[test]
fn a_row_that_moves_ahead_is_not_yielded_again() {
    check(|id, old, step| ITEMS.put(id, &item(old.cents + 100 * step)), |rows| rows);
    check(|id, _, step| ITEMS.update(id, |item| item.cents += 2 * step).unwrap(), |rows| rows);
    check(|id, _, step| ITEMS.insert(id + 100 * step, &item(ITEMS.take(id).unwrap().cents + 100 * step)), |rows| rows);
    // The previous row, instead of the current one.
    check(|id, _, step| _ = ITEMS.update(id - step, |item| item.cents += 100 * step), |rows| rows);
}

#[test]
fn a_new_row_is_not_yielded_even_after_a_second_write() {
    check(|id, _, step| (0..2).for_each(|_| ITEMS.put(id + 100 * step, &item(id + 100 * step))), |rows| rows);
}

#[test]
fn a_row_ahead_has_its_current_value() {
    check(
        |id, item, step| _ = ITEMS.update(id + step, |next| next.stock = item.stock + 1),
        |rows| rows.into_iter().zip(0..).map(|((id, item), stock)| (id, Item { stock, ..item })).collect(),
    );
}

#[test]
fn a_large_row_ahead_has_its_current_value() {
    Cluster::of(DESCRIPTION).run(|| {
        (0..2).for_each(|id| TAGS.put(id, &vec![1]));
        let seen = TAGS.iter().inspect(|_| TAGS.put(1, &vec![2; 600]));
        assert!(seen.eq([(0, vec![1]), (1, vec![2; 600])]));
    });
}

#[test]
fn a_removed_row_is_not_yielded() {
    check(|id, _, step| ITEMS.remove(id + step), every_other);
    check(|id, _, step| ITEMS.take(id + step).into_iter().for_each(|next| ITEMS.put(id + step, &next)), every_other);
    check(|_, _, _| ITEMS.clear(), |rows| rows[..1].to_vec());
    check(|_, _, _| assert!(!ITEMS.clear_some(1000)), |rows| rows[..1].to_vec());
}

#[test]
fn a_write_that_fails_hides_nothing() {
    check(|id, _, step| assert!(!ITEMS.put_for(id + step, &item(999), Lifetime::Until(0))), |rows| rows);
}

#[test]
fn nested_scans_begin_separately() {
    check(
        |id, _, step| {
            ITEMS.put(id + 100 * step, &item(id + 100 * step));
            assert_eq!(ITEMS.by(&ON_FIELDS, id + 100 * step).count(), 1);
        },
        |rows| rows,
    );
}

#[test]
fn an_earlier_read_does_not_make_a_new_row_look_old() {
    Cluster::of(DESCRIPTION).run(|| {
        (0..40).for_each(|id| SUMS.put(id, &id));
        let mut outer = SUMS.range(0..2);
        assert_eq!((outer.next(), SUMS.take(39)), (Some((0, 0)), Some(39)));
        assert_eq!(SUMS.iter().inspect(|_| SUMS.put(39, &0)).count(), 39);
        assert_eq!(SUMS.iter().inspect(|_| SUMS.put(40, &SUMS.get(38).unwrap())).count(), 40);
    });
}

#[test]
fn both_kinds_of_index_skip_a_row_that_moves_before_it_is_reached() {
    for index in [ON_FIELDS, COMPUTED] {
        Cluster::of(DESCRIPTION).run(|| {
            (0..40).for_each(|id| ITEMS.put(id, &item(id)));
            let seen = ITEMS.ordered_by(&index).inspect(|(id, _)| _ = ITEMS.update(id + 1, |next| next.cents += 100));
            assert!(seen.map(|(id, _)| id).eq((0..40).step_by(2)));
        });
    }
}

#[test]
fn a_row_is_yielded_once_for_each_key_that_it_had() {
    for size in SIZES {
        Cluster::of(DESCRIPTION).run(|| {
            (0..size).for_each(|id| TAGS.put(id, &vec![1, 2]));
            let seen = BY_TAG.iter().inspect(|(_, id)| TAGS.put(id, &vec![1, 2, 3]));
            assert!(seen.eq([1, 2].into_iter().flat_map(|tag| (0..size).map(move |id| (tag, id)))));
        });
    }
}

#[test]
fn a_scan_that_is_dropped_or_complete_watches_nothing() {
    Cluster::of(DESCRIPTION).run(|| {
        (0..40).for_each(|id| ITEMS.put(id, &item(id)));
        let mut complete = ITEMS.iter();
        assert_eq!(complete.by_ref().count(), 40);
        assert!(ITEMS.ordered_by(&ON_FIELDS).any(|(id, _)| ITEMS.take(id).is_some()));
        assert!(OBSERVER.get().is_none() && !HAS_CHANGES.get());
    });
}

/// Seeded numbers, from a linear congruential generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: i32) -> i32 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as i32 % end
    }
}

/// Reads or writes the row `id`. Returns its value afterwards, given the one before.
fn touch(id: i32, old: Option<Item>, dice: &mut Dice) -> Option<Item> {
    let cents = old.filter(|_| dice.below(2) == 0).map_or_else(|| dice.below(10), |old| old.cents);
    let new = Item { cents, stock: dice.below(1000) as u32 };
    match dice.below(5) {
        0 => ITEMS.get(id),
        1 => ITEMS.update(id, |item| *item = new).map(|()| new),
        2 => {
            ITEMS.remove(id);
            None
        }
        _ => {
            ITEMS.put(id, &new);
            Some(new)
        }
    }
}

/// Like [`touch`], but mostly through `store`. It also writes a row with the same key to another table.
fn touch_raw(id: i32, old: Option<Item>, dice: &mut Dice) -> Option<Item> {
    let cents = old.filter(|_| dice.below(2) == 0).map_or_else(|| dice.below(10), |old| old.cents);
    let new = Item { cents, stock: dice.below(1000) as u32 };
    DRAFTS.put(id, &new);
    let (draft_key, value) = store::scan(&range_of("drafts"), Order::Ascending, 1).entries.remove(0);
    store::delete(&draft_key);

    let key = [b"items", &draft_key[b"drafts".len()..]].concat();
    match dice.below(7) {
        0 => store::delete(&key),
        1 => store::delete_range(&Range { end: Some([&key[..], &[0]].concat()), start: key }),
        2 => store::put(&key, &value),
        3 => assert!(store::put_for(&key, &value, Lifetime::Until(u64::MAX))),
        4 => assert!(!store::put_for(&key, &value, Lifetime::Until(0))),
        _ => return touch(id, old, dice),
    }
    ITEMS.get(id)
}

#[test]
fn a_scan_from_both_ends_agrees_with_a_model_under_random_writes() {
    compare_with_model(&[0, 1, 2, 3, 4, 5], touch);
}

#[test]
fn a_scan_follows_raw_writes_too() {
    // Raw writes leave the entries of a computed index as they are.
    compare_with_model(&[0, 1, 2, 4], touch_raw);
}

/// `kinds` are positions in [`SCANS_OF_ITEMS`].
fn compare_with_model(kinds: &[usize], touch: fn(i32, Option<Item>, &mut Dice) -> Option<Item>) {
    const IDS: i32 = 120;
    for seed in 0..60 {
        let kind = kinds[seed % kinds.len()];
        let is_index = kind >= 2;
        Cluster::of(DESCRIPTION).run(|| {
            let mut dice = Dice(seed as u64);
            let mut rows: Vec<_> = (0..IDS).map(|id| touch(id, None, &mut dice)).collect();
            let mut due: VecDeque<_> = SCANS_OF_ITEMS[kind]().map(|(id, _)| id).collect();

            let mut scan = SCANS_OF_ITEMS[kind]();
            loop {
                let is_forward = dice.below(4) > 0;
                let (seen, expected) =
                    if is_forward { (scan.next(), due.pop_front()) } else { (scan.next_back(), due.pop_back()) };
                assert_eq!(seen, expected.map(|id| (id, rows[id as usize].unwrap())), "seed {seed}");
                let Some(current) = expected else { break };

                let targets = [current, dice.below(IDS)];
                for _ in 0..dice.below(6) {
                    let id = targets[dice.below(2) as usize];
                    let old = rows[id as usize];
                    let new = touch(id, old, &mut dice);
                    rows[id as usize] = new;
                    let stays = old.zip(new).is_some_and(|(old, new)| !is_index || old.cents == new.cents);
                    due.retain(|other| *other != id || stays);
                }
            }
        });
    }
}
