//! `zraft restore`: restores the clusters of a fleet from their archives or backups, one after another.
//!
//! The command keeps no record of its progress. `sources` says what should exist, and `existing` looks at what does.

mod existing;
mod sources;

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use wildmatch::WildMatch;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::fleet::{Via, ZoneFlag};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::common::selection::listed;
use crate::cli::common::units::utc;
use crate::cli::history::{ReadingFlags, Replayed, Restored, supported_level, workspace};
use crate::cli::operate::backup::restore::{Restore, read_corrected};
use crate::cli::operate::create::target::place;
use crate::client::Client;
use crate::client::fleet::FleetError;
use crate::machine::Machine;
use crate::protocol::MAX_PEERS;
use crate::protocol::resources::Resource;
use crate::server::workers::restoration::lineage::is_restored_at;
use crate::tools::history::{Point, Workspace};
use crate::types::{ClusterId, PeerId};
use sources::Source;

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreCommand {
    /// An archive target (a directory or s3://BUCKET/PREFIX), or a directory that `zraft backup --match` has written.
    source: PathBuf,
    /// Restore only the clusters whose names match, such as 'tenant-*'. `?` stands for one character.
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// With --match, also restore the clusters that were deleted.
    #[arg(long, requires = "pattern")]
    deleted: bool,
    /// With --match, a corrected backend that takes over the state of each cluster as in an upgrade.
    #[arg(long, value_name = "FILE", requires = "pattern")]
    backend: Option<PathBuf>,
    /// The contents of that file.
    #[arg(skip)]
    corrected: Option<Bytes>,
    /// If a restored time is ahead, set it back to this computer's clock. IDs and fencing tokens keep rising.
    #[arg(long)]
    reset_time: bool,
    /// The number of peers of each cluster. [default: as many as it had]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=MAX_PEERS as i64))]
    replicas: Option<u8>,
    #[command(flatten)]
    zones: ZoneFlag,
    /// Continue the very instance of each backend, even if it has drawn random numbers. It then keeps what it does not save,
    /// but its generators repeat the numbers that the original has drawn since.
    #[arg(long)]
    keep_instance: bool,
    #[command(flatten)]
    via: Via,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The original `was_halted` if its timers were off, or if it could send and was paused.
    Restored {
        was_halted: bool,
    },
    RestoredEarlier,
    OriginalRuns,
    Deleted,
}

impl RestoreCommand {
    pub(in crate::cli) fn run(mut self, output: Output) -> Result<(), Failure> {
        self.identity.relays = Some(self.via.nodes()?.clone());
        self.corrected = self.backend.as_deref().map(read_corrected).transpose()?;
        // If no node answers, every cluster would fail with the same error.
        let is_fleet = block_on(async {
            match self.via.fleet(&self.identity.client()?)?.nodes().await {
                Ok(_) => Ok(true),
                Err(FleetError::NoFleet(_)) => Ok(false),
                Err(error) => Err(error.into()),
            }
        })?;

        let directory = workspace::private_directory()?;
        let path = directory.path().to_owned();
        let interrupted = Failure::unfinished("interrupted: run the command again to continue");
        workspace::until_signal(move || self.restore_all(&workspace::open(path)?, is_fleet, output), interrupted)
    }

    fn restore_all(&self, workspace: &Workspace, is_fleet: bool, output: Output) -> Result<(), Failure> {
        let pattern = self.pattern.as_deref().unwrap_or("*");
        let mut outcomes = Vec::new();
        let mut halted = Vec::new();
        let mut failed = Vec::new();
        let mut is_unfinished = false;
        for (name, source) in sources::find(&self.source, &WildMatch::new(pattern))? {
            let output = output.about(&name);
            match source.and_then(|source| self.restore(workspace, &name, &source, output)) {
                Ok(Outcome::Deleted) => {}
                Ok(outcome @ Outcome::Restored { was_halted: true }) => {
                    outcomes.push(outcome);
                    halted.push(name);
                }
                Ok(outcome) => outcomes.push(outcome),
                Err(mut failure) => {
                    failure.show(output);
                    is_unfinished |= failure.is_unfinished();
                    failed.push(name);
                }
            }
        }

        let done = outcomes.len();
        let total = done + failed.len();
        if total == 0 {
            let source = self.source.display();
            return Err(Failure::absent(format!("{source} has no cluster to restore whose name matches '{pattern}'")));
        }
        if outcomes.iter().any(|outcome| *outcome != Outcome::OriginalRuns) {
            // Only a fleet can list the clusters that match.
            let clusters = if is_fleet { format!("--match '{pattern}'") } else { "NAME".to_owned() };
            output.say(format_args!(
                "restored clusters have no archive, run no timers and send nothing until you run:\n  \
                 zraft archive on {clusters}\n  \
                 zraft settings {clusters} --timers on\n  \
                 zraft outbound {clusters} --resume"
            ));
        }
        if !halted.is_empty() {
            complain(format_args!(
                "warning: the timers or the sending of {} were already off, so check why before you turn them on",
                listed(&halted)
            ));
        }

        let summary = format!("done for {done} of {total} clusters");
        if failed.is_empty() {
            output.result(summary, &json!({ "done": done, "total": total }));
            return Ok(());
        }
        let message = format!("{summary}; {} failed: fix the cause, and run the command again", listed(&failed));
        Err(if done > 0 || is_unfinished { Failure::unfinished(message) } else { Failure::failed(message) })
    }

