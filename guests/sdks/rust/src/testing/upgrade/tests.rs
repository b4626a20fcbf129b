//! Checks the order of an upgrade's steps, and what it refuses.

use crate::testing::Cluster;
use crate::{Index, Table};

type Step = Result<Option<Vec<u8>>, String>;

const EUROS: Table<u8, u32> = Table::new("prices");
const CENTS: Table<u8, u32> =
    Table::new("prices").version(2, |old| old.read::<u32>() * 100).indexed(&[&BY_CENTS, &BY_HALF]);
const BY_CENTS: Index<u32, u8, u32> = Index::on("prices.cents", &["$row"]).unique();
const BY_HALF: Index<u32, u8, u32> = Index::new("prices.half", |_, cents| cents / 2);
const COPIES: Table<u8, u32> = Table::new("copies");

fn copy(_argument: Vec<u8>, _progress: Option<Vec<u8>>) -> Step {
    EUROS.iter().for_each(|(key, euros)| COPIES.insert(key, &euros));
    Ok(None)
}

fn double(argument: Vec<u8>, _progress: Option<Vec<u8>>) -> Step {
    COPIES.update(0, |euros| *euros *= 2);
    if argument.is_empty() { Ok(None) } else { Err("no way".to_owned()) }
}

fn deduplicate(_argument: Vec<u8>, _progress: Option<Vec<u8>>) -> Step {
    CENTS.remove(1);
    Ok(None)
}

macro_rules! build {
    ($($statements:tt)*) => {{
        crate::describe! { include CENTS, COPIES; $($statements)* }
        DESCRIPTION
    }};
}

fn with_euros(prices: &[u32]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(|| (0..).zip(prices).for_each(|(key, euros)| EUROS.put(key, euros)));
    cluster
}

#[test]
fn named_migrations_run_once_in_order_and_before_conversions() {
    let mut cluster = with_euros(&[3]);
    let both = build!(migrations "copy" => copy, "double" => double;);
    assert_eq!(cluster.upgrade_to(both, b"x"), Err("double: no way".to_owned()));
    for _ in 0..2 {
        cluster.upgrade_to(both, b"").unwrap();
        assert_eq!(cluster.query(|| COPIES.get(0)), Some(6));
        assert_eq!(cluster.query(|| [CENTS.find(&BY_CENTS, 300), CENTS.find(&BY_HALF, 150)]), [Some((0, 300)); 2]);
    }
}

#[test]
#[should_panic(expected = "has version 2")]
fn a_migration_without_a_name_runs_after_conversions() {
    let _ = with_euros(&[3]).on_migration(copy).upgrade_to(build!(), b"");
}

#[test]
fn a_migration_that_has_run_keeps_its_place() {
    let mut cluster = Cluster::of(build!(migrations "copy" => copy;));
    for next in [build!(), build!(migrations "double" => double, "copy" => copy;)] {
        assert!(cluster.upgrade_to(next, b"").unwrap_err().contains("'copy' has run"));
    }
}

#[test]
fn a_migration_must_leave_neither_duplicates_nor_former_tables() {
    let mut cluster = with_euros(&[3, 3]);
    assert!(cluster.upgrade_to(build!(), b"").unwrap_err().contains("unique index 'prices.cents'"));
    let deduplicating = build!(migrations "deduplicate" => deduplicate;);
    cluster.clone().upgrade_to(deduplicating, b"").unwrap();

    cluster.run(|| Table::<u8, u8>::new("former").put(0, &0));
    assert!(cluster.upgrade_to(deduplicating, b"").unwrap_err().contains("'former' still has rows"));
}

#[test]
fn only_a_migration_without_progress_is_stopped() {
    let mut cluster = with_euros(&[1; 30]);
    let stuck = cluster.migrate(b"", |_, _| Ok(EUROS.update(0, |euros| *euros += 1).map(|()| Vec::new())));
    assert!(stuck.unwrap_err().contains("no progress"));
    assert_eq!(cluster.migrate(b"", |_, _| Ok(EUROS.clear_some(1).then(Vec::new))), Ok(30));
}
