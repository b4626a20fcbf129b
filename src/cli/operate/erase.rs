//! `zraft erase`: removes deleted data from a cluster's logs and snapshots, and lists where it can remain.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::progress::during;
use crate::cli::common::runtime::block_on;
use crate::cli::common::units::{size, utc};
use crate::client::{Erasure, PeerErasure, RetainedArchive};
use crate::protocol::{HandOver, Retained, RetainedStream};
use crate::server::node::parse_millis;

#[derive(Debug, Args)]
pub(in crate::cli) struct Erase {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Confirm that the peers discard their past calls, what the component has logged, and what a backend does not save.
    #[arg(long)]
    yes: bool,
    /// Timeout in milliseconds for each step, such as the snapshots or the base.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Erase {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        if !self.yes {
            return Err(Failure::usage(format!(
                "this keeps the current data of {}, and discards its past calls and what its component has logged; a \
                 backend pauses its writes, and loses what it does not save; only an archive or an earlier backup can \
                 then undo a deletion; add --yes to confirm",
                self.peers
            )));
        }
        block_on(async {
            let admin = self.peers.admin(&self.identity.client()?);
            let erasing = admin.erase(Duration::from_millis(self.timeout_ms));
            let erasure = during(erasing, async || "erasing".to_owned()).await?;

            let mut json = json!(erasure);
            json["complete"] = json!(erasure.is_complete());
            output.result(describe(&erasure), &json);
            if !erasure.is_complete() {
                return Err(Failure::unfinished(
                    "the erasure is incomplete: fix what has failed, and run the command again",
                ));
            }
            Ok(())
        })
    }
}

fn describe(erasure: &Erasure) -> String {
    let mut lines = Vec::new();
    if let HandOver::Done { index } = erasure.hand_over {
        lines.push(format!("instance  a fresh one has taken over the backend's state at entry {index}"));
    }
    for PeerErasure { peer, error, .. } in &erasure.peers {
        lines.push(match error {
            None => format!("trimmed   {peer} has no entry or snapshot from before entry {}", erasure.index),
            Some(error) => format!("FAILED    {peer} can still have older data: {error}"),
        });
    }
    if erasure.has_new_base {
        lines.push("base      the archive has a new base".to_owned());
    }
    lines.extend(erasure.errors.iter().map(|error| format!("FAILED    {error}")));

    let in_state = describe_retained(&erasure.retained);
    if !in_state.is_empty() {
        lines.push("\nThese can still have deleted data, and are part of new backups:".to_owned());
        lines.extend(in_state);
    }

    lines.push("\nOlder data stays in:".to_owned());
    for RetainedArchive { location, oldest_ms } in &erasure.archives {
        let since = oldest_ms.map(|ms| format!(", which reaches back to {}", utc(ms))).unwrap_or_default();
        lines.push(format!("archive   {location}{since}"));
    }
    for PeerErasure { peer, snapshot_copies, .. } in &erasure.peers {
        lines.extend(snapshot_copies.iter().map(|path| format!("snapshot  {path} on {}", peer.node())));
    }
    lines.push("others    earlier backups, the nodes' output, and free space in files and on disks".to_owned());
    lines.join("\n")
}

fn describe_retained(retained: &Retained) -> Vec<String> {
    let Retained { streams, replies, replies_expire_ms, sessions, timers, .. } = retained;
    let mut lines = Vec::new();
    for RetainedStream { name, after, size_bytes } in streams {
        lines.push(format!("events    {} in the stream {name}, from after entry {after}", size(*size_bytes)));
    }
    if let Some(expire_ms) = replies_expire_ms {
        lines.push(format!("replies   {replies} kept for request IDs; the last expires at {}", utc(*expire_ms)));
    }
    if *sessions > 0 {
        lines.push(format!("sessions  {sessions} with replies that stay until the session writes again or ends"));
    }
    if *timers > 0 {
        lines.push(format!("timers    {timers}, including pending requests and webhooks; `zraft timers` lists them"));
    }
    lines
}
