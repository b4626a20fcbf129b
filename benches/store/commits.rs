//! Commits and entries per second of the store, compared with the raw disk and with one row for each entry.

use std::path::Path;
use std::time::Duration;

use zraft_test_support::judge::{judge, median};

use super::subjects::{Rate, RawDisk, RowPerEntry, Shape, StoreSubject};

/// How often each of the three is measured, and for how long.
const TURNS: usize = 9;
const TURN: Duration = Duration::from_millis(250);

/// Entries in the log before the measurement, since an empty tree has fewer levels.
const PRELOADED_ENTRIES: u64 = 100_000;

const ENTRY_BYTES: usize = 128;

/// Minimum fraction of the raw disk's commits per second, with one entry per commit.
const LEAST_OF_RAW: f64 = 0.75;
/// Minimum speedup over one row per entry, with 64 entries of 64 groups per commit.
const LEAST_OF_ROWS: f64 = 3.5;

/// One line of the table.
struct Line {
    shape: Shape,
    raw: RawDisk,
    store: StoreSubject,
    rows: RowPerEntry,
    turns: Vec<Turn>,
}

/// Rates that were measured in succession.
struct Turn {
    raw: Rate,
    store: Rate,
    rows: Rate,
}

/// Measures, prints the table, and returns whether the targets hold.
pub fn measure(dir: &Path) -> bool {
    let shapes = [1, 64].into_iter().flat_map(|groups| {
        [1, 64, 512].into_iter().map(move |batch| Shape { groups, batch, entry_bytes: ENTRY_BYTES })
    });
    let mut lines: Vec<Line> = shapes.map(|shape| Line::new(dir, shape)).collect();
    for _ in 0..TURNS {
        lines.iter_mut().for_each(Line::turn);
    }
    println!("Entries of {ENTRY_BYTES} bytes; medians of {TURNS} turns of {} ms.\n", TURN.as_millis());
    println!(
        "groups  entries/commit | store: commits/s  entries/s | row an entry: entries/s | raw: commits/s | store/rows  store/raw"
    );
    lines.iter().for_each(Line::print);
    println!();
    let judged: Vec<bool> = lines.iter().flat_map(Line::judge).collect();
    judged.into_iter().all(|held| held)
}

impl Line {
    fn new(dir: &Path, shape: Shape) -> Self {
        let dir = dir.join(format!("{}-{}", shape.groups, shape.batch));
        std::fs::create_dir(&dir).unwrap();
        let mut store = StoreSubject::new(&dir.join("store"), shape);
        let mut rows = RowPerEntry::new(&dir.join("rows.redb"), shape);
        let preloaded = PRELOADED_ENTRIES / shape.groups;
        (0..shape.groups).for_each(|_| store.write(preloaded));
        store.drain();
        (0..shape.groups / shape.writes()).for_each(|_| rows.commit(preloaded));
        Self { shape, raw: RawDisk::new(&dir), store, rows, turns: Vec::new() }
    }

    fn turn(&mut self) {
        let raw = self.raw.run(TURN);
        let store = self.store.run(TURN);
        let rows = self.rows.run(TURN);
        self.turns.push(Turn { raw, store, rows });
    }

    fn print(&self) {
        let median = |value: fn(&Turn) -> f64| median(self.turns.iter().map(value).collect());
        println!(
            "{:>6}  {:>14} | {:>16.0}  {:>9.0} | {:>23.0} | {:>14.0} | {:>10.2}  {:>9.2}",
            self.shape.groups,
            self.shape.batch,
            median(|turn| turn.store.commits),
            median(|turn| turn.store.entries),
            median(|turn| turn.rows.entries),
            median(|turn| turn.raw.commits),
            self.of_rows(),
            self.of_raw(),
        );
    }

    /// The median of the per-round ratios. The machine's speed is about constant within a round.
    fn of_rows(&self) -> f64 {
        median(self.turns.iter().map(|turn| turn.store.entries / turn.rows.entries).collect())
    }

    fn of_raw(&self) -> f64 {
        median(self.turns.iter().map(|turn| turn.store.commits / turn.raw.commits).collect())
    }

    fn judge(&self) -> Option<bool> {
        let Shape { groups, batch, .. } = self.shape;
        let (target, found, least) = match (groups, batch) {
            (_, 1) => ("of the raw disk's commits a second", self.of_raw(), LEAST_OF_RAW),
            (64, 64) => ("times the entries a second of a row for each", self.of_rows(), LEAST_OF_ROWS),
            _ => return None,
        };
        let target = format!("{groups} group(s), {batch} entries a commit: at least {least} {target}");
        Some(judge(&target, found, "", found >= least))
    }
}
