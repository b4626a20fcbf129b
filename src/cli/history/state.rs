//! `zraft replay --at`: queries or exports the state of a moment.

use std::path::Path;

use bytes::Bytes;
use serde_json::Value;

use super::moment::Moment;
use super::query;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::using::data::export;
use crate::data::Exporter;
use crate::history::Replay;
use crate::history::filter::Filter;
use crate::machine::Kind;
use crate::protocol::{DataPart, DataRead};
use crate::service::StoreError;

pub(super) fn print_answer(mut replay: Replay, words: &[String], output: Output) -> Result<(), Failure> {
    let (moment, answer) = (Moment::of(&replay), query::ask(replay.machine_mut(), words)?);
    let Some(result) = answer.get("result") else {
        return Err(Failure::failed(format!("at entry {}, the query gives {answer}", moment.index)));
    };
    let mut json = moment.to_json();
    json["result"] = result.clone();
    if !output.is_json() {
        complain(format_args!("as of {moment}"));
    }
    match (replay.machine().kind(), result) {
        (Kind::Backend, Value::String(text)) => output.result(text, &json),
        _ => output.result(result, &json),
    }
    Ok(())
}

pub(super) fn export(replay: &Replay, filter: &Filter, file: &Path, output: Output) -> Result<(), Failure> {
    let machine = replay.machine();
    let no_rows = || Failure::usage("the cluster runs a backend, which has no rows: use --query or --save");
    let (view, keys) = (machine.service().ok_or_else(no_rows)?.view(), filter.keys(machine));
    keys.objection.map_or(Ok(()), Err)?;
    let read = |(start, is_whole): (Bytes, bool)| match (filter.is_by_key(), is_whole) {
        (false, _) => DataRead::All,
        (true, false) => DataRead::prefix(&start, u64::MAX),
        (true, true) => {
            DataRead::Keys { end: Some([&start[..], &[0]].concat().into()), start, is_reversed: false, limit: 1 }
        }
    };
    let mut exporter = Exporter::of_view(export::destination(file), &view, filter.table.as_deref(), false)?;
    let (mut progress, mut failure) = (export::progress(), None);
    let mut sink = |part| {
        let DataPart::Items(items) = part else { return Ok(()) };
        let written = items.iter().try_for_each(|item| exporter.write(view.description(), item));
        progress(&exporter);
        written.map_err(|error| StoreError::Host(failure.insert(Failure::from(error)).to_string()))
    };
    let exported =
        keys.prefixes.into_iter().try_for_each(|prefix| view.read_data(machine.time_ms(), &read(prefix), &mut sink));
    exported
        .map_err(|error| failure.unwrap_or_else(|| Failure::failed(format!("the state cannot be read: {error}"))))?;
    drop(progress);
    export::finish(exporter, replay.index(), output)
}
