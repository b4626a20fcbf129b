//! `zraft replay --deleted`: the rows that calls have deleted, for an import. Rows that were written again are left out,
//! since the import would replace them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::calls::explain_absence;
use super::filter::Filter;
use super::moment::progress;
use crate::cli::output::{Failure, Output, complain};
use crate::cli::service_data::export::Exporter;
use crate::description::Description;
use crate::history::{Change, Point, Replay, Span, read_item};
use crate::protocol::DataItem;
use crate::types::Index;

/// Maximum size of the deleted rows, which are kept in memory, in bytes.
const MAX_DELETED_BYTES: usize = 2 << 30;

#[derive(Default)]
pub(super) struct DeletedRows {
    /// Each with the description that the service had then.
    rows: BTreeMap<Bytes, (DataItem, Option<Arc<Description>>)>,
    size_bytes: usize,
    written_again: usize,
    /// The last entry that was checked, and the description there.
    index: Index,
    description: Option<Arc<Description>>,
}

impl DeletedRows {
    /// Collects what the selected calls up to `to` have deleted, and follows those rows to the end of the span.
    pub(super) fn collect(mut replay: Replay, (span, to): (&Span, Point), filter: &Filter) -> Result<Self, Failure> {
        if replay.machine().service().is_none() {
            return Err(Failure::usage("the cluster runs a backend, which has no rows"));
        }
        let description = |replay: &Replay| replay.machine().service()?.view().description().cloned().map(Arc::new);
        let mut deleted = Self { description: description(&replay), ..Self::default() };
        let (first, mut keys, mut progress) = (replay.index().next(), filter.keys(replay.machine()), progress(span));
        while let Some(invocation) = replay.upcoming()? {
            let is_selected =
                invocation.as_ref().is_some_and(|it| to.covers(it.index, it.time_ms) && filter.selects(it));
            let component = replay.machine().component();
            let step = replay.step(invocation.filter(|_| is_selected || !deleted.rows.is_empty()))?;
            let is_wanted = |key: &[u8]| is_selected && keys.contains(key) || deleted.rows.contains_key(key);
            let changes = step.map_or(Ok(Vec::new()), |step| step.effect.changes(&is_wanted))?;
            changes.into_iter().try_for_each(|change| deleted.add(change))?;
            if component != replay.machine().component() {
                deleted.description = description(&replay);
                filter.refresh(&mut keys, replay.machine());
            }
            progress(replay.index());
        }
        drop(progress);
        if deleted.rows.is_empty() && deleted.written_again == 0 {
            explain_absence(&replay, first, filter, keys)?;
        }
        Ok(Self { index: replay.index(), ..deleted })
    }

    fn add(&mut self, Change { key, before, after }: Change) -> Result<(), Failure> {
        if let Some((item, _)) = self.rows.remove(&key) {
            self.size_bytes -= item.size_bytes();
            self.written_again += 1;
        } else if let (Some(item), None) = (before, after) {
            self.size_bytes += item.size_bytes();
            self.rows.insert(key, (item, self.description.clone()));
        }
        if self.size_bytes <= MAX_DELETED_BYTES {
            return Ok(());
        }
        let limit = MAX_DELETED_BYTES >> 30;
        Err(Failure::failed(format!(
            "more than {limit} GiB of rows were deleted: narrow the filters, or use --at with --export"
        )))
    }

    /// Leaves out the rows that a later state has.
    pub(super) fn leave_out_existing(&mut self, later: &Replay) -> Result<(), Failure> {
        let Some(view) = later.machine().service().map(|service| service.view()) else { return Ok(()) };
        for (key, row) in std::mem::take(&mut self.rows) {
            match read_item(&view, &key)? {
                Some(_) => self.written_again += 1,
                None => drop(self.rows.insert(key, row)),
            }
        }
        self.index = later.index();
        Ok(())
    }

    pub(super) fn export(self, file: &Path, table: Option<&str>, output: Output) -> Result<(), Failure> {
        let mut exporter = Exporter::by_name(file, self.description.as_deref(), table)?;
        self.rows.values().try_for_each(|(item, description)| exporter.write(description.as_deref(), item))?;
        if self.written_again > 0 {
            complain(format_args!(
                "note: {} of the deleted rows were written again, and are left out",
                self.written_again
            ));
        }
        exporter.finish(self.index, output)
    }
}
