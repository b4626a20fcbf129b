//! Files of many batches, imported into a service in this process.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::component::{Budget, Fault, Moment};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::protocol::{Condition, DataPart, DataRead, ImportBatch, ImportItem};
use crate::service::{Completed, Functions, Invocation, Returned, Service, ServiceFactory, State, Transaction};
use crate::tools::data::batches::{Batches, KeyLines, Stop, Totals};

/// A component with a unique index, whose fuel suffices for a few rows at a time.
struct Desks(Arc<Interface>, Arc<Description>);

impl Functions for Desks {
    fn interface(&self) -> &Arc<Interface> {
        &self.0
    }

    fn description(&self) -> Option<&Arc<Description>> {
        Some(&self.1)
    }

    fn has_events(&self) -> bool {
        false
    }

    fn has_migration(&self) -> bool {
        false
    }

    fn run(&self, invocation: Invocation<'_>, transaction: Box<Transaction>, _: Budget) -> Result<Completed, Fault> {
        let result = match invocation {
            Invocation::Convert { rows, .. } if rows.len() <= 7 => {
                Ok(Returned::Rows(rows.iter().map(|row| Bytes::copy_from_slice(row)).collect()))
            }
            Invocation::IndexKeys { rows, .. } if rows.len() <= 3 => {
                Ok(Returned::Keys(vec![vec![Bytes::from_static(&[1])]; rows.len()]))
            }
            _ => Err("out of fuel".to_owned()),
        };
        Ok(Completed { transaction, result, fuel: 0 })
    }
}

fn description() -> Description {
    let table = json!({
        "name": "t", "key": "u32", "row": "u32",
        "indexes": [{ "name": "desk", "key": "u32", "fields": ["$row"], "unique": true }],
        "computed-indexes": [{ "name": "all", "key": "u8" }],
    });
    Description::parse(&json!({ "tables": [table] }).to_string()).unwrap()
}

fn start(rows: u32) -> Service {
    let functions = Arc::new(Desks(Arc::default(), Arc::new(description())));
    let mut service = ServiceFactory::new(functions, 1 << 20).start(Bytes::new(), State::default());
    service.set_level(FeatureLevel::NEWEST);
    import(&mut service, (0..rows).map(|key| (key, key)), Condition::Always).1.unwrap();
    service
}

fn import(
    service: &mut Service,
    rows: impl Iterator<Item = (u32, u32)>,
    condition: Condition,
) -> (Totals, Result<(), Stop>) {
    let description = description();
    let mut keys = KeyLines::default();
    let mut lines = Vec::new();
    for (line, (key, row)) in (1..).zip(rows) {
        let item = description.item_from_json(&json!({ "table": "t", "key": key, "row": row })).unwrap();
        keys.add(line, &item);
        lines.push(Ok((line, ImportItem::new(item, condition))));
    }
    let write = async |items: &[ImportItem]| {
        let batch = ImportBatch { items: items.to_vec(), ..ImportBatch::default() };
        Ok(service.import(Moment::default(), batch).unwrap().0)
    };
    Batches::new(&description, keys, write).import(lines.into_iter()).now_or_never().unwrap()
}

fn desks(service: &Service) -> Vec<Value> {
    let description = description();
    let mut rows = Vec::new();
    let mut sink = |part| {
        let DataPart::Items(items) = part else { panic!() };
        rows.extend(items.iter().map(|item| description.item_to_json(item)["row"].take()));
        Ok(())
    };
    service.view().read_data(0, &DataRead::All, &mut sink).unwrap();
    rows
}

#[test]
fn unique_keys_can_move_across_batches() {
    let moves: [fn(u32) -> u32; 4] = [|key| (key + 1) % 200, |key| 199 - key, |key| key + 1, |key| key * 7 % 200];
    for desk in moves {
        let mut service = start(200);
        let (totals, result) = import(&mut service, (0..200).map(|key| (key, desk(key))), Condition::Always);
        assert!(result.is_ok() && totals.imported == 200, "{result:?} {totals:?}");
        assert_eq!(desks(&service), (0..200).map(desk).collect::<Vec<_>>());
    }
}

#[test]
fn a_deferred_line_does_not_replace_a_later_one() {
    let mut service = start(100);
    let rows = [(0, 99)].into_iter().chain((1..99).map(|key| (key, key))).chain([(99, 500), (0, 600)]);
    import(&mut service, rows, Condition::Always).1.unwrap();
    assert_eq!(desks(&service)[0], 600);
}

#[test]
fn a_real_duplicate_names_the_other_row_and_loses_none() {
    let mut service = start(100);
    let mut refusal = |rows: Vec<_>| match import(&mut service, rows.into_iter(), Condition::Always) {
        (totals, Err(Stop::Refused(it))) if it.reason.contains("the row 99 ") => (it.line, totals.imported),
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(vec![(0, 0), (1, 99), (2, 500)]), (2, 1));
    assert_eq!(refusal((0..100).map(|key| (key, if key == 1 { 99 } else { key })).collect()), (2, 99));
    assert_eq!(desks(&service), (0..100).collect::<Vec<_>>());
}

#[test]
fn an_undo_continues_after_what_it_leaves_undone() {
    let mut service = start(2);
    let (totals, result) = import(&mut service, [(0, 7), (2, 1), (3, 3), (4, 0)].into_iter(), Condition::Absent);
    result.unwrap();
    assert_eq!((totals.imported, totals.skipped), (1, 3));
    assert_eq!(totals.skips.iter().map(|skip| skip.line).collect::<Vec<_>>(), [1, 2, 4]);
    assert_eq!(desks(&service), [0, 1, 3]);
}
