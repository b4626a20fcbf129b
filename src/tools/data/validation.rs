//! The first pass of an import, which finds mistakes before anything is written.

use std::io::Read;

use super::batches::KeyLines;
use super::items::{Items, Mistake};
use crate::machine::issued_at_most;
use crate::protocol::{Condition, ImportItem};
use crate::sys::clock::wall_clock_ms;

/// What the first pass has found.
#[derive(Default)]
pub(crate) struct Checked {
    pub(crate) count: u64,
    pub(crate) keys: KeyLines,
    pub(crate) has_conditions: bool,
    pub(crate) has_older_rows: bool,
    pub(crate) last_id: u64,
    pub(crate) warnings: Vec<String>,
}

/// Reads a whole file, for a cluster whose log has reached `index`. Calls `progress` with the bytes read so far.
pub(crate) async fn check(
    mut items: Items<'_, impl Read>,
    index: u64,
    mut progress: impl FnMut(u64),
) -> Result<Checked, Mistake> {
    let mut checked = Checked::default();
    let mut duplicate = None;
    while let Some((line, ImportItem { item, condition })) = items.next()? {
        if let Some(earlier) = checked.keys.add(line, &item) {
            let reason = format!("it has the same key as line {earlier}");
            // A row was copied in a spreadsheet, and has kept its key.
            if items.is_csv() {
                return Err(Mistake { line, reason });
            }
            duplicate
                .get_or_insert_with(|| format!("line {line}: {reason}, and only the last line of a key is stored"));
        }
        checked.count += 1;
        checked.has_conditions |= condition != Condition::Always;
        checked.has_older_rows |= items.is_older_row(&item);

        progress(items.read_bytes());
        // Keeps the connection alive.
        tokio::task::coop::consume_budget().await;
    }

    let last_id = items.last_id();
    let now_ms = wall_clock_ms();
    let far_ahead = (last_id > issued_at_most(0, now_ms, now_ms)).then(|| {
        format!(
            "the last_id {last_id} is far ahead of the clock, and the service continues above it: a cluster that is \
             restored to a moment before this import issues lower IDs again"
        )
    });
    // A deletion leaves no trace in the state, so only the history can show it.
    let redeleted = checked.has_conditions.then(|| {
        "the conditions of this file compare values, so it also restores a row that was written and deleted again after \
         the entry of its export: `zraft replay ARCHIVE --from ENTRY --deleted -` lists those"
            .to_owned()
    });
    let warnings = duplicate.into_iter().chain(items.warnings(index)).chain(far_ahead).chain(redeleted).collect();
    Ok(Checked { last_id, warnings, ..checked })
}
