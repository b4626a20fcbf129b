//! The commands of `zraft archive` that talk to a cluster.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::connect::{Identity, Peers};
use crate::cli::history::parse_duration;
use crate::cli::output::{Failure, Output, complain};
use crate::cli::progress::Progress;
use crate::cli::units::{exact_time, utc};
use crate::client::Client;
use crate::node::parse_millis;
use crate::protocol::ArchiveStatus;
use crate::settings::{ExtendedSettings, Setting, TargetName};
use crate::types::{Index, PeerId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long an upload must keep failing before a command stops waiting for it.
const FAILURE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
struct Cluster {
    /// One or more peers of the cluster, separated by commas: name@host:port.
    peers: Peers,
    /// Timeout in milliseconds, for each request and for waiting for uploads.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct On {
    #[command(flatten)]
    cluster: Cluster,
    /// One of the archive_targets of the cluster's nodes. [default: the current one, or the only one that they have]
    #[arg(long, value_name = "NAME")]
    target: Option<TargetName>,
    /// How far back the archive must reach, such as 36h or 30d. [initially: 7d]
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    retention: Option<u64>,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Off {
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Status {
    #[command(flatten)]
    cluster: Cluster,
    /// First wait until every write that was acknowledged before can be restored. Exits 3 if uploads fail.
    #[arg(long)]
    wait: bool,
}

fn parse_retention(text: &str) -> Result<u64, String> {
    let (least, most) = (ExtendedSettings::MIN_ARCHIVE_RETENTION_MS, ExtendedSettings::MAX_ARCHIVE_RETENTION_MS);
    let outside = || format!("it must be between {} and {}", exact_time(least), exact_time(most));
    Some(parse_duration(text)?).filter(|ms| (least..=most).contains(ms)).ok_or_else(outside)
}

impl On {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let (cluster, client) = (&self.cluster, self.cluster.identity.client()?);
        let current = cluster.change(&client, &[]).await?.archive_target;
        let target = cluster.choose_target(&client, self.target.or(current)).await?;
        let retention = self.retention.map(Setting::ArchiveRetentionMs);
        let changes: Vec<_> = retention.into_iter().chain([Setting::ArchiveTarget(Some(target))]).collect();
        let settings = cluster.change(&client, &changes).await?;
        let status = cluster.caught_up(&client, target).await.map_err(|reason| {
            let peer = &cluster.peers;
            Failure::unfinished(format!(
                "the archive is on, but {reason}; `zraft archive status {peer}` shows its progress"
            ))
        })?;
        show(&status, &settings, output);
        Ok(())
    }
}

impl Off {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let (cluster, client) = (&self.cluster, self.cluster.identity.client()?);
        let mut text = "the archive is off".to_owned();
        if let Some(target) = cluster.change(&client, &[]).await?.archive_target {
            match cluster.caught_up(&client, target).await {
                Ok(ArchiveStatus { location, .. }) => {
                    text += &format!("; nothing expires from {} now", location.unwrap_or_default())
                }
                Err(reason) => complain(format_args!("warning: the archive lacks the last entries: {reason}")),
            }
            cluster.change(&client, &[Setting::ArchiveTarget(None)]).await?;
        }
        output.result(text, &json!({ "target": null }));
        Ok(())
    }
}

impl Status {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let (cluster, client) = (&self.cluster, self.cluster.identity.client()?);
        let settings = cluster.change(&client, &[]).await?;
        let Some(target) = settings.archive_target else {
            return Err(Failure::absent(format!(
                "the cluster has no archive: `zraft archive on {}` begins one",
                cluster.peers
            )));
        };
        let status = match self.wait {
            true => cluster
                .caught_up(&client, target)
                .await
                .map_err(|reason| Failure::unfinished(format!("the archive is behind: {reason}")))?,
            false => cluster.status(&client, target).await?,
        };
        show(&status, &settings, output);
        Ok(())
    }
}

impl Cluster {
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    async fn change(&self, client: &Client, changes: &[Setting]) -> Result<ExtendedSettings, Failure> {
        Ok(self.peers.admin(client).change_settings(changes, self.timeout()).await?.extended)
    }

