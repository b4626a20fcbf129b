//! `zraft replay`: lists calls, or exports the rows that they have deleted.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stdout};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::filter::{Filter, Keys};
use super::moment::progress;
use super::records;
use crate::cli::output::{Failure, Output, complain};
use crate::cli::service_data::export::Exporter;
use crate::description::Description;
use crate::history::{Change, Point, Replay, Span, Step};
use crate::protocol::DataItem;
use crate::types::Index;

/// Maximum size of the deleted rows that are kept in memory, in bytes.
const MAX_DELETED_BYTES: usize = 2 << 30;

/// Prints a line of JSON for each selected call.
pub(super) fn list(mut replay: Replay, span: &Span, filter: &Filter, output: Output) -> Result<(), Failure> {
    let (first, mut keys, mut count) = (replay.index().next(), filter.keys(replay.machine()), 0);
    let mut progress = Some(progress(span));
    while let Some(invocation) = replay.upcoming()? {
        let step = replay.step(invocation.filter(|invocation| filter.selects(invocation)))?;
        filter.refresh(&mut keys, replay.machine());
        progress.iter_mut().for_each(|progress| progress(replay.index()));
        let is_selected = |step: &Step| !filter.is_by_key() || step.effect.keys().iter().any(|key| keys.contains(key));
        let Some(step) = step.filter(is_selected) else { continue };
        progress.take_if(|_| stdout().is_terminal());
        let json = records::step(&step, &|key| keys.contains(key))?;
        count += 1;
        if !output.next_result(&json, &json) {
            return Ok(());
        }
    }
    drop(progress);
    if count == 0 { explain_absence(&replay, first, filter, keys) } else { Ok(()) }
}

/// A name that the service never had is more likely a typo than a question.
fn explain_absence(replay: &Replay, first: Index, filter: &Filter, keys: Keys) -> Result<(), Failure> {
    if let Some(objection) = keys.objection {
        return Err(objection);
    }
    if let Some(name) = filter.unknown_functions(replay.machine()).first() {
        let known = replay.machine().service().into_iter().flat_map(|it| it.interface().functions.keys().cloned());
        let known = known.collect::<Vec<_>>().join(", ");
        return Err(Failure::absent(format!(
            "there are no calls of '{name}', and the component's functions are: {known}"
        )));
    }
    complain(match first <= replay.index() {
        true => format!("nothing is selected among entries {first} to {}", replay.index()),
        false => format!("the range has no entries: it would begin with entry {first}"),
    });
    Ok(())
}

/// Exports the rows that the selected calls up to `to` have deleted. The replay continues to the end of its span, to
/// leave out those that were written again: an import would replace the newer rows.
pub(super) fn export_deleted(
    mut replay: Replay,
    (span, to): (&Span, Point),
    filter: &Filter,
    file: &Path,
    output: Output,
) -> Result<(), Failure> {
    let description =
        |replay: &Replay| replay.machine().service().map(|it| it.view().description().cloned().map(Arc::new));
    let mut current =
        description(&replay).ok_or_else(|| Failure::usage("the cluster runs a backend, which has no rows"))?;
    let mut deleted: BTreeMap<Bytes, (DataItem, Option<Arc<Description>>)> = BTreeMap::new();
    let (first, mut keys, mut progress) = (replay.index().next(), filter.keys(replay.machine()), progress(span));
    let (mut deleted_bytes, mut written_again) = (0, 0);
    while let Some(invocation) = replay.upcoming()? {
        let is_selected = invocation.as_ref().is_some_and(|it| to.covers(it.index, it.time_ms) && filter.selects(it));
        let component = replay.machine().component();
        let step = replay.step(invocation.filter(|_| is_selected || !deleted.is_empty()))?;
        let is_wanted = |key: &[u8]| is_selected && keys.contains(key) || deleted.contains_key(key);
        let changes = step.map_or(Ok(Vec::new()), |step| step.effect.changes(&is_wanted))?;
        for Change { key, before, after } in changes {
            if let Some((item, _)) = deleted.remove(&key) {
                (deleted_bytes, written_again) = (deleted_bytes - item.size_bytes(), written_again + 1);
            } else if let (Some(item), None) = (before, after) {
                deleted_bytes += item.size_bytes();
                deleted.insert(key, (item, current.clone()));
            }
        }
        if deleted_bytes > MAX_DELETED_BYTES {
            let limit = MAX_DELETED_BYTES >> 30;
            return Err(Failure::failed(format!(
                "more than {limit} GiB of rows were deleted: narrow the filters, or use --at with --export"
            )));
        }
        if component != replay.machine().component() {
            current = description(&replay).flatten();
            filter.refresh(&mut keys, replay.machine());
        }
        progress(replay.index());
    }
    drop(progress);
    if deleted.is_empty() && written_again == 0 {
        explain_absence(&replay, first, filter, keys)?;
    }
    let mut exporter = Exporter::by_name(file, current.as_deref(), filter.table.as_deref())?;
    deleted.values().try_for_each(|(item, description)| exporter.write(description.as_deref(), item))?;
    if written_again > 0 {
        complain(format_args!(
            "note: rows were written again after {written_again} of the deletions, which are left out"
        ));
    }
    exporter.finish(replay.index(), output)
}
