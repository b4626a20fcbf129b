//! The first pass of an import, which finds mistakes before anything is written.

use std::io::Read;

use super::batches::{KeyLines, hash_of};
use super::items::{Items, Mistake};
use super::repeats::{Repeat, SpilledKeys};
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
    let mut repeat = None;
    let mut spilled = SpilledKeys::default();
    while let Some((line, ImportItem { item, condition })) = items.next()? {
        if let Some(earlier) = checked.keys.add(line, &item) {
            // A row was copied in a spreadsheet, and has kept its key.
            if items.is_csv() {
                return Err(Mistake { line, reason: format!("it has the same key as line {earlier}") });
            }
            repeat.get_or_insert(Repeat { line, earlier });
        } else if checked.keys.is_full() && repeat.is_none() {
            spilled.add(hash_of(&item), line);
        }
        checked.count += 1;
        checked.has_conditions |= condition != Condition::Always;
        checked.has_older_rows |= items.is_older_row(&item);

        progress(items.read_bytes());
        // Keeps the connection alive.
        tokio::task::coop::consume_budget().await;
    }

    let duplicate = repeat_warning(repeat, spilled).await;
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

async fn repeat_warning(found: Option<Repeat>, spilled: SpilledKeys) -> Option<String> {
    let first = if found.is_some() { Ok(found) } else { spilled.first_repeat().await };
    Some(match first.transpose()? {
        Ok(Repeat { line, earlier }) => {
            format!("line {line}: it has the same key as line {earlier}, and only the last line of a key is stored")
        }
        Err(error) => format!("cannot look for repeated keys in the whole file ({error}): make room in $TMPDIR"),
    })
}
