//! `zraft replay --at`: queries or exports the state of a moment.

use std::path::Path;

use serde_json::Value;

use super::moment::Moment;
use super::query;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::using::data::export;
use crate::machine::{Caller, Kind};
use crate::tools::history::{Filter, Replay, export_state};

pub(super) fn print_answer(
    mut replay: Replay,
    caller: &Caller,
    words: &[String],
    output: Output,
) -> Result<(), Failure> {
    let moment = Moment::of(&replay);
    let answer = query::ask(replay.machine_mut(), caller, words)?;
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
    let exporter = export_state(replay, filter, export::destination(file), export::progress())?;
    export::finish(exporter, replay.index(), output)
}
