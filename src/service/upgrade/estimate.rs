//! Estimates how long calls wait at the switch of an upgrade that was prepared.
//!
//! It counts the rows that the switch passes over. What a row costs in the component depends on its size and, by a factor
//! of a hundred, on the language. The node does not have the new component yet, so the current one rewrites a sample.

use std::time::Duration;

use super::leftovers;
use super::plan::{Migrations, Plan, Rows, TablePlan};
use crate::component::Budget;
use crate::service::call::component::Component;
use crate::service::call::overlay::Overlay;
use crate::service::state::layout::{self, DATA, TIMER};
use crate::service::{CallContext, Completed, Invocation, KeyRange, Order, State, StoreError, Transaction};

/// Counting stops after this many bytes of keys and values, in all tables together. That takes a few seconds.
const MAX_COUNTED_BYTES: u64 = 256 << 20;

const SAMPLE_ROWS: usize = 100;

/// The fuel for a row if the component cannot rewrite a sample.
const DEFAULT_ROW_FUEL: u64 = 20_000;

const FUEL_PER_NANOSECOND: u64 = 2;

/// The host's time to write or delete a row or an entry of an index, and for each byte of a row.
const ENTRY_NANOSECONDS: u64 = 4_000;
const BYTE_NANOSECONDS: u64 = 10;

/// What the switch does for each row of a table.
#[derive(Clone, Copy, Default)]
struct Work {
    /// How often the component reads the row.
    passes: usize,
    /// How many entries the host changes.
    entries: usize,
}

struct Estimate<'a> {
    current: &'a Component,
    state: &'a State,
    counted_bytes: u64,
    /// The rows and timers that the host's own steps pass over, and their time.
    rows: u64,
    steps: Duration,
    /// The time to rewrite each row once, if a migration runs.
    migration: Option<Duration>,
}

/// Returns the sentences for the plan. There are none if the switch has no rows to pass over.
pub(super) fn wait(plan: &Plan<'_>, current: &Component, state: &State) -> Result<Vec<String>, StoreError> {
    let migration = plan.migrates().then_some(Duration::ZERO);
    let mut estimate = Estimate { current, state, counted_bytes: 0, rows: 0, steps: Duration::ZERO, migration };

    let one_entry = Work { passes: 0, entries: 1 };
    for (kind, group) in plan.leftovers(state)? {
        estimate.add(kind, &group.name, &group.range, one_entry)?;
    }
    for range in &plan.cleared_timers {
        estimate.add(TIMER, "", range, one_entry)?;
    }

    let timers = plan.checked_timers.iter().map(|kind| (TIMER, &kind.name, one_entry));
    let tables = plan.tables.iter().map(|table| (DATA, &table.table.name, Work::of(table, &plan.migrations)));
    let mut groups: Vec<_> = timers.chain(tables).filter(|(.., work)| work.entries > 0 || plan.migrates()).collect();
    // The work that is certain is counted first.
    groups.sort_by_key(|(.., work)| work.entries == 0);
    for (kind, name, work) in groups {
        if let Some(group) = leftovers::group(state, kind, name)? {
            estimate.add(kind, name, &group.range, work)?;
        }
    }
    Ok(estimate.sentences())
}

impl Work {
    fn of(plan: &TablePlan<'_>, migrations: &Migrations<'_>) -> Self {
        let is_converted = plan.rows == Rows::Converted || plan.rows == Rows::Checked && plan.table.version > 1;
        let rows = match plan.rows {
            Rows::Cleared => return Self { passes: 0, entries: 1 },
            _ if is_converted => Self { passes: 1, entries: 1 + plan.table.indexes.len() },
            _ if plan.loses_fields() => Self { passes: 1, entries: 1 },
            _ => Self::default(),
        };
        let rebuilds = plan.rebuilt.len() * if matches!(migrations, Migrations::Named(_)) { 2 } else { 1 };
        Self { passes: rows.passes + rebuilds, entries: rows.entries + rebuilds }
    }
}

impl Estimate<'_> {
    fn add(&mut self, kind: u8, name: &str, range: &KeyRange, work: Work) -> Result<(), StoreError> {
        let (rows, bytes) = self.count(&layout::inside(kind, range))?;
        let table = self.current.description.as_ref().and_then(|it| it.table(name)).filter(|_| kind == DATA);
        let sampled = if table.is_some() { self.row_fuel(name, range)? } else { None };
        let pass_ns = rows * sampled.unwrap_or(DEFAULT_ROW_FUEL) / FUEL_PER_NANOSECOND + bytes * BYTE_NANOSECONDS;
        let time = |Work { passes, entries }| {
            Duration::from_nanos(pass_ns) * passes as u32
                + Duration::from_nanos(rows * ENTRY_NANOSECONDS) * entries as u32
        };

        if work.entries > 0 {
            self.rows += rows;
            self.steps += time(work);
        }
        if let Some(migration) = self.migration.as_mut().filter(|_| kind == DATA) {
            *migration += time(Work { passes: 2, entries: 1 + table.map_or(0, |table| table.indexes.len()) });
        }
        Ok(())
    }

    /// The number of entries in a range, and their size.
    fn count(&mut self, range: &KeyRange) -> Result<(u64, u64), StoreError> {
        let before_bytes = self.counted_bytes;
        let mut rows = 0;
        for entry in self.state.entries(range, Order::Ascending) {
            if self.counted_bytes >= MAX_COUNTED_BYTES {
                break;
            }
            let (key, value) = entry?;
            self.counted_bytes += (key.len() + value.len()) as u64;
            rows += 1;
        }
        Ok((rows, self.counted_bytes - before_bytes))
    }

    /// The fuel that the current component needs to read and write a row, unless it fails.
    fn row_fuel(&self, table: &str, range: &KeyRange) -> Result<Option<u64>, StoreError> {
        let (sample, _) = Overlay::new(self.state.clone()).piece(range, SAMPLE_ROWS)?;
        let rows: Vec<_> = sample.iter().map(|(_, row)| &row[..]).collect();
        let context =
            CallContext { config: self.current.config.clone(), level: self.current.level, ..CallContext::default() };
        let transaction = Transaction::query(self.state.clone(), context);
        Ok(
            match self.current.functions.run(
                Invocation::Convert { table, rows: &rows },
                transaction,
                Budget::Configured,
            ) {
                Ok(Completed { result: Ok(_), fuel, .. }) => fuel.checked_div(rows.len() as u64),
                _ => None,
            },
        )
    }

    fn sentences(&self) -> Vec<String> {
        let is_partial = self.counted_bytes >= MAX_COUNTED_BYTES;
        let bound = if is_partial { "at least" } else { "roughly" };
        let show = |time: Duration| match time.as_secs_f64().round() as u64 {
            0 if !is_partial => "less than a second".to_owned(),
            seconds @ 0..120 => format!("{bound} {seconds} s"),
            seconds => format!("{bound} {} min", seconds / 60),
        };

        let mut sentences = Vec::new();
        if self.rows > 0 {
            sentences.push(format!("calls wait for {} (rows to process: {})", show(self.steps), self.rows));
        }
        if let Some(time) = self.migration.filter(|time| !time.is_zero()) {
            sentences.push(format!("a migration that rewrites every row once adds {} to the wait", show(time)));
        }
        if is_partial {
            let percent = 100 * self.counted_bytes / self.state.size_bytes().max(1);
            sentences.push(format!("the estimate has stopped counting after {percent}% of the state"));
        }
        sentences
    }
}
