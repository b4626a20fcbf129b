//! `zraft backup`: saves a whole cluster to one file, and checks such files.
//!
//! [`files`] reads and writes them, [`contents`] checks and describes them, and [`restore`] is `zraft create --from`.
//! `zraft store backup` creates them from the files of a stopped node.

mod archived;
mod check;
pub(in crate::cli) mod contents;
pub(in crate::cli) mod files;
mod restorable;
pub(in crate::cli) mod restore;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use tokio::sync::mpsc;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::common::signals::Signals;
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::{CHUNKS_AHEAD, Target};
use crate::client::BackupDownload;
use crate::node::{RateLimiter, parse_millis, parse_size};

/// The lowest rate limit, in bytes per second. The peer keeps its snapshot until the backup has ended.
const MIN_RATE: u64 = 1 << 20;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(in crate::cli) struct Backup {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// One or more peers, separated by commas: name@host:port. The first to answer takes the backup; prefer followers.
    #[arg(required = true)]
    peers: Option<Peers>,
    /// The output file, or `-` for standard output. It replaces an existing file only once it is complete.
    #[arg(required = true)]
    file: Option<PathBuf>,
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
    /// Verify a backup and print a summary of its contents.
    Check(check::Check),
}

impl Backup {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let (peers, file) = match (self.command, self.peers, self.file) {
            (Some(BackupCommand::Check(check)), ..) => return check.run(output),
            (None, Some(peers), Some(file)) => (peers, file),
            (None, ..) => return Err(Failure::usage("specify a peer and a file")),
        };
        let target = Target::open(&file)?;
        let contents = block_on(async {
            let mut signals = Signals::listen_with_hangup()?;
            let client = self.identity.client()?;
            let download = peers.admin(&client).backup(Duration::from_millis(self.timeout_ms)).await?;
            let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
            let writing = tokio::task::spawn_blocking(move || target.receive(chunks));
            let received = tokio::select! {
                received = receive(download, RateLimiter::new(self.max_rate), sender) => received,
                () = signals.received() => Err(Failure::failed("interrupted: no backup was saved")),
            };
            // The channel is closed now, so the writer ends and removes an unfinished file.
            let written = writing.await.unwrap_or_else(|_| Err(Failure::failed("writing the backup panicked")));
            received.and(written)
        })?;
        report(&contents, &file, output);
        Ok(())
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

async fn receive(mut download: BackupDownload, rate: RateLimiter, sender: mpsc::Sender<Bytes>) -> Result<(), Failure> {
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
