//! `zraft component check`: tests a component against the rules for all components.

mod report;

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;

use crate::cli::common::component_file::read_component;
use crate::cli::common::input::bytes_of;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::compile;
use crate::description::UpgradeArgument;
use crate::server::node::parse_size;
use crate::settings::{Budgets, Settings};
use crate::tools::check::{self, Earlier, Plan, read_samples};

const SAMPLES_HELP: &str = "\
The file of samples has one step per line. Empty lines and lines that begin with # are ignored.
  write DATA               send a command
  session NAME             open a session with this name
  ephemeral NAME DATA      send an ephemeral command in this session; opens it if necessary
  end NAME                 end the session
  query DATA               send a query
  wait MS                  let this many milliseconds pass, and run a backend's timers
  skip MS                  the same, but leave the timers waiting
  user NAME                send the following steps as this user; a session keeps its first caller
  anonymous, admin         send them as an anonymous caller, or as an administrator
DATA is the rest of the line: plain text, or bytes as hex:00ff or base64:AP8=. Each of the first four steps, and each
timer, becomes a log entry, with indexes from 1. For a service, DATA is a function with its arguments as JSON:
hold [\"rustconf\", 2]

If a service has a description, calls must follow it. With --from, a sample needs to fit only one of the two components.

Without samples, commands and queries are random bytes. A backend with typed messages refuses almost all of them, so
such a check only shows that it survives invalid input. The functions of a service get random arguments of their types.";

#[derive(Debug, Args)]
#[command(after_help = SAMPLES_HELP)]
pub(in crate::cli) struct Check {
    /// The component: a file, or the name of a bundled one such as `kv`.
    file: PathBuf,
    /// Configuration string for the component.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    config: String,
    /// File with sample messages that the component understands. Its format is described below.
    #[arg(long, value_name = "FILE")]
    samples: Option<PathBuf>,
    /// An earlier component: a file, or the name of a bundled one. Checks that the new component takes over its state,
    /// as in `zraft upgrade`. Fails if a call panics only after the upgrade, and prints the calls whose answers
    /// or writes differ.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Exit 6 if a hand-over would lose data. With --from, also if any call differs from the earlier component's, as
    /// `zraft replay --with` does, or if a backend loses its timers.
    #[arg(long)]
    deny_differences: bool,
    /// The argument for the migration, as with `zraft upgrade`.
    #[arg(long, value_name = "DATA", requires = "from", allow_hyphen_values = true)]
    migrate: Option<OsString>,
    /// Let the upgrade delete a table, a kind of timer or a field (`table.field`), as with `zraft upgrade`. Can be
    /// repeated.
    #[arg(long, value_name = "NAME", requires = "from")]
    drop: Vec<String>,
    /// Number of random steps: drawn from the samples, after all of them have run in order, or random bytes without
    /// samples.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    steps: usize,
    /// Seed for the random steps, batches and snapshot chunks.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Fuel budget for a command.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().apply_fuel)]
    apply_fuel: u64,
    /// Fuel budget for a query.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().query_fuel)]
    query_fuel: u64,
    /// Fuel budget for starting an instance, and for each chunk of a snapshot.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().chunk_fuel)]
    chunk_fuel: u64,
    /// Linear memory of an instance in bytes.
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>, default_value_t = Budgets::default().memory_bytes)]
    memory_bytes: u64,
}

impl Check {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let component = read_component(&self.file)?;
        let plan = self.plan()?;
        let report = check::run(&component, &plan, compile::compiler()?)?;
        output.result(report::as_text(&report, &self.file), &report::as_json(&report, &self.file));

        let broken = report.broken();
        if broken > 0 {
            return Err(Failure::failed(format!("{broken} of {} rules are broken", report.rules().count())));
        }

        let difference = match report.differing_calls() {
            0 if report.loses_timers() => "the builds differ in their timers".to_owned(),
            0 if report.hand_overs.loss.is_some() => "an upgrade would lose data".to_owned(),
            0 => return Ok(()),
            differing => format!("the builds differ in {differing} of the calls"),
        };
        if self.deny_differences {
            return Err(Failure::different(difference).shown());
        }
        complain(format_args!("warning: {difference}; with --deny-differences, that fails the check"));
        Ok(())
    }

    fn plan(&self) -> Result<Plan, Failure> {
        let Self { apply_fuel, query_fuel, chunk_fuel, memory_bytes, .. } = *self;
        let budgets = Budgets { apply_fuel, query_fuel, chunk_fuel, memory_bytes };
        let settings = Settings { budgets, ..Settings::default() };
        settings.check().map_err(|error| Failure::usage(error.to_string()))?;
        let samples = self.samples.as_deref().map(read_samples).transpose()?;

        let migration = self.migrate.clone().map(bytes_of).transpose()?.map(Bytes::from);
        let migration = UpgradeArgument { drop: self.drop.clone(), migration }.encode();
        let earlier = self.from.as_ref().map(|path| read_component(path)).transpose()?;
        let earlier = earlier.map(|component| Earlier { component, migration });

        let config = Bytes::from(self.config.clone());
        Ok(Plan { config, settings, samples, earlier, steps: self.steps, seed: self.seed })
    }
}
