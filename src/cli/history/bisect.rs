//! `zraft bisect`: finds the entry at which the answer of a query changed, or a script began to fail.

use std::sync::Arc;

use clap::{ArgGroup, Args};
use serde_json::{Value, json};

use super::moment::{Moment, Start, progress, state_at_start, verify};
use super::source::SourceArguments;
use super::text::{call_as_text, effect_as_text, shown};
use super::times::{parse_moment, range_end};
use super::{query, records, workspace};
use crate::cli::common::connect::ActingAs;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::units::utc;
use crate::tools::history::{Bisection, Point, Replay, Script, Workspace, bisect};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("test").args(["query", "run"]).required(true).multiple(true))]
#[command(after_help = "If the test changes back and forth, one of its changes is found. Exits 5 if there is none.")]
pub(in crate::cli) struct Bisect {
    #[command(flatten)]
    source: SourceArguments,
    /// A moment at which all was well: an entry's index, a time such as "2 hours ago", or `last-upgrade`. [default: the
    /// earliest]
    #[arg(long, value_name = "MOMENT", value_parser = Start::parse)]
    from: Option<Start>,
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
    #[command(flatten)]
    acting_as: ActingAs,
}

impl Bisect {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        query::check_caller(&self.acting_as, self.query.as_deref())?;
        let directory = workspace::private_directory()?;
        let script = self.run.clone().map(Script::new).map(Arc::new);
        let shared = script.clone();
        let result =
            workspace::run(directory.path(), move |workspace| self.search(workspace, shared.as_deref(), output));
        script.inspect(|script| script.cancel());
        result
    }

    fn search(&self, workspace: &Workspace, script: Option<&Script>, output: Output) -> Result<(), Failure> {
        let (_, span) = self.source.open(workspace, range_end(self.from.and_then(Start::point), self.to)?)?;
        let mut first_answer = None;
        let mut is_good = |replay: &mut Replay| {
            let answer = self.ask(replay)?;
            let is_as_at_first = *first_answer.get_or_insert_with(|| answer.clone()) == answer;
            script.map_or(Ok(is_as_at_first), |script| script.passes(workspace, replay, answer).map_err(Failure::from))
        };
        let from = self.from.map_or(Ok(None), |from| from.resolve(workspace, &span))?;
        let from = state_at_start(workspace, &span, from)?;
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
        verify(*replay, &span)?;
        output.result(text, &json);
        Ok(())
    }

    fn ask(&self, replay: &mut Replay) -> Result<Option<Value>, Failure> {
        self.query.as_ref().map(|words| query::ask(replay.machine_mut(), &self.acting_as.caller(), words)).transpose()
    }
}