    /// Any member can become the leader, so the nodes of all must have the target.
    async fn choose_target(&self, client: &Client, mut wanted: Option<TargetName>) -> Result<TargetName, Failure> {
        let membership = self.peers.admin(client).get_conf(self.timeout()).await?;
        let mut first_location = None;
        for node in membership.peers.iter().chain(&membership.joining).map(PeerId::node) {
            let targets = match client.report(node).await {
                Ok(report) => report.archive_targets,
                Err(error) => {
                    complain(format_args!("warning: cannot check that node {node} has the target: {error}"));
                    continue;
                }
            };
            let names = targets.keys().cloned().collect::<Vec<_>>().join(", ");
            let only = || names.parse().map_err(|_| Failure::usage(format!("choose a target with --target: {names}")));
            let found = match wanted {
                _ if targets.is_empty() => None,
                Some(target) => targets.get(&target.to_string()),
                None => targets.get(&wanted.insert(only()?).to_string()),
            };
            let Some(location) = found else {
                let (target, has) = (
                    wanted.map(|it| format!(" '{it}'")).unwrap_or_default(),
                    if names.is_empty() { "none" } else { &names },
                );
                return Err(Failure::failed(format!(
                    "node {node} has no archive target{target} (it has: {has}): set archive_targets on each node of the \
                     cluster, and restart them one at a time"
                )));
            };
            let (first_node, first) = first_location.get_or_insert((node, location.clone()));
            if first != location {
                complain(format_args!(
                    "warning: the target is {first} on {first_node}, and {location} on {node}: both must be the same storage"
                ));
            }
        }
        wanted.ok_or_else(|| Failure::unreachable("no node of the cluster reports its archive targets"))
    }

    /// Asks the leader. A new one takes a moment to start its archiver.
    async fn status(&self, client: &Client, target: TargetName) -> Result<ArchiveStatus, Failure> {
        let deadline = Instant::now() + self.timeout();
        loop {
            let leader = self.peers.admin(client).get_conf(self.timeout()).await?.leader;
            let status = client.report(leader.node()).await?.archives.remove(leader.name());
            match status.filter(|status| status.target == target.to_string()) {
                Some(status) => return Ok(status),
                None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                None => return Err(Failure::unfinished(format!("{leader} has not begun to archive to '{target}'"))),
            }
        }
    }

    /// Waits until the entries that the leader has applied can be restored. The error completes a sentence.
    async fn caught_up(&self, client: &Client, target: TargetName) -> Result<ArchiveStatus, String> {
        let needed = self.applied(client).await.map_err(|failure| failure.to_string())?;
        let (began, mut failing_since, mut progress) = (Instant::now(), None, Progress::begin());
        loop {
            let status = self.status(client, target).await.map_err(|failure| failure.to_string())?;
            if status.base.is_some() && status.index >= needed {
                return Ok(status);
            }
            failing_since = status.error.as_ref().and(failing_since.or(Some(Instant::now())));
            let work = if status.base.is_some() {
                "the last entries are being uploaded"
            } else {
                "its base is being uploaded"
            };
            if began.elapsed() > self.timeout() || failing_since.is_some_and(|since| since.elapsed() > FAILURE_GRACE) {
                return Err(status.error.map_or(work.to_owned(), |error| format!("its uploads fail: {error}")));
            }
            progress.show(|| work.to_owned());
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn applied(&self, client: &Client) -> Result<Index, Failure> {
        let leader = self.peers.admin(client).serving_leader(self.timeout()).await?;
        let peers = client.status(leader.node()).await?.peers;
        let applied = peers.iter().find(|peer| peer.peer == leader).map(|peer| peer.applied);
        applied.ok_or_else(|| Failure::failed(format!("{leader} has just been removed")))
    }
}

fn show(status: &ArchiveStatus, settings: &ExtendedSettings, output: Output) {
    let ArchiveStatus { target, location, index, time_ms, seal, base, lag_ms, error, .. } = status;
    let retention_ms = settings.archive_retention_ms;
    let mut lines = vec![
        format!("archive    {}", location.as_deref().unwrap_or("unknown")),
        format!("target     {target}"),
        format!("retention  {}", exact_time(retention_ms)),
    ];
    if let Some(seal) = seal {
        lines.push(format!("ends at    entry {index} of {}", utc(*time_ms)));
        lines.push(format!("seal       {seal}"));
        lines.push(format!("last base  {}", base.map_or("none yet".to_owned(), |base| format!("entry {base}"))));
    }
    lines.push(format!("lag        {:.1} s", *lag_ms as f64 / 1000.0));
    lines.extend(error.iter().map(|error| format!("ERROR      {error}")));
    let mut json = json!(status);
    json["retention_ms"] = json!(retention_ms);
    output.result(lines.join("\n"), &json);
}
