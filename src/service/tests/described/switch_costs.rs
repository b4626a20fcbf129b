//! The work of an upgrade, and what it and the handlers of events need of the quota.

use super::*;
use crate::service::Lifetime;
use crate::settings::Budgets;

fn tables(count: usize, version: u8) -> Build {
    let table = |number| {
        let index = json!({ "name": format!("i{number}"), "key": "string", "fields": ["$row"], "unique": true });
        json!({ "name": format!("t{number}"), "version": version, "key": "u8", "row": "string", "indexes": [index] })
    };
    Build::of(&json!({ "tables": (0..count).map(table).collect::<Vec<_>>(), "raw": true }))
}

fn filled() -> Replica {
    let mut replica = Replica::new(tables(1, 1));
    for key in 0..200 {
        replica.put(replica.build.item(&json!({ "table": "t0", "key": key, "row": format!("{key:>200}") }))).unwrap();
    }
    replica
}

/// Sets the quota so that the state takes this share of it.
fn fill_to(replica: &mut Replica, percent: u64) -> u64 {
    let memory_bytes = replica.service.usage().bytes * 100 / percent;
    replica.service.set_budgets(Budgets { memory_bytes, ..Budgets::default() });
    memory_bytes
}

fn written_by_upgrade(mut replica: Replica, build: &Build) -> u64 {
    let before_bytes = replica.service.state.written_bytes();
    replica.upgrade(build, &[]).unwrap();
    replica.service.state.written_bytes() - before_bytes
}

#[test]
fn the_work_of_a_switch_is_linear_in_its_tables() {
    let [few, many] = [5, 50].map(|count| written_by_upgrade(Replica::new(tables(count, 1)), &tables(count, 2)));
    assert!(many < 11 * few, "{few} and {many} bytes");
}

#[test]
fn a_conversion_writes_each_row_and_index_entry_once() {
    let once = filled().service.state.written_bytes();
    let written = written_by_upgrade(filled(), &tables(1, 2));
    assert!(written < once * 11 / 10, "{once} and {written} bytes");
}

#[test]
fn the_plan_estimates_the_wait_and_includes_the_indexes() {
    let mut replica = filled();
    assert_eq!(replica.plan(&tables(1, 1), &[]), UpgradePlan::default());
    let changes = replica.plan(&tables(1, 2), &[]).changes;
    assert!(changes[1].starts_with("the index i0 is rebuilt, while calls wait"), "{changes:?}");
    assert_eq!(changes[2..], ["calls wait for less than a second (rows to process: 200)"]);

    replica.build.fuel = 10_000_000_000;
    replica.restart();
    let changes = replica.plan(&Build { migration: Some(|_| Ok(())), ..tables(1, 2) }, &[]).changes.concat();
    assert!(changes.contains("wait for roughly 10 s") && changes.contains("adds roughly 20 s"), "{changes}");
}

#[test]
fn the_quota_applies_to_the_result_of_an_upgrade() {
    let small: Migration = |store| store.put("key", "value".into());
    let large: Migration = |store| store.put("key", vec![0; 50_000].into());
    for (migration, fits) in [(None, true), (Some(small), true), (Some(large), false)] {
        let mut replica = filled();
        let quota_bytes = fill_to(&mut replica, 73);
        let refusal = replica.upgrade(&Build { migration, ..tables(1, 2) }, &[]).err();
        assert_eq!(refusal.map(|reason| reason.contains("the state is full")), (!fits).then_some(true));
        assert!(replica.service.usage().bytes <= quota_bytes);
    }

    let mut replica = filled();
    fill_to(&mut replica, 110);
    replica.upgrade(&tables(1, 1), &[]).unwrap();
}

/// Writes 40 bytes, which is more than a timer here takes, but less than the record of its failure.
fn writing_handler() -> Build {
    let events: Handler = |event, store| {
        let name = if let Invocation::Timer { name, .. } = event { name } else { "ended" };
        store.put(format!("{name:>39}"), Bytes::new()).map(|()| None)
    };
    Build { events: Some(events), ..tables(1, 1) }
}

#[test]
fn timers_whose_failures_have_filled_the_state_drain_after_the_fix() {
    let mut replica = filled();
    replica.call(|store| (0..400).try_for_each(|id| store.set_timer(&id.to_string(), 0, Bytes::new()))).unwrap();
    let quota_bytes = fill_to(&mut replica, 90);
    replica.wait(1);
    assert!(replica.service.usage().bytes > quota_bytes);

    replica.upgrade(&writing_handler(), &[]).unwrap();
    replica.wait(1);
    assert_eq!(replica.service.usage().timers, 0);
    assert!(replica.service.usage().bytes <= quota_bytes);
}

#[test]
fn a_handler_in_a_full_state_can_write_only_what_its_event_has_freed() {
    for (freed_bytes, fits) in [(0, false), (30, true)] {
        let mut replica = Replica::new(writing_handler());
        let data = Bytes::from(vec![0; freed_bytes]);
        replica.service.open_session(1).unwrap();
        replica.call(|store| store.put_for("k".into(), data.clone(), Lifetime::Session(1))).unwrap();
        replica.call(|store| store.set_timer("t", 0, data)).unwrap();
        fill_to(&mut replica, 1_000);

        replica.service.expire_session(replica.at, 1).unwrap();
        replica.wait(1);
        // The retry cannot spend the record of the failure.
        replica.wait(1_000);
        let written = replica.items().iter().filter(|item| matches!(item, DataItem::Key { .. })).count();
        assert_eq!(written, if fits { 2 } else { 0 });
    }
}
