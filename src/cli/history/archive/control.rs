//! The commands of `zraft archive` that talk to a cluster.

use std::path::{Component, Path};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::retention::warn_of_expiry;
use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::input::confirm;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress::Progress;
use crate::cli::common::selection::Selection;
use crate::cli::common::units::{exact_time, utc};
use crate::cli::history::parse_duration;
use crate::client::{ArchiveRequestError, Client, ClusterAdmin};
use crate::protocol::ArchiveStatus;
use crate::server::node::parse_millis;
use crate::settings::{ExtendedSettings, Setting, TargetName};
use crate::types::{Index, PeerId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long `zraft delete` looks for a leader with an archive. The deletion reports a missing leader by itself.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the uploads of a leader of version 0.2.0 must keep failing before a command stops waiting for them.
const FAILURE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
struct Clusters {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    #[arg(required_unless_present = "pattern")]
    peers: Option<Peers>,
    #[command(flatten)]
    selection: Selection,
    /// Timeout in milliseconds, for each request and for waiting for uploads.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

/// One of them.
struct Cluster {
    peers: Peers,
    client: Client,
    timeout: Duration,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct On {
    #[command(flatten)]
    clusters: Clusters,
    /// One of the archive_targets of the cluster's nodes. [default: the current one, or the only one that they have]
    #[arg(long, value_name = "NAME")]
    target: Option<TargetName>,
    /// How far back the archive must reach, such as 36h or 30d. [initially: 7d]
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    retention: Option<Retention>,
    /// How long writes wait for their upload, from 1s to 5min. A longer interval costs fewer requests, and loses more in
    /// a disaster. [initially: 2s]
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    interval: Option<u64>,
    /// Do not ask at a terminal if the retention will delete archived moments.
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug)]
struct Retention {
    ms: u64,
    /// Whether its only unit is `m`, which might be meant as months.
    has_bare_m: bool,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Base {
    #[command(flatten)]
    clusters: Clusters,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Off {
    #[command(flatten)]
    clusters: Clusters,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Status {
    #[command(flatten)]
    clusters: Clusters,
    /// First wait until every write that was acknowledged before can be restored. If the target has lost objects,
    /// the leader takes a new base. Exits 3 if uploads keep failing.
    #[arg(long)]
    wait: bool,
}

fn parse_retention(text: &str) -> Result<Retention, String> {
    let ms =
        parse_between(text, ExtendedSettings::MIN_ARCHIVE_RETENTION_MS, ExtendedSettings::MAX_ARCHIVE_RETENTION_MS)?;
    Ok(Retention { ms, has_bare_m: text.chars().filter(char::is_ascii_alphabetic).eq(['m']) })
}

fn parse_interval(text: &str) -> Result<u64, String> {
    parse_between(text, ExtendedSettings::MIN_ARCHIVE_INTERVAL_MS, ExtendedSettings::MAX_ARCHIVE_INTERVAL_MS)
}

fn parse_between(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let outside = || format!("it must be between {} and {}", exact_time(least), exact_time(most));
    Some(parse_duration(text)?).filter(|ms| (least..=most).contains(ms)).ok_or_else(outside)
}

impl On {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        self.clusters.run(output, async |cluster, output| self.run_for(cluster, output).await).await
    }

    async fn run_for(&self, cluster: &Cluster, output: Output) -> Result<(), Failure> {
        let current = cluster.change(&[]).await?;
        let (target, members) = cluster.choose_target(self.target.or(current.archive_target)).await?;
        self.check_retention(cluster, &current, target).await?;

        let changes = [
            self.retention.map(|it| Setting::ArchiveRetentionMs(it.ms)),
            self.interval.map(Setting::ArchiveIntervalMs),
            Some(Setting::ArchiveTarget(Some(target))),
        ];
        let settings = cluster.change(&changes.into_iter().flatten().collect::<Vec<_>>()).await?;
        let status = cluster.caught_up(target).await.map_err(|reason| {
            let peer = &cluster.peers;
            Failure::unfinished(format!(
                "the archive is on, but {reason}; `zraft archive status {peer}` shows its progress"
            ))
        })?;
        cluster.probe(&members, status.base.unwrap_or_default()).await?;
        show(&status, &settings, output);
        Ok(())
    }

    async fn check_retention(
        &self,
        cluster: &Cluster,
        current: &ExtendedSettings,
        target: TargetName,
    ) -> Result<(), Failure> {
        let ms = self.retention.map_or(current.archive_retention_ms, |retention| retention.ms);
        if self.retention.is_some_and(|retention| retention.has_bare_m) {
            complain(format_args!(
                "warning: the retention is {}, since `m` means minutes; for months, write days, such as 180d",
                exact_time(ms)
            ));
        }

        // Nothing has expired from an archive while it was off, so the same retention can delete much too.
        let is_shorter = ms < current.archive_retention_ms;
        if !is_shorter && current.archive_target == Some(target) {
            return Ok(());
        }
        let admin = cluster.admin();
        if warn_of_expiry(&admin, target, ms, is_shorter, cluster.timeout).await && !self.yes {
            if self.clusters.peers.is_none() {
                return Err(Failure::failed("this retention might delete archived moments; add --yes to confirm"));
            }
            confirm("Delete them?").await?;
        }
        Ok(())
    }
}

impl Base {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        self.clusters.run(output, async |cluster, output| self.run_for(cluster, output).await).await
    }

    async fn run_for(&self, cluster: &Cluster, output: Output) -> Result<(), Failure> {
        let admin = cluster.admin();
        let status = with_progress("the base is being uploaded", admin.take_archive_base(cluster.timeout)).await;
        let status = status.map_err(|error| match error {
            ArchiveRequestError::Off => cluster.no_archive(),
            ArchiveRequestError::Cluster(error) => error.into(),
            ArchiveRequestError::Unsupported(_) => Failure::failed(error.to_string()),
            ArchiveRequestError::Target(_) | ArchiveRequestError::Timeout => Failure::unfinished(format!(
                "the leader is still working on the base: {error}; `zraft archive status {}` shows the last one",
                cluster.peers
            )),
        })?;
        show(&status, &cluster.change(&[]).await?, output);
        Ok(())
    }
}

/// Warns if the archive of a cluster that is about to be deleted does not get its last writes. `running` is one of its
/// peers that answers.
pub(in crate::cli) async fn flush_before_deletion(
    client: &Client,
    admin: &ClusterAdmin,
    running: Option<&PeerId>,
    timeout: Duration,
) {
    match admin.settings(timeout.min(LOOKUP_TIMEOUT)).await {
        Ok(settings) if settings.extended.archive_target.is_none() => {}
        Ok(_) => {
            if let Err(error) = admin.flush_archive(timeout).await {
                complain(format_args!("warning: the archive might lack the last writes: {error}"));
                complain("warning: unless `zraft archive list` shows the deletion, `zraft restore` undoes it");
            }
        }
        // Only a leader says whether the archive is on, and only a leader uploads.
        Err(error) => {
            if let Some(peer) = running
                && client.report(peer.node()).await.is_ok_and(|report| !report.archive_targets.is_empty())
            {
                complain(format_args!(
                    "warning: if the cluster has an archive, it might lack the last writes: {error}"
                ));
            }
        }
    }
}

impl Off {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        self.clusters.run(output, async |cluster, output| self.run_for(cluster, output).await).await
    }

    async fn run_for(&self, cluster: &Cluster, output: Output) -> Result<(), Failure> {
        let mut text = "the archive is off".to_owned();
        let settings = cluster.change(&[]).await?;
        if let Some(target) = settings.archive_target {
            match cluster.caught_up(target).await {
                Ok(ArchiveStatus { location, .. }) => {
                    text += &format!(
                        "; nothing expires from {} now, and `zraft restore` would bring back this state",
                        location.unwrap_or_default()
                    )
                }
                Err(reason) => complain(format_args!("warning: the archive lacks the last entries: {reason}")),
            }
        }
        if settings.archive_target.is_some() || settings.archive_undecided {
            cluster.change(&[Setting::ArchiveTarget(None)]).await?;
        }
        output.result(text, &json!({ "target": null }));
        Ok(())
    }
}

impl Status {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        self.clusters.run(output, async |cluster, output| self.run_for(cluster, output).await).await
    }

    async fn run_for(&self, cluster: &Cluster, output: Output) -> Result<(), Failure> {
        let settings = cluster.change(&[]).await?;
        let target = settings.archive_target.ok_or_else(|| cluster.no_archive())?;
        let status = match self.wait {
            true => cluster
                .caught_up(target)
                .await
                .map_err(|reason| Failure::unfinished(format!("the archive is behind: {reason}")))?,
            false => cluster.status(target).await?,
        };
        show(&status, &settings, output);

        // Among many clusters, an error is easy to overlook.
        if self.clusters.peers.is_none() && (status.error.is_some() || status.location.is_none()) {
            let reason = status.error.as_deref().unwrap_or("the node of its leader lacks the target");
            return Err(Failure::unfinished(format!("its uploads fail: {reason}")));
        }
        Ok(())
    }
}

impl Clusters {
    async fn run(
        &self,
        output: Output,
        work: impl AsyncFn(&Cluster, Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (client, timeout) = (self.identity.client()?, Duration::from_millis(self.timeout_ms));
        let work = async |peers: &Peers, output| {
            work(&Cluster { peers: peers.clone(), client: client.clone(), timeout }, output).await
        };
        self.selection.run((self.peers.as_ref(), &client), output, work).await
    }
}

impl Cluster {
    fn admin(&self) -> ClusterAdmin {
        self.peers.admin(&self.client)
    }

    fn no_archive(&self) -> Failure {
        Failure::absent(format!("the cluster has no archive: `zraft archive on {}` begins one", self.peers))
    }

    async fn change(&self, changes: &[Setting]) -> Result<ExtendedSettings, Failure> {
        Ok(self.admin().change_settings(changes, self.timeout).await?.extended)
    }

    /// Any member can become the leader, so the nodes of all must have the target. Also returns those that answer.
    async fn choose_target(&self, mut wanted: Option<TargetName>) -> Result<(TargetName, Vec<PeerId>), Failure> {
        let membership = self.admin().get_conf(self.timeout).await?;
        let mut first_location = None;
        let mut members = Vec::new();
        for peer in membership.peers.iter().chain(&membership.joining) {
            let node = peer.node();
            let targets = match self.client.report(node).await {
                Ok(report) => report.archive_targets,
                Err(error) => {
                    complain(format_args!("warning: cannot check that node {node} has the target: {error}"));
                    continue;
                }
            };
            members.push(peer.clone());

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
            if path_components(first) != path_components(location) {
                complain(format_args!(
                    "warning: the target is {first} on {first_node}, and {location} on {node}: both must be the same storage"
                ));
            }
        }
        let target =
            wanted.ok_or_else(|| Failure::unreachable("no node of the cluster reports its archive targets"))?;
        Ok((target, members))
    }

    /// Tries the target from the nodes of these members.
    async fn probe(&self, members: &[PeerId], base: Index) -> Result<(), Failure> {
        let admin = self.admin();
        for peer in members {
            match admin.probe_archive(peer, base, self.timeout).await {
                Ok(()) => {}
                Err(ArchiveRequestError::Target(reason)) => {
                    return Err(Failure::unfinished(format!(
                        "the archive is on, but will fail when {peer} leads: {reason}"
                    )));
                }
                Err(error) => complain(format_args!("warning: cannot try the target from {peer}: {error}")),
            }
        }
        Ok(())
    }

    /// Asks the leader. A new one takes a moment to start its archiver.
    async fn status(&self, target: TargetName) -> Result<ArchiveStatus, Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let leader = self.admin().get_conf(self.timeout).await?.leader;
            let status = self.client.report(leader.node()).await?.archives.remove(leader.name());
            match status.filter(|status| status.target == target.to_string()) {
                Some(status) => return Ok(status),
                None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                None => return Err(Failure::unfinished(format!("{leader} has not begun to archive to '{target}'"))),
            }
        }
    }

    /// Waits until the entries that the leader has applied can be restored. The error completes a sentence.
    async fn caught_up(&self, target: TargetName) -> Result<ArchiveStatus, String> {
        let admin = self.admin();
        match with_progress("the archive is being updated and checked", admin.sync_archive(self.timeout)).await {
            Ok(status) => Ok(status),
            Err(ArchiveRequestError::Target(error)) => Err(format!("its uploads fail: {error}")),
            Err(ArchiveRequestError::Timeout) => {
                Err(delay(&self.status(target).await.map_err(|failure| failure.to_string())?))
            }
            Err(ArchiveRequestError::Unsupported(node)) => {
                complain(format_args!("warning: {node} is too old to check the target for lost objects"));
                self.poll(target).await
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Like [`caught_up`](Self::caught_up), going by what a leader of version 0.2.0 remembers.
    async fn poll(&self, target: TargetName) -> Result<ArchiveStatus, String> {
        let needed = self.applied().await.map_err(|failure| failure.to_string())?;
        let (began, mut failing_since, mut progress) = (Instant::now(), None, Progress::begin());
        loop {
            let status = self.status(target).await.map_err(|failure| failure.to_string())?;
            if status.base.is_some() && status.index >= needed {
                return Ok(status);
            }
            failing_since = status.error.as_ref().and(failing_since.or(Some(Instant::now())));
            if began.elapsed() > self.timeout || failing_since.is_some_and(|since| since.elapsed() > FAILURE_GRACE) {
                return Err(delay(&status));
            }
            progress.show(|| delay(&status));
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn applied(&self) -> Result<Index, Failure> {
        let leader = self.admin().serving_leader(self.timeout).await?;
        let peers = self.client.status(leader.node()).await?.peers;
        let applied = peers.iter().find(|peer| peer.peer == leader).map(|peer| peer.applied);
        applied.ok_or_else(|| Failure::failed(format!("{leader} has just been removed")))
    }
}

/// Why an archive has not caught up.
fn delay(status: &ArchiveStatus) -> String {
    match (&status.error, status.base) {
        (Some(error), _) => format!("its uploads fail: {error}"),
        (None, Some(_)) => "the last entries are being uploaded".to_owned(),
        (None, None) => "its base is being uploaded".to_owned(),
    }
}

async fn with_progress<T>(text: &str, work: impl Future<Output = T>) -> T {
    let mut progress = Progress::begin();
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
            Ok(output) => return output,
            Err(_) => progress.show(|| text.to_owned()),
        }
    }
}

fn show(status: &ArchiveStatus, settings: &ExtendedSettings, output: Output) {
    let ArchiveStatus { target, location, index, time_ms, seal, base, lag_ms, error, warnings, .. } = status;
    let retention_ms = settings.archive_retention_ms;
    let mut lines = vec![
        format!("archive    {}", location.as_deref().unwrap_or("unknown")),
        format!("target     {target}"),
        format!("retention  {}", exact_time(retention_ms)),
        format!("interval   {}", exact_time(settings.archive_interval_ms)),
    ];
    if let Some(seal) = seal {
        lines.push(format!("ends at    entry {index} of {}", utc(*time_ms)));
        lines.push(format!("seal       {seal}"));
        lines.push(format!("last base  {}", base.map_or("none yet".to_owned(), |base| format!("entry {base}"))));
    }
    lines.push(format!("lag        {:.1} s", *lag_ms as f64 / 1000.0));
    lines.extend(error.iter().map(|error| format!("ERROR      {error}")));
    lines.extend(warnings.iter().map(|warning| format!("WARNING    {warning}")));
    let mut json = json!(status);
    json["retention_ms"] = json!(retention_ms);
    json["interval_ms"] = json!(settings.archive_interval_ms);
    output.result(lines.join("\n"), &json);
}

/// Splits a location, and resolves each `..`. Nodes that run side by side often reach one directory from their own.
fn path_components(location: &str) -> Vec<Component<'_>> {
    let mut components = Vec::new();
    for component in Path::new(location).components() {
        if component == Component::ParentDir && matches!(components.last(), Some(Component::Normal(_))) {
            components.pop();
        } else {
            components.push(component);
        }
    }
    components
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_of_a_directory_are_the_same_location() {
        let archive = path_components("/srv/archive");
        for same in ["/srv/n1/../archive", "/srv/./archive/", "/srv/n1/data/../../archive"] {
            assert_eq!(path_components(same), archive, "{same}");
        }
        for other in ["/srv/n1/archive", "/srv/archive/..", "s3://srv/archive"] {
            assert_ne!(path_components(other), archive, "{other}");
        }
    }
}
