//! `zraft backup`: saves a whole cluster to one file, and checks such files.
//!
//! [`files`] reads and writes them, [`contents`] checks and describes them, and [`restore`] is `zraft create --from`.
//! `zraft store backup` creates them from the files of a stopped node.

mod archived;
mod check;
pub(in crate::cli) mod contents;
pub(in crate::cli) mod files;
pub(in crate::cli) mod reset_time;
mod restorable;
pub(in crate::cli) mod restore;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::FutureExt as _;
use tokio::sync::mpsc;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::common::selection::{Selection, Tally};
use crate::cli::common::signals::Signals;
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::{CHUNKS_AHEAD, Target};
use crate::client::{BackupDownload, Client, ClusterAdmin};
use crate::server::node::{parse_millis, parse_size};
use crate::types::PeerId;
use crate::util::rate_limit::RateLimiter;
use crate::util::task;

/// The lowest rate limit, in bytes per second. The peer keeps its snapshot until the backup has ended.
const MIN_RATE: u64 = 1 << 20;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(in crate::cli) struct Backup {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port. The first to answer takes the
    /// backup; prefer followers.
    #[arg(required_unless_present = "pattern")]
    peers: Option<Peers>,
    /// The output file, or `-` for standard output. It replaces an existing file only once it is complete.
    #[arg(required_unless_present = "pattern")]
    file: Option<PathBuf>,
    #[command(flatten)]
    selection: Selection,
    /// With --match, the directory that gets a file NAME.backup for each cluster. Followers take the backups.
    #[arg(long, value_name = "DIR", requires = "pattern", required_unless_present = "peers")]
    dir: Option<PathBuf>,
    /// How long to wait for the backup to start, in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    /// Maximum rate in bytes per second, such as 32MiB, or 0 for no limit. At full speed a backup slows down the
    /// cluster's clients.
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, default_value = "0")]
    max_rate: u64,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Verify that a backup is intact, and print a summary. Only the backup of a stopped node is also replayed.
    Check(check::Check),
}

impl Backup {
    pub(in crate::cli) fn run(mut self, output: Output) -> Result<(), Failure> {
        match (self.command.take(), &self.peers, &self.file, &self.dir) {
            (Some(BackupCommand::Check(check)), ..) => check.run(output),
            (None, Some(peers), Some(file), None) => {
                let target = Target::open(file)?;
                block_on(async {
                    let client = self.identity.client()?;
                    self.save(&client, peers, (target, file), &RateLimiter::new(self.max_rate), output).await
                })
            }
            (None, None, None, Some(dir)) => block_on(self.save_all(dir, output)),
            _ => Err(Failure::usage("specify a peer and a file, or --match and --dir")),
        }
    }

    async fn save_all(&self, dir: &Path, output: Output) -> Result<(), Failure> {
        let client = self.identity.client()?;
        let matches = self.selection.find(&client, output).await?;
        std::fs::create_dir_all(dir)
            .map_err(|error| Failure::usage(format!("cannot create {}: {error}", dir.display())))?;

        // One at a time, because a node sends only two, and refuses more.
        let (rate, mut signals) = (RateLimiter::new(self.max_rate), Signals::listen_with_hangup()?);
        let mut tally = Tally::default();
        for cluster in &matches.clusters {
            let file = dir.join(format!("{}.backup", cluster.name));
            let saving = async {
                cluster.check_name()?;
                self.save(&client, &cluster.peers, (Target::open(&file)?, &file), &rate, cluster.output).await
            };
            tally.add(cluster, saving.await);
            if signals.received().now_or_never().is_some() {
                return Err(Failure::unfinished(format!(
                    "interrupted after {} of {} clusters",
                    tally.done,
                    matches.clusters.len()
                )));
            }
        }
        matches.report(&tally, output)
    }

    async fn save(
        &self,
        client: &Client,
        peers: &Peers,
        (target, file): (Target, &Path),
        rate: &RateLimiter,
        output: Output,
    ) -> Result<(), Failure> {
        let contents = download(&peers.admin(client), Duration::from_millis(self.timeout_ms), target, rate).await?;
        report(&contents, file, output);
        if let Some(peer) = &contents.header.peer {
            warn_if_lossy(client, peer).await;
        }
        Ok(())
    }
}

/// Takes a backup that starts within `timeout`, and verifies it while it is written.
pub(in crate::cli) async fn download(
    admin: &ClusterAdmin,
    timeout: Duration,
    target: Target,
    rate: &RateLimiter,
) -> Result<Contents, Failure> {
    let mut signals = Signals::listen_with_hangup()?;
    let download = admin.backup(timeout).await?;

    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    let writing = task::spawn_blocking(move || target.receive(chunks));
    let received = tokio::select! {
        received = receive(download, rate, sender) => received,
        () = signals.received() => Err(Failure::failed("interrupted: no backup was saved")),
    };
    // The channel is closed now, so the writer ends and removes an unfinished file.
    let written = writing.await.unwrap_or_else(|_| Err(Failure::failed("writing the backup panicked")));
    received.and(written)
}

/// A restored cluster begins with a snapshot, even if the backup has the whole log.
async fn warn_if_lossy(client: &Client, peer: &PeerId) {
    let Ok(report) = client.report(peer.node()).await else { return };
    if report.failed_trials.contains(peer.name()) {
        complain(format_args!(
            "warning: the backup has the whole instance of {peer}, but an upgrade or an export of it would fail or lose \
             data: see `zraft hand-over {peer} --dry-run`"
        ));
    }
    if report.lossy_backends.contains(peer.name()) {
        complain(format_args!(
            "warning: the snapshots of {peer} do not reproduce its backend, so a cluster from this backup lacks what \
             they leave out: see `zraft status`"
        ));
    }
}

/// Prints a summary of the backup, unless the backup itself went to standard output.
pub(in crate::cli) fn report(contents: &Contents, file: &Path, output: Output) {
    if file != Path::new("-") {
        output.result(format_args!("{}\nsaved as {}", contents.as_text(), file.display()), &contents.as_json());
    }
}

fn parse_rate(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        1..MIN_RATE => Err("a backup needs at least 1MiB a second; 0 means no limit".to_owned()),
        rate => Ok(rate),
    }
}

async fn receive(mut download: BackupDownload, rate: &RateLimiter, sender: mpsc::Sender<Bytes>) -> Result<(), Failure> {
    while let Some(chunk) = download.next().await? {
        // While this waits, flow control slows down the node.
        rate.take(chunk.len()).await;
        // The writer has failed, and reports the error itself.
        if sender.send(chunk).await.is_err() {
            break;
        }
    }
    Ok(())
}
