//! `zraft replay --deleted`: saves what calls have deleted, and says what an import of that will not undo.

use std::path::Path;

use super::calls::explain_absence;
use super::moment::progress;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::printable::in_line;
use crate::cli::using::data::export;
use crate::tools::history::{DeletedItems, Filter, ItemGroup, Omissions, Point, Replay, Span, Unsaved};

/// Collects what the selected calls up to `to` have deleted. Fails if that is nothing.
pub(super) fn collect(
    replay: &mut Replay,
    span: &Span,
    to: Point,
    filter: &Filter,
    has_changed: bool,
) -> Result<DeletedItems, Failure> {
    let first = replay.index().next();
    let mut keys = filter.keys(replay.machine());
    let deleted = DeletedItems::collect(replay, to, filter, &mut keys, has_changed, progress(span))?;

    report_unsaved(&deleted);
    if deleted.is_empty() {
        let reason = explain_absence(replay, first, filter, keys)?;
        return Err(Failure::absent(format!("no deleted row was found; {reason}")));
    }
    Ok(deleted)
}

fn report_unsaved(deleted: &DeletedItems) {
    let at_least = if deleted.has_uncounted() { "at least " } else { "" };
    for ((write, group), count) in deleted.count_unsaved() {
        let (verb, consequence) = match write {
            Unsaved::Changed => ("changed", "add --changed to save the earlier values too"),
            Unsaved::Created => ("created", "an import does not undo that"),
            Unsaved::Filtered => ("wrote", "--table or --key leaves that out"),
        };
        let plural = if count == 1 { "" } else { "s" };
        let items = match group {
            ItemGroup::Keys => format!("key{plural}"),
            ItemGroup::Rows(table) => format!("row{plural} of {}", in_line(table)),
            ItemGroup::Timers => format!("timer{plural}"),
        };
        complain(format_args!("note: these calls also {verb} {at_least}{count} {items}: {consequence}"));
    }
}

/// Saves the items that nothing has written since, according to the `latest` state.
pub(super) fn save(
    deleted: DeletedItems,
    latest: &Replay,
    file: &Path,
    table: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    let verb = if deleted.has_changed() { "deleted or changed" } else { "deleted" };
    let (exporter, Omissions { fields, written_again }) = deleted.export(latest, export::destination(file), table)?;

    for path in fields {
        complain(format_args!("note: the service no longer has the field {path}, so its values are left out"));
    }
    if written_again > 0 {
        complain(format_args!("note: {written_again} of the {verb} items were written again, and are left out"));
    }
    export::finish(exporter, latest.index(), output)
}
