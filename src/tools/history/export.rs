//! Exports the rows and timers of a replayed state.

use bytes::Bytes;

use super::{Filter, HistoryError, Replay};
use crate::protocol::{DataPart, DataRead};
use crate::service::StoreError;
use crate::tools::data::{Destination, Exporter};

/// Writes the items that a filter selects by table and key. The caller finishes the export.
pub(crate) fn export_state(
    replay: &Replay,
    filter: &Filter,
    destination: Destination<'_>,
    mut progress: impl FnMut(&Exporter),
) -> Result<Exporter, HistoryError> {
    let machine = replay.machine();
    let Some(service) = machine.service() else {
        return Err(HistoryError::NoRows("the cluster runs a backend, which has no rows: use --query or --save"));
    };
    let view = service.view();
    let keys = filter.keys(machine);
    if let Some(objection) = keys.objection {
        return Err(objection.into());
    }

    let mut exporter = Exporter::of_view(destination, &view, machine.applied().index, filter.table.as_deref(), false)?;
    // The sink can stop the reading only with an error of the store, so the real one is kept here.
    let mut write_error = None;
    let mut sink = |part| {
        let DataPart::Items(items) = part else { return Ok(()) };
        let written = items.iter().try_for_each(|item| exporter.write(view.description(), item));
        progress(&exporter);
        written.map_err(|error| StoreError::Host(write_error.insert(error).to_string()))
    };
    let read = keys.prefixes.into_iter().try_for_each(|(start, is_whole)| {
        let range = if filter.is_by_key() { range_of(start, is_whole) } else { DataRead::All };
        view.read_data(machine.time_ms(), &range, &mut sink)
    });

    if let Some(error) = write_error {
        return Err(HistoryError::Export(error));
    }
    read?;
    Ok(exporter)
}

fn range_of(start: Bytes, is_whole_key: bool) -> DataRead {
    if is_whole_key {
        DataRead::Keys { end: Some([&start[..], &[0]].concat().into()), start, is_reversed: false, limit: 1 }
    } else {
        DataRead::prefix(&start, u64::MAX)
    }
}
