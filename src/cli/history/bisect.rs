//! `zraft bisect`: finds the entry at which the answer of a query changed, or a script began to fail.

use std::io::{Seek as _, Write as _};
use std::process::{Command, Stdio};

use clap::{ArgGroup, Args};
use serde_json::{Value, json};

use super::moment::{Moment, progress, state_at_start};
use super::source::SourceArguments;
use super::text::{call_as_text, effect_as_text, shown};
use super::times::{parse_moment, range_end};
use super::workspace::{self, COMPILED_VARIABLE, Workspace};
use super::{query, records};
use crate::cli::output::{Failure, Output};
use crate::cli::units::utc;
use crate::history::{Bisection, Point, Replay, bisect};

/// Shells exit with this code or a higher one if a command cannot be run or was killed.
const FIRST_FATAL_CODE: i32 = 126;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("test").args(["query", "run"]).required(true).multiple(true))]
#[command(after_help = "If the test changes back and forth, one of its changes is found. Exits 5 if there is none.")]
pub(in crate::cli) struct Bisect {
    #[command(flatten)]
    source: SourceArguments,
    /// A moment at which all was well: an entry's index, or a time such as "2 hours ago". [default: the earliest]
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    from: Option<Point>,
    /// A moment at which it no longer was. [default: latest]
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    to: Option<Point>,
    /// Find where the answer of this query changed: a function with its arguments, or the request for a backend.
    #[arg(long, value_name = "WORD", num_args = 1.., allow_negative_numbers = true)]
    query: Option<Vec<String>>,
    /// Find where this shell command began to exit with 1 to 125. It gets the result of --query as JSON on standard
    /// input, or else the path of a backup in ZRAFT_STATE, and the entry in ZRAFT_INDEX and ZRAFT_TIME.
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
}

impl Bisect {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let directory = workspace::private_directory()?;
        workspace::run(directory.path(), move |workspace| self.search(workspace, output))
    }

    fn search(&self, workspace: &Workspace, output: Output) -> Result<(), Failure> {
        let (_, span) = self.source.open(workspace, range_end(self.from, self.to)?)?;
        let mut first_answer = None;
        let mut is_good = |replay: &mut Replay| {
            let answer = self.ask(replay)?;
            let is_as_at_first = *first_answer.get_or_insert_with(|| answer.clone()) == answer;
            self.run.as_ref().map_or(Ok(is_as_at_first), |script| passes(script, workspace, replay, answer))
        };
        let from = state_at_start(workspace, &span, self.from)?;
        let found = bisect(&workspace.engine, &span, from, &mut is_good, &mut progress(&span))?;
        let mut replay = match (found, first_answer.flatten()) {
            (Bisection::Found(replay), _) => replay,
            (Bisection::FailsAtStart(index), answer) => {
                let answer = answer.map(|it| format!(", and the answer is {}", shown(&it))).unwrap_or_default();
                return Err(Failure::absent(format!(
                    "the test already fails at entry {index}, where the search begins{answer}: name a moment at which \
                     it passes with --from"
                )));
            }
            (Bisection::PassesAtEnd(index), Some(answer)) if self.run.is_none() => {
                let answer = shown(&answer);
                return Err(Failure::absent(format!(
                    "the answer is {answer} where the search begins, and at its end, entry {index}"
                )));
            }
            (Bisection::PassesAtEnd(index), _) => {
                return Err(Failure::absent(format!(
                    "the script still passes at entry {index}, where the search ends"
                )));
            }
        };
        let before = self.ask(&mut replay)?;
        let invocation = replay.upcoming()?.flatten();
        let step = replay.step(invocation)?;
        let Moment { index, time_ms, .. } = Moment::of(&replay);
        let call = step.map(|step| records::step(&step, &|_| true)).transpose()?;
        let mut text = match &call {
            Some(call) => format!("{}\n  {}", call_as_text(call), effect_as_text(call, "  ")),
            None => format!("entry {index} of {}, which changes no row, but advances the time", utc(time_ms)),
        };
        let mut json = json!({ "index": index.0, "time": utc(time_ms), "call": call });
        if let Some((before, after)) = before.zip(self.ask(&mut replay)?) {
            text += &format!("\nanswer before: {}\nanswer after:  {}", shown(&before), shown(&after));
            (json["before"], json["after"]) = (before, after);
        }
        output.result(text, &json);
        Ok(())
    }

    fn ask(&self, replay: &mut Replay) -> Result<Option<Value>, Failure> {
        self.query.as_ref().map(|words| query::ask(replay.machine_mut(), words)).transpose()
    }
}

/// Runs the script for a state. An answer other than a result fails without it.
fn passes(script: &str, workspace: &Workspace, replay: &mut Replay, answer: Option<Value>) -> Result<bool, Failure> {
    let Moment { index, time_ms, .. } = Moment::of(replay);
    let cannot_run = |error| Failure::failed(format!("the script cannot be run: {error}"));
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).env(COMPILED_VARIABLE, &workspace.compiled);
    command.env("ZRAFT_INDEX", index.to_string()).env("ZRAFT_TIME", utc(time_ms));
    match answer.as_ref().map(|answer| answer.get("result")) {
        Some(None) => return Ok(false),
        Some(Some(result)) => {
            let mut input = tempfile::tempfile_in(&workspace.directory).map_err(cannot_run)?;
            input.write_all(format!("{result}\n").as_bytes()).and_then(|()| input.rewind()).map_err(cannot_run)?;
            command.stdin(input);
        }
        None => {
            let file = workspace.directory.join("state.backup");
            replay.save(&file, time_ms)?;
            command.env("ZRAFT_STATE", file).stdin(Stdio::null());
        }
    }
    // Standard output is for the result.
    let status = command.stdout(std::io::stderr()).status().map_err(cannot_run)?;
    match status.code() {
        Some(code) if code < FIRST_FATAL_CODE => Ok(code == 0),
        _ => Err(Failure::failed(format!("at entry {index}, the script could not be run or was killed ({status})"))),
    }
}
