//! Exports a replayed state: the rows and timers of a service, or the snapshot of a backend.

use std::io;

use bytes::Bytes;

use super::{Engine, Filter, HistoryError, Replay};
use crate::backend_state::{StateError, write_json};
use crate::machine::Machine;
use crate::protocol::{DataPart, DataRead};
use crate::service::{Service, StoreError};
use crate::tools::data::{DataError, Destination, Exporter, Writer};

/// Writes the state of a backend as one line of JSON.
pub(crate) fn export_backend(
    engine: &Engine,
    mut replay: Replay,
    destination: Destination<'_>,
) -> Result<(), HistoryError> {
    let mut writer = match destination {
        Destination::File(file) => Writer::to_file(file, None)?,
        Destination::Stream(print) => Writer::to_stream(print, None),
    };
    let state = replay.backend_state(engine)?;
    drop(replay);

    write_json(state, &mut |json| writer.write_text(json).map_err(io::Error::other)).map_err(|error| {
        let advice = if matches!(error, StateError::NotDescribed) { "; read it through its queries" } else { "" };
        DataError::Failed(format!("the backend's state cannot be exported: {error}{advice}"))
    })?;
    writer.write_text("\n")?;
    Ok(writer.finish()?)
}

/// Writes the items of a machine's service that a filter selects by table and key. The caller finishes the export.
pub(crate) fn export_service(
    machine: &Machine,
    service: &Service,
    filter: &Filter,
    destination: Destination<'_>,
    mut progress: impl FnMut(&Exporter),
) -> Result<Exporter, HistoryError> {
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
