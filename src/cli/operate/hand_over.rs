//! `zraft hand-over`: moves a backend's state to a fresh instance.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::printable::in_line;
use crate::cli::common::progress::during;
use crate::cli::common::runtime::block_on;
use crate::protocol::HandOver;
use crate::protocol::hand_over::Steps;
use crate::server::node::parse_millis;

#[derive(Debug, Args)]
pub(in crate::cli) struct HandOverCommand {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Do not try it on a copy first, and accept that it loses whatever the backend does not save or restore.
    #[arg(long)]
    skip_trial: bool,
    /// Only try it on a copy. Exits 1 if it would fail or lose data, as an upgrade or an erasure then would.
    #[arg(long, conflicts_with = "skip_trial")]
    dry_run: bool,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl HandOverCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let admin = self.peers.admin(&self.identity.client()?);
            let steps = match (self.dry_run, self.skip_trial) {
                (true, _) => Steps::DryRun,
                (false, true) => Steps::Entry,
                (false, false) => Steps::TrialAndEntry,
            };
            let handing_over = admin.request_hand_over(steps, Duration::from_millis(self.timeout_ms));
            let hand_over = during(handing_over, async || "handing the state over".to_owned()).await?;

            let text = match &hand_over {
                HandOver::Needless => "nothing to do: the instances of a service keep no state".to_owned(),
                HandOver::Done { index } => format!("a fresh instance has taken over the state at entry {index}"),
                HandOver::Possible { unchecked } => {
                    unchecked.iter().for_each(|note| output.say(format_args!("- {}", in_line(note.as_bytes()))));
                    "dry run: nothing was changed; a fresh instance takes over the state".to_owned()
                }
                HandOver::Kept { reason } => {
                    return Err(Failure::failed(format!(
                        "the backend keeps its instance: {reason}; --skip-trial hands it over anyway"
                    )));
                }
            };
            output.result(text, &json!(hand_over));
            Ok(())
        })
    }
}

/// Says what a new seed has done to a backend's instance.
pub(in crate::cli) fn report_new_seed(cluster: impl std::fmt::Display, hand_over: &HandOver) {
    match hand_over {
        HandOver::Needless | HandOver::Possible { .. } => {}
        HandOver::Done { .. } => complain(format_args!(
            "note: the backend of {cluster} has drawn random numbers, so a fresh instance has taken over its state. What \
             it does not save was reset; --keep-instance avoids that"
        )),
        HandOver::Kept { reason } => complain(format_args!(
            "warning: the backend of {cluster} keeps its instance, so its generators still come from the old seed, and \
             can repeat secrets until `zraft hand-over`: {reason}"
        )),
    }
}
