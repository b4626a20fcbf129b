//! `zraft create`: creates a cluster from a component, a backup or an archive.

pub(super) mod existing;
mod later_requests;
pub(super) mod target;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::access::AccessList;
use crate::cli::common::component_file::{COMPILING, component_progress, read_component};
use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress;
use crate::cli::common::runtime::block_on;
use crate::cli::history::{ReadingFlags, Restored, is_archive, parse_moment, supported_level, with_moment};
use crate::cli::operate::access::{DefaultAccess, Grant, complete_list, first_list};
use crate::cli::operate::backup::restore::{Restore, is_snapshot_copy, read_corrected};
use crate::cli::operate::create::existing::{Outcome, Wanted};
use crate::cli::operate::create::target::Target;
use crate::cli::operate::namesakes::warn_of_namesakes;
use crate::cli::operate::settings::{SettingFlags, change_after_creation, warn_of_moot_retention};
use crate::client::{Created, NewCluster};
use crate::protocol::PeerStatus;
use crate::settings::{ClusterSettings, Setting};
use crate::tools::history::Point;
use crate::types::{Digest, PeerId};

#[derive(Debug, Args)]
pub(in crate::cli) struct Create {
    #[command(flatten)]
    target: Target,
    /// The component: a file, or a bundled one. The bundled backends are `kv` (key-value store), `lock`, `queue` and
    /// `counter`; the bundled service is `seats`. With --from, a corrected backend that takes over the state as in an
    /// upgrade, which implies `--at latest`.
    #[arg(long, visible_alias = "service", value_name = "FILE", required_unless_present = "from")]
    backend: Option<PathBuf>,
    /// Restore a backup or an archive, with its state, sessions, access list, settings and component; `-` reads a backup
    /// from standard input. Flags for settings override the restored ones. The cluster sends no requests or pushes until
    /// `zraft outbound --resume`. A copy of a node's snapshot also needs --service or --backend.
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["config", "grant", "default_access", "anonymous"])]
    from: Option<PathBuf>,
    /// Restore the state as of this moment: an entry's index, a time such as "2026-03-01 14:30 +01:00" or "10 minutes
    /// ago", or `latest`. For an archive, that is the default. The new cluster's timers and its archive are off.
    #[arg(long, value_name = "MOMENT", requires = "from", value_parser = parse_moment)]
    at: Option<Point>,
    /// If the restored time is ahead, set it back to this computer's clock. IDs and fencing tokens keep rising. Implies
    /// `--at latest`.
    #[arg(long, requires = "from")]
    reset_time: bool,
    /// Continue the very instance of a restored backend, even if it has drawn random numbers. It then keeps what it does not
    /// save, but its generators repeat the numbers of the original cluster.
    #[arg(long, requires = "from")]
    keep_instance: bool,
    #[command(flatten)]
    reading: ReadingFlags,
    /// Succeed without a change if the cluster exists and serves, also if it has moved. Warns if its peers, component,
    /// settings or access list differ from those given.
    #[arg(long)]
    if_absent: bool,
    /// Take the name even if some nodes of the fleet do not answer. If one of them has a cluster of this name, or gets one
    /// meanwhile, there are two, and requests at other nodes fail until one is deleted.
    #[arg(long)]
    skip_silent: bool,
    /// Configuration string for the component.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    config: String,
    /// Grant a client access: NAME=read, NAME=write or NAME=admin. NAME is the name in its certificate, or
    /// ISSUER#SUBJECT. May be repeated.
    #[arg(long, value_name = "NAME=ACCESS")]
    grant: Vec<Grant>,
    /// Access of all other clients: none, read or write.
    #[arg(long, value_name = "ACCESS", default_value_t = DefaultAccess(AccessList::default().default))]
    default_access: DefaultAccess,
    /// Access of HTTP requests that have neither a token nor a certificate: none, read or write.
    #[arg(long, value_name = "ACCESS", default_value_t = DefaultAccess(None))]
    anonymous: DefaultAccess,
    #[command(flatten)]
    identity: Identity,
    #[command(flatten)]
    settings: SettingFlags,
}

impl Create {
    pub(in crate::cli) fn run(mut self, output: Output) -> Result<(), Failure> {
        self.identity.skips_silent = self.skip_silent;
        self.identity.relays = self.target.nodes();
        let wanted = Wanted {
            changes: self.settings.changes()?,
            peers: self.target.peers(&self.identity, self.if_absent)?,
            identity: self.identity.clone(),
            component: None,
            access: None,
            may_exist: self.if_absent,
        };
        warn_of_shared_node(&wanted.peers);
        match (self.from.clone(), self.backend.clone()) {
            (Some(from), _) => self.restore(wanted, from, output),
            (None, Some(backend)) => self.create(wanted, &backend, output),
            (None, None) => {
                Err(Failure::usage("specify a component with --service or --backend, or a backup with --from"))
            }
        }
    }

