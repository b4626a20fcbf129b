//! `zraft replay`: its flags, and which of its uses they select.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::{ArgGroup, Args};

use super::moment::{Moment, Start, state_at_end, state_at_start, verified, verify};
use super::source::SourceArguments;
use super::times::{parse_moment, range_end};
use super::{calls, compare, deleted, query, state, workspace};
use crate::cli::common::component_file::read_component;
use crate::cli::common::connect::ActingAs;
use crate::cli::common::input::bytes_of;
use crate::cli::common::output::{Failure, Output, complain};
use crate::description::UpgradeArgument;
use crate::tools::history::{Candidate, Filter, HistoryError, Point, Workspace};
use crate::wasm::Kind;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("of_moment").args(["query", "export", "save"]).conflicts_with_all(["from", "to", "with", "deleted", "function", "caller"]))]
#[command(
    after_help = "A MOMENT is an entry's index, a time such as \"2026-03-01 14:30 +01:00\" or \"10 minutes ago\", or `latest`."
)]
pub(in crate::cli) struct ReplayCommand {
    #[command(flatten)]
    source: SourceArguments,
    /// Begin with the calls at this moment, or at `last-upgrade`. [default: the earliest]
    #[arg(long, value_name = "MOMENT", value_parser = Start::parse)]
    from: Option<Start>,
    /// End with the calls at this moment. [default: latest]
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    to: Option<Point>,
    /// Instead of listing the calls, save the rows and timers that they deleted and that nothing has written since, for
    /// `zraft data import`; `-` is standard output. Exits 5 if they deleted nothing.
    #[arg(long, value_name = "FILE")]
    deleted: Option<PathBuf>,
    /// With `--deleted`, also save the earlier values of the rows and timers that the calls changed.
    #[arg(long, requires = "deleted")]
    changed: bool,

    /// Use the state as of this moment. Alone, it prints which entry that is. [default: latest]
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, conflicts_with_all = ["from", "to", "with", "deleted"],
        help_heading = "The state of a moment")]
    at: Option<Point>,
    /// Print the answer of a query: a function with its arguments, or the request for a backend.
    #[arg(long, value_name = "WORD", num_args = 1.., allow_negative_numbers = true, help_heading = "The state of a moment")]
    query: Option<Vec<String>>,
    /// Save the state as `zraft data export` does; `-` is standard output.
    #[arg(long, value_name = "FILE", help_heading = "The state of a moment")]
    export: Option<PathBuf>,
    /// Save the state as a backup.
    #[arg(long, value_name = "FILE", help_heading = "The state of a moment")]
    save: Option<PathBuf>,

    /// Run each call against this build too, on the state that the original had, and print those that differ. Exits 6 if
    /// any do.
    #[arg(long, value_name = "FILE", conflicts_with = "deleted", help_heading = "A new build")]
    with: Option<PathBuf>,
    /// Argument for the new build's migration, as for `zraft upgrade`.
    #[arg(long, value_name = "DATA", allow_hyphen_values = true, requires = "with", help_heading = "A new build")]
    migrate: Option<OsString>,
    /// Allow the loss of this data, as for `zraft upgrade`. Can be repeated.
    #[arg(long, value_name = "NAME", requires = "with", help_heading = "A new build")]
    drop: Vec<String>,
    /// Stop after this many differences; 0 for no limit. Each costs an upgrade of the state.
    #[arg(long, value_name = "N", default_value_t = 100, requires = "with", help_heading = "A new build")]
    max_differences: u64,

    #[command(flatten)]
    filter: FilterFlags,
    #[command(flatten, next_help_heading = "The caller of --query")]
    acting_as: ActingAs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Filters")]
struct FilterFlags {
    /// Only calls of this function, or of `timers`, `session-end`, `import`, `upgrade`, `settings`, `access`,
    /// `change-timer`, `responses`, `webhook` or `outbound`. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "with"])]
    function: Vec<String>,
    /// Only calls of this client, or of `anonymous`, `administrator` or `host`. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "with"])]
    caller: Vec<String>,
    /// Only rows of this table, and calls that change one.
    #[arg(long, conflicts_with_all = ["with", "query", "save"])]
    table: Option<String>,
    /// Only the row with this key in JSON, or the rows whose keys begin with these parts of a tuple, and calls that change
    /// one. A string needs no quotes. For a backend, a key that it reports as changed.
    #[arg(long, allow_hyphen_values = true, conflicts_with_all = ["with", "query", "save"])]
    key: Option<String>,
}

