//! `zraft create`: creates a cluster from a component, a backup or an archive.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::access::AccessList;
use crate::cli::access::{DefaultAccess, Grant, complete_list, first_list};
use crate::cli::backup::restore::Restore;
use crate::cli::component_file::{COMPILING, component_progress, read_component};
use crate::cli::connect::Identity;
use crate::cli::history::{ReadingFlags, Restored, is_archive, parse_moment, with_moment};
use crate::cli::output::{Failure, Output};
use crate::cli::progress;
use crate::cli::runtime::block_on;
use crate::cli::settings::{SettingFlags, change_after_creation};
use crate::client::{Created, NewCluster};
use crate::history::Point;
use crate::protocol::PeerStatus;
use crate::settings::{ClusterSettings, Setting};
use crate::types::PeerId;

#[derive(Debug, Args)]
pub(super) struct Create {
    /// The cluster's peers: name@host:port. The node of the first one coordinates the creation.
    #[arg(required = true)]
    peers: Vec<PeerId>,
    /// The component: a file, or a bundled one. The bundled backends are `kv` (key-value store), `lock`, `queue` and
    /// `counter`; the bundled service is `seats`.
    #[arg(long, visible_alias = "service", value_name = "FILE", required_unless_present = "from")]
    backend: Option<PathBuf>,
    /// Restore a backup or an archive, with its state, sessions, access list, settings and component; `-` reads a backup
    /// from standard input. Flags for settings override the restored ones. A copy of a node's snapshot also needs
    /// --service or --backend.
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["config", "grant", "default_access", "anonymous"])]
    from: Option<PathBuf>,
    /// Restore the state as of this moment: an entry's index, a time such as "2026-03-01 14:30 +01:00" or "10 minutes
    /// ago", or `latest`. The new cluster's indexes continue above the original's, and its timers and its archive are
    /// off. [default for an archive: latest]
    #[arg(long, value_name = "MOMENT", requires = "from", conflicts_with = "backend", value_parser = parse_moment)]
    at: Option<Point>,
    #[command(flatten)]
    reading: ReadingFlags,
    /// Configuration string for a backend.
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
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let (peers, identity, changes) = (self.peers, self.identity, self.settings.changes()?);
        let backend = match (self.from, self.backend) {
            (Some(from), backend) => {
                let (first, count) = (peers[0].clone(), peers.len());
                let has_timers = changes.contains(&Setting::Timers(true));
                let is_replayed = self.at.is_some() || is_archive(&from);
                if is_replayed {
                    block_on(check_nodes(&identity, &peers))?;
                }
                let restore = move |from| Restore { peers, from, backend, changes, identity }.run();
                if !is_replayed {
                    report_created(&restore(from)?, count, None, output);
                    return Ok(());
                }
                let (created, moment) = with_moment(from, self.at.unwrap_or(Point::Latest), self.reading, restore)?;
                report_created(&created, count, Some(&moment), output);
                if !has_timers {
                    output.say(format_args!("its timers wait for `zraft settings {first} --timers on`"));
                }
                output.say(format_args!("it has no archive until `zraft archive on {first}`"));
                return Ok(());
            }
            (None, Some(backend)) => backend,
            (None, None) => {
                return Err(Failure::usage("specify a component with --service or --backend, or a backup with --from"));
            }
        };
        let component = read_component(&backend)?;
        let mut settings = ClusterSettings::default();
        changes.into_iter().for_each(|setting| settings.set(setting));
        let named = self.grant.into_iter().map(|Grant(name, access)| (name, access)).collect();
        let mut list = AccessList { default: self.default_access.0, named };
        self.anonymous.give_to_anonymous(&mut list);
        list.check().map_err(|error| Failure::usage(error.to_string()))?;
        let access = first_list(&list);
        block_on(async {
            let client = identity.client()?;
            let (first, count, size_bytes) = (peers[0].clone(), peers.len(), component.len() as u64);
            let config = Bytes::from(self.config);
            let new = NewCluster { config, settings: settings.base, access, ..NewCluster::new(peers, component) };
            let waiting = async || component_progress(&client, size_bytes, COMPILING);
            let created = progress::during(client.create(new), waiting).await?;
            change_after_creation(&client, &first, &settings.extended.changes()).await?;
            complete_list(&client, &first, &list).await?;
            report_created(&created, count, None, output);
            Ok(())
        })
    }
}

/// Finds the common reasons for which a creation would fail, before a long replay. The nodes check everything again.
async fn check_nodes(identity: &Identity, peers: &[PeerId]) -> Result<(), Failure> {
    let client = identity.client()?;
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

/// Prints what was created.
fn report_created(created: &Created, peer_count: usize, moment: Option<&Restored>, output: Output) {
    let Created { cluster, leader } = created;
    let leader = leader.as_ref().map(ToString::to_string);
    let led_by = leader.as_ref().map_or("no leader yet".to_owned(), |leader| format!("leader {leader}"));
    let mut text = format!("created cluster {cluster} with {peer_count} peers, {led_by}");
    let mut json = json!({ "cluster": cluster.to_string(), "leader": leader });
    if let Some(Restored { moment, continues_after }) = moment {
        text.push_str(&format!("\nits state is that at {moment}\nits own entries follow index {continues_after}"));
        json["restored"] = moment.to_json();
        json["continues_after"] = json!(continues_after.0);
    }
    output.result(text, &json);
}
