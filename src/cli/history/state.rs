//! `zraft replay --at`: queries or exports the state of a moment.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::moment::{Moment, state_at_end, verified, verify};
use super::query;
use super::source::latest_span;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::using::data::export;
use crate::machine::{Caller, Kind};
use crate::tools::data::{Destination, Format};
use crate::tools::history::{Filter, Replay, Source, Span, Workspace, export_backend, export_service};

pub(super) fn print_answer(
    mut replay: Replay,
    span: &Span,
    caller: &Caller,
    words: &[String],
    output: Output,
) -> Result<(), Failure> {
    let (moment, kind) = (Moment::of(&replay), replay.machine().kind());
    let answer = query::ask(replay.machine_mut(), caller, words)?;
    verify(replay, span)?;

    let Some(result) = answer.get("result") else {
        return Err(Failure::failed(format!("at entry {}, the query gives {answer}", moment.index)));
    };
    let mut json = moment.to_json();
    json["result"] = result.clone();
    if !output.is_json() {
        complain(format_args!("as of {moment}"));
    }
    match (kind, result) {
        (Kind::Backend, Value::String(text)) => output.result(text, &json),
        _ => output.result(result, &json),
    }
    Ok(())
}

/// Exports the whole state at the end of a backup.
pub(in crate::cli) fn export_backup(
    workspace: &Workspace,
    backup: PathBuf,
    file: &Path,
    output: Output,
) -> Result<(), Failure> {
    let replay = latest_state(workspace, &Source::Backup(backup))?;
    export(workspace, replay, &Filter::default(), file, output)
}

/// Restores and verifies the state at the end of a source.
pub(super) fn latest_state(workspace: &Workspace, source: &Source) -> Result<Replay, Failure> {
    let span = latest_span(source)?;
    verified(workspace, state_at_end(workspace, &span)?, &span)
}

pub(super) fn export(
    workspace: &Workspace,
    replay: Replay,
    filter: &Filter,
    file: &Path,
    output: Output,
) -> Result<(), Failure> {
    let (index, destination) = (replay.index(), export::destination(file));
    if let Some(service) = replay.machine().service() {
        let exporter = export_service(replay.machine(), service, filter, destination, export::progress())?;
        return export::finish(exporter, index, output);
    }

    export::check_for_backend(filter.is_by_key(), Format::of_file(file))?;
    export_backend(&workspace.engine, replay, destination)?;
    let text = format!("exported the state as of entry {index}");
    match destination {
        Destination::File(_) => output.result(text, &json!({ "index": index.0 })),
        Destination::Stream(_) => complain(text),
    }
    Ok(())
}