impl FilterFlags {
    fn to_filter(&self) -> Filter {
        Filter {
            functions: self.function.clone(),
            callers: self.caller.clone(),
            table: self.table.clone(),
            key: self.key.clone(),
        }
    }
}

impl ReplayCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        query::check_caller(&self.acting_as, self.query.as_deref())?;
        let directory = workspace::private_directory()?;
        workspace::run(directory.path(), move |workspace| {
            if self.at.is_some() || self.query.is_some() || self.export.is_some() || self.save.is_some() {
                self.use_state(workspace, output)
            } else {
                self.use_calls(workspace, output)
            }
        })
    }

    fn use_state(self, workspace: &Workspace, output: Output) -> Result<(), Failure> {
        let filter = self.filter.to_filter();
        if filter.is_by_key() && self.export.is_none() {
            return Err(Failure::usage("with --at, --table and --key select the rows for --export: add `--export -`"));
        }
        if self.save.as_ref().is_some_and(|file| file.as_os_str() == "-" || file.exists() && !file.is_file()) {
            return Err(Failure::usage("--save needs the name of a file"));
        }
        let (_, span) = self.source.open_moment(workspace, self.at.unwrap_or(Point::Latest))?;
        let mut replay = state_at_end(workspace, &span)?;
        if let Some(words) = &self.query {
            return state::print_answer(replay, &span, &self.acting_as.caller(), words, output);
        }
        if let Some(file) = &self.export {
            return state::export(workspace, verified(workspace, replay, &span)?, &filter, file, output);
        }

        let moment = Moment::of(&replay);
        // A later restore takes this as the time by which the cluster had reached the entry.
        let written = self.save.as_ref().map(|file| replay.save_unpublished(file, moment.time_ms));
        let written = written.transpose().map_err(|error| match error {
            HistoryError::Store(error) => Failure::from(error),
            error => error.into(),
        })?;
        verify(replay, &span)?;
        if let Some(file) = written {
            file.publish()?;
        }

        let saved = self
            .save
            .map(|file| {
                format!(
                    "\nsaved as {0}: restore it with `zraft create --from {0} --at latest`, so that no index repeats",
                    file.display()
                )
            })
            .unwrap_or_default();
        output.result(format_args!("{moment}{saved}"), &moment.to_json());
        Ok(())
    }

    fn use_calls(self, workspace: &Workspace, output: Output) -> Result<(), Failure> {
        let component = self.with.as_deref().map(read_component).transpose()?;
        if component.as_ref().is_some_and(|bytes| Kind::of(bytes).is_err()) {
            return Err(Failure::usage("--with needs a WebAssembly component, such as `zraft component build` writes"));
        }

        let filter = self.filter.to_filter();
        let to = range_end(self.from.and_then(Start::point), self.to)?;
        let (source, mut span) = self.source.open(workspace, to)?;
        let before = self.from.map_or(Ok(None), |from| from.resolve(workspace, &span))?.map(Point::before);

        if let Some(file) = &self.deleted {
            span.to = Point::Latest;
            let mut replay = state_at_start(workspace, &span, before)?;
            let items = deleted::collect(&mut replay, &span, to, &filter, self.changed)?;
            let replay = if span.cut_off().is_some() {
                complain("note: a gap or a recovery follows, after which only the latest state can be checked");
                // Two states might not fit in memory.
                verify(replay, &span)?;
                state::latest_state(workspace, &source)?
            } else {
                verified(workspace, replay, &span)?
            };
            return deleted::save(items, &replay, file, filter.table.as_deref(), output);
        }

        let replay = state_at_start(workspace, &span, before)?;
        let Some(component) = component else { return calls::list(replay, &span, &filter) };
        let migration = self.migrate.map(bytes_of).transpose()?.map(Bytes::from);
        let migration = UpgradeArgument { drop: self.drop, migration }.encode();
        let candidate = Candidate::new(&replay, component, migration);
        let max_differences = if self.max_differences == 0 { u64::MAX } else { self.max_differences };
        compare::run(replay, candidate, &span, max_differences, output)
    }
}