    fn restore(self, wanted: Wanted, from: PathBuf, output: Output) -> Result<(), Failure> {
        let peers = wanted.peers.clone();
        let (first, count) = (&peers[0], peers.len());
        if let Some(existing) = wanted.find()? {
            existing.report(output);
            return Ok(());
        }

        // A copy of a snapshot needs its own component. Any other source has that.
        let (backend, corrected) = match self.backend {
            Some(backend) if !is_snapshot_copy(&from)? => (None, Some(read_corrected(&backend)?)),
            backend => (backend, None),
        };
        let has_timers = wanted.changes.contains(&Setting::Timers(true));
        let keeps_instance = self.keep_instance;
        let restore = move |from: PathBuf| {
            // A pipe can be read only once.
            wanted.create(from.is_file(), || {
                let Wanted { peers, changes, identity, .. } = wanted.clone();
                Restore { peers, from: from.clone(), backend: backend.clone(), changes, identity, keeps_instance }.run()
            })
        };
        if self.at.is_none() && corrected.is_none() && !self.reset_time && !is_archive(&from) {
            report(&restore(from)?, count, None, output);
            return Ok(());
        }

        if !self.if_absent {
            block_on(check_nodes(&self.identity, &peers))?;
        }
        let supported = block_on(async { Ok(supported_level(&self.identity.connect().await?, &peers).await) })?;
        let at = self.at.unwrap_or(Point::Latest);
        let (outcome, moment) = with_moment(from, at, self.reading, corrected, supported, self.reset_time, restore)?;
        report(&outcome, count, Some(&moment), output);
        if matches!(outcome, Outcome::Created(_)) {
            if !has_timers {
                output.say(format_args!(
                    "its timers wait for `zraft settings {first} --timers on`; run that before you resume sending"
                ));
            }
            output.say(format_args!("it has no archive until `zraft archive on {first}`"));
        }
        Ok(())
    }

    fn create(self, wanted: Wanted, backend: &Path, output: Output) -> Result<(), Failure> {
        let component = read_component(backend)?;
        let mut settings = ClusterSettings::default();
        wanted.changes.iter().copied().for_each(|setting| settings.set(setting));
        let named = self.grant.into_iter().map(|Grant(name, access)| (name, access)).collect();
        let mut list = AccessList { default: self.default_access.0, named };
        self.anonymous.give_to_anonymous(&mut list);
        list.check().map_err(|error| Failure::usage(error.to_string()))?;

        let wanted = Wanted { component: Some(Digest::of(&component)), access: Some(list.clone()), ..wanted };
        if let Some(existing) = wanted.find()? {
            existing.report(output);
            return Ok(());
        }

        let config = Bytes::from(self.config);
        let access = first_list(&list);
        let new =
            NewCluster { config, settings: settings.base, access, ..NewCluster::new(wanted.peers.clone(), component) };
        let attempt = async || {
            let client = self.identity.connect().await?;
            let waiting = async || component_progress(&client, new.component.len() as u64, COMPILING);
            let created = progress::during(client.create(new.clone()), waiting).await?;
            change_after_creation(&client, &new.peers[0], &settings.extended.changes()).await?;
            complete_list(&client, &new.peers[0], &list).await?;
            warn_of_namesakes(&client, &new.peers).await;
            warn_of_moot_retention(&client, &Peers(new.peers.clone()), &wanted.changes).await;
            Ok(created)
        };
        report(&wanted.create(true, || block_on(attempt()))?, new.peers.len(), None, output);
        Ok(())
    }
}

fn warn_of_shared_node(peers: &[PeerId]) {
    let shares_node = |peer: &&PeerId| peers.iter().any(|other| other != *peer && other.node() == peer.node());
    if let Some(peer) = peers.iter().find(shares_node) {
        complain(format_args!("warning: several peers are on {}, so they fail together", peer.node()));
    }
}

/// Finds the common reasons for which a creation would fail, before a long replay. The nodes check everything again.
async fn check_nodes(identity: &Identity, peers: &[PeerId]) -> Result<(), Failure> {
    let client = identity.connect().await?;
    for peer in peers {
        let status = match client.status(peer.node()).await {
            // The client only has to reach the node that coordinates.
            Err(_) if *peer != peers[0] => continue,
            status => status?,
        };
        // A peer without a leader might have been rolled back, in which case it can be replaced.
        let holds_name = |present: &PeerStatus| present.peer.name() == peer.name() && present.leader.is_some();
        if status.peers.iter().any(holds_name) {
            let (name, node) = (peer.name(), peer.node());
            return Err(Failure::failed(format!(
                "a peer named '{name}' is already present on {node}: choose another name"
            )));
        }
    }
    Ok(())
}

/// Prints what was created or found.
fn report(outcome: &Outcome, peer_count: usize, moment: Option<&Restored>, output: Output) {
    let Created { cluster, leader } = match outcome {
        Outcome::Created(created) => created,
        Outcome::Exists(existing) => return existing.report(output),
    };
    let leader = leader.as_ref().map(ToString::to_string);
    let led_by = leader.as_ref().map_or("no leader yet".to_owned(), |leader| format!("leader {leader}"));
    let mut text = format!("created cluster {cluster} with {peer_count} peers, {led_by}");
    let mut json = json!({ "cluster": cluster.to_string(), "leader": leader, "created": true });
    if let Some(Restored { moment, continues_after, later_requests }) = moment {
        text.push_str(&format!("\nits state is that at {moment}\nits own entries are above index {continues_after}"));
        json["restored"] = moment.to_json();
        json["continues_after"] = json!(continues_after.0);
        if let Some(later) = later_requests {
            text.push_str(&format!("\n{}", later_requests::as_text(later)));
            json["later_requests"] = later_requests::as_json(later);
        }
    }
    output.result(text, &json);
}
