//! `zraft replay --deleted`: the rows and timers that calls have deleted, for an import. Those that were written again are
//! left out, since the import would replace them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::calls::explain_absence;
use super::filter::Filter;
use super::moment::progress;
use crate::cli::output::{Failure, Output, complain};
use crate::cli::service_data::export::Exporter;
use crate::description::Description;
use crate::history::{Change, Invocation, ItemId, Point, Replay, Span};
use crate::protocol::DataItem;
use crate::service::View;

/// Maximum size of the deleted items, which are kept in memory, in bytes.
const MAX_DELETED_BYTES: usize = 2 << 30;

#[derive(Default)]
pub(super) struct DeletedItems {
    /// Each with the description that the service had then.
    items: BTreeMap<ItemId, (DataItem, Option<Arc<Description>>)>,
    size_bytes: usize,
    written_again: usize,
}

impl DeletedItems {
    /// Collects what the selected calls up to `to` have deleted, and follows those items to the end of the span.
    pub(super) fn collect(replay: &mut Replay, (span, to): (&Span, Point), filter: &Filter) -> Result<Self, Failure> {
        let describe = |replay: &Replay| view(replay).map(|view| view.description().cloned().map(Arc::new));
        let (mut deleted, mut description) = (Self::default(), describe(replay)?);
        let (first, mut keys, mut progress) = (replay.index().next(), filter.keys(replay.machine()), progress(span));
        while let Some(invocation) = replay.upcoming()? {
            let is_selected =
                invocation.as_ref().is_some_and(|it| to.covers(it.index, it.time_ms) && filter.selects(it));
            // A timer that has run must not run again.
            let runs_timers = invocation.as_ref().is_some_and(Invocation::runs_timers);
            let component = replay.machine().component();
            let step = replay.step(invocation.filter(|_| is_selected || !deleted.items.is_empty()))?;
            let is_wanted = |id: &ItemId| {
                let has_run = runs_timers && matches!(id, ItemId::Timer(_));
                is_selected && !has_run && keys.contains(id) || deleted.items.contains_key(id)
            };
            let changes = step.map_or(Ok(Vec::new()), |step| step.effect.changes(&is_wanted))?;
            changes.into_iter().try_for_each(|change| deleted.add(change, description.clone()))?;
            if component != replay.machine().component() {
                description = describe(replay)?;
                filter.refresh(&mut keys, replay.machine());
            }
            progress(replay.index());
        }
        drop(progress);
        if deleted.items.is_empty() && deleted.written_again == 0 {
            let reason = explain_absence(replay, first, filter, keys)?;
            return Err(Failure::absent(format!("no deleted row was found; {reason}")));
        }
        Ok(deleted)
    }

    fn add(&mut self, change: Change, description: Option<Arc<Description>>) -> Result<(), Failure> {
        if let Some((item, _)) = self.items.remove(&change.id) {
            self.size_bytes -= item.size_bytes();
            self.written_again += 1;
        } else if let (Some(item), None) = (change.before, change.after) {
            self.size_bytes += item.size_bytes();
            self.items.insert(change.id, (item, description));
        }
        if self.size_bytes <= MAX_DELETED_BYTES {
            return Ok(());
        }
        let limit = MAX_DELETED_BYTES >> 30;
        Err(Failure::failed(format!(
            "more than {limit} GiB of rows were deleted: narrow the filters, or use --at with --export"
        )))
    }

    /// Exports the items that the `latest` state lacks, converted to its versions of the tables.
    pub(super) fn export(
        mut self,
        latest: &Replay,
        (file, table): (&Path, Option<&str>),
        output: Output,
    ) -> Result<(), Failure> {
        let view = view(latest)?;
        let mut exporter = Exporter::by_name(file, view.description(), table)?;
        for (id, (item, description)) in &self.items {
            if id.read(&view)?.is_some() {
                self.written_again += 1;
                continue;
            }
            match view.convert(latest.machine().moment(), item).map_err(Failure::failed)? {
                Some(converted) => exporter.write(view.description(), &converted)?,
                None => exporter.write(description.as_deref().or(view.description()), item)?,
            }
        }
        if self.written_again > 0 {
            let count = self.written_again;
            complain(format_args!("note: {count} of the deleted items were written again, and are left out"));
        }
        exporter.finish(latest.index(), output)
    }
}

fn view(replay: &Replay) -> Result<View, Failure> {
    let service = replay.machine().service();
    Ok(service.ok_or_else(|| Failure::usage("the cluster runs a backend, which has no rows"))?.view())
}
