//! `zraft create`: creates a cluster from a component or from a backup.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::access::AccessList;
use crate::cli::access::{DefaultAccess, Grant, complete_list, first_list};
use crate::cli::backup::restore::Restore;
use crate::cli::component_file::{COMPILING, component_progress, read_component};
use crate::cli::connect::Identity;
use crate::cli::output::{Failure, Output};
use crate::cli::progress;
use crate::cli::runtime::block_on;
use crate::cli::settings::{SettingFlags, change_after_creation};
use crate::client::{Created, NewCluster};
use crate::settings::ClusterSettings;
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
    /// Restore a backup with its state, sessions, access list, settings and component; `-` reads standard input. Flags
    /// for settings override those of the backup. A snapshot from a node's archive also needs --service or --backend.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "grant", "default_access", "anonymous"])]
    from: Option<PathBuf>,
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
                let count = peers.len();
                let created = Restore { peers, from, backend, changes, identity }.run()?;
                report_created(&created, count, output);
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
            report_created(&created, count, output);
            Ok(())
        })
    }
}

/// Prints what was created.
fn report_created(created: &Created, peer_count: usize, output: Output) {
    let Created { cluster, leader } = created;
    let leader = leader.as_ref().map(ToString::to_string);
    let led_by = leader.as_ref().map_or("no leader yet".to_owned(), |leader| format!("leader {leader}"));
    let text = format!("created cluster {cluster} with {peer_count} peers, {led_by}");
    output.result(text, &json!({ "cluster": cluster.to_string(), "leader": leader }));
}