    fn restore(&self, workspace: &Workspace, name: &str, source: &Source, output: Output) -> Result<Outcome, Failure> {
        if !self.deleted
            && let Some(deleted_at) = source.deleted_ms.map(utc)
        {
            output.result(
                format_args!("skipped, because it was deleted at {deleted_at}; `--match {name} --deleted` restores it"),
                &json!({ "outcome": "deleted", "deleted_at": deleted_at }),
            );
            return Ok(Outcome::Deleted);
        }

        let existing = block_on(async {
            let client = self.identity.connect().await?;
            existing::find(&client, &self.via.fleet(&client)?, name, source.cluster).await
        })?;
        match existing {
            None => self.create(workspace, name, source, output),
            Some(cluster) if cluster == source.cluster => {
                let json = json!({ "outcome": "running", "cluster": cluster.to_string() });
                output.result("not restored, because the original is still running", &json);
                Ok(Outcome::OriginalRuns)
            }
            Some(cluster) => {
                check_moment(workspace, cluster, source, self.corrected.as_ref())?;
                let json = json!({ "outcome": "restored_earlier", "cluster": cluster.to_string() });
                output.result("restored earlier", &json);
                Ok(Outcome::RestoredEarlier)
            }
        }
    }

    fn create(&self, workspace: &Workspace, name: &str, source: &Source, output: Output) -> Result<Outcome, Failure> {
        if let Some(warning) = &source.warning {
            complain(format_args!("{name}: warning: {warning}"));
        }

        let replayed = replay(workspace, source, self.corrected.as_ref())?;
        let original = replayed.replay.machine();
        let used = used_resources(original);
        let had_timers = original.settings().extended.timers;
        let was_paused = original.outbound().is_paused && original.endpoints().next().is_some();
        let replicas = self.replicas.map(usize::from).or(replayed.replay.voter_count());
        let (peers, supported) = block_on(async {
            let client = self.identity.connect().await?;
            let mut peers = place(&self.via.fleet(&client)?, name, replicas, self.zones, &used).await?;
            choose_coordinator(&client, &mut peers).await?;
            let supported = supported_level(&client, &peers).await;
            Ok((peers, supported))
        })?;

        let (file, Restored { moment, .. }) = replayed.save(workspace, supported, self.reset_time)?;
        let identity = self.identity.clone();
        let created = Restore {
            peers: peers.clone(),
            from: file.clone(),
            backend: None,
            changes: Vec::new(),
            identity,
            keeps_instance: self.keep_instance,
        }
        .run();
        // The next cluster needs the room. Otherwise the file is removed with the workspace.
        let _ = std::fs::remove_file(file);
        let cluster = created?.cluster;
        block_on(async { existing::wait_until_whole(&self.identity.connect().await?, &peers, cluster).await })?;

        let timers = if had_timers { "" } else { "\nthe timers of the original were off" };
        let pause = if was_paused { "\nthe sending of the original was paused" } else { "" };
        let json = json!({
            "outcome": "restored", "cluster": cluster.to_string(), "peers": peers, "restored": moment.to_json(),
            "source": source.path.display().to_string(), "had_timers": had_timers, "was_paused": was_paused,
        });
        output.result(format_args!("restored with {} peers at {moment}{timers}{pause}", peers.len()), &json);
        Ok(Outcome::Restored { was_halted: !had_timers || was_paused })
    }
}

/// Puts a peer first whose node gives the cluster an ID that shows its original. Otherwise the next run would not know it.
async fn choose_coordinator(client: &Client, peers: &mut [PeerId]) -> Result<(), Failure> {
    for at in 0..peers.len() {
        // Earlier versions report no feature level.
        if client.report(peers[at].node()).await.is_ok_and(|report| report.feature_level.is_some()) {
            peers.swap(0, at);
            return Ok(());
        }
    }
    Err(Failure::failed(format!(
        "none of the nodes of {} answers with version 0.4.0 or later: upgrade them, or use `zraft create --from`",
        Peers(peers.to_vec())
    )))
}

fn replay(workspace: &Workspace, source: &Source, corrected: Option<&Bytes>) -> Result<Replayed, Failure> {
    Replayed::open(workspace, source.path.clone(), Point::Latest, ReadingFlags::default(), corrected).map_err(
        |failure| {
            if source.path.is_file() {
                return failure;
            }
            let path = source.path.display();
            failure.with_advice(&format!("`zraft create NAME --from '{path}' --at MOMENT` tries an earlier state"))
        },
    )
}

/// What the cluster will need on its leader's node, once its archive and its sending are on again.
fn used_resources(original: &Machine) -> BTreeSet<Resource> {
    let target = original.settings().extended.archive_target;
    let mut used = BTreeSet::from_iter(target.map(|name| Resource::ArchiveTarget(name.to_string())));
    used.extend(original.endpoints().cloned().map(Resource::Endpoint));
    used.extend(original.webhooks().cloned().map(Resource::Webhook));
    used
}

/// Checks that a cluster has begun with the latest state of the source, and not with that of an older backup.
fn check_moment(
    workspace: &Workspace,
    cluster: ClusterId,
    source: &Source,
    corrected: Option<&Bytes>,
) -> Result<(), Failure> {
    let began_at = |chain| is_restored_at(cluster, source.cluster, chain);
    if source.chain.is_some_and(began_at) || began_at(replay(workspace, source, corrected)?.replay.machine().chain()) {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "it was restored earlier, but at another moment than the latest in {}: keep it, or delete it to get that state",
        source.path.display()
    )))
}
