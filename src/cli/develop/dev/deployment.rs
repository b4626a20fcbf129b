//! Deploys each build of a project to its local cluster, and reports the outcome.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;
use tokio::sync::mpsc;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::operate::upgrade::plan;
use crate::client::{Client, MembershipError, NewCluster};
use crate::protocol::{RequestError, UpgradeRefusal};
use crate::tools::local::LocalCluster;
use crate::tools::project::{Build, Builder, ClientFile, ProjectError};
use crate::types::{Digest, PeerId};

/// Timeout of an upgrade, which includes compiling the component on all nodes.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a leader may take to replace a lost peer.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Deployment<'a> {
    name: &'a str,
    builds: mpsc::Receiver<Result<Build, ProjectError>>,
    clients: Vec<ClientFile>,
    /// The build that serves, unless a failure has been shown since.
    reported: Option<Digest>,
    is_service: bool,
}

impl<'a> Deployment<'a> {
    pub(super) fn start(name: &'a str, builder: Builder, clients: Vec<ClientFile>) -> Result<Self, Failure> {
        let builds = builder.start(&clients, |problem| complain(format_args!("warning: {problem}")))?;
        Ok(Self { name, builds, clients, reported: None, is_service: true })
    }

    /// False once a build has turned out to be a backend.
    pub(super) fn is_service(&self) -> bool {
        self.is_service
    }

    /// Whether the latest build has been deployed.
    pub(super) fn is_current(&self) -> bool {
        self.reported.is_some()
    }

    /// Waits for the next build and deploys it. A failure is shown, and leaves the cluster as it is.
    pub(super) async fn next(&mut self, local: &LocalCluster, client: &Client, output: Output) -> Result<(), Failure> {
        let build = self.builds.recv().await.ok_or_else(|| Failure::failed("the thread that builds has ended"))?;
        let name = self.name;
        self.is_service = build.as_ref().map_or(self.is_service, |build| build.service.is_some());
        let digest = build.as_ref().ok().map(|build| Digest::of(&build.component));
        let exists = cluster_names(local, client).await?.contains(name);
        let deployed = match build {
            Ok(build) if exists && digest == self.reported => {
                self.write_clients(&build);
                return Ok(());
            }
            Ok(build) => self.deploy(&build, local, client, exists, output).await.map(|()| build.started.elapsed()),
            Err(error) => Err(error.into()),
        };
        self.reported = digest.filter(|_| deployed.is_ok());
        match deployed {
            Ok(took) => output.result(
                format_args!("{name} runs the new build, after {:.1} s", took.as_secs_f64()),
                &json!({ "deployed": name, "digest": digest.map(|digest| digest.to_string()) }),
            ),
            Err(mut failure) => {
                failure.show(output);
                let state = if exists { "still runs its last good build" } else { "is not running yet" };
                complain(format_args!("{name} {state}; save a file to try again"));
            }
        }
        Ok(())
    }

    async fn deploy(
        &self,
        build: &Build,
        local: &LocalCluster,
        client: &Client,
        exists: bool,
        output: Output,
    ) -> Result<(), Failure> {
        // The advice names a peer, since ZRAFT_NODES could lead a bare name to another cluster.
        let peer = &local.peers_named(self.name)[0];
        if let Some((_, target)) = build.service.as_ref().filter(|_| exists) {
            let plan = client.plan_upgrade(peer, target.clone(), UPGRADE_TIMEOUT).await?;
            plan::show(&plan, output).map_err(|refused| {
                let upgrade = format!("`zraft upgrade {peer} --service service.wasm` takes --drop and --migrate");
                Failure::failed(format!("{refused}\n{upgrade}, and `zraft delete {peer}` deletes all its data"))
            })?;
        }
        create_or_upgrade(local, client, self.name, build.component.clone(), exists).await?;
        self.write_clients(build);
        Ok(())
    }

    fn write_clients(&self, build: &Build) {
        let Some((interface, _)) = &build.service else { return };
        let failures = self.clients.iter().filter_map(|file| file.write(interface).err());
        failures.for_each(|failure| complain(format_args!("warning: {failure}")));
    }
}

/// The clusters of all nodes. One of them might have lost its files.
pub(super) async fn cluster_names(local: &LocalCluster, client: &Client) -> Result<BTreeSet<String>, Failure> {
    let mut names = BTreeSet::new();
    for node in local.addresses() {
        names.extend(client.status(node).await?.peers.iter().map(|peer| peer.peer.name().to_owned()));
    }
    Ok(names)
}

/// Creates a cluster of a component on all nodes, or upgrades it if it `exists`.
pub(super) async fn create_or_upgrade(
    local: &LocalCluster,
    client: &Client,
    name: &str,
    component: Bytes,
    exists: bool,
) -> Result<(), Failure> {
    let peers = local.peers_named(name);
    if exists {
        let upgraded = upgrade_once_complete(client, peers, component).await;
        upgraded
            .map_err(|error| Failure::from(error).with_advice("`zraft upgrade` has more options, such as --drop"))?;
    } else {
        client.create(NewCluster::new(peers, component)).await?;
    }
    Ok(())
}

/// A cluster that was interrupted while it was being created can lack a peer, until its leader has replaced that.
async fn upgrade_once_complete(client: &Client, peers: Vec<PeerId>, component: Bytes) -> Result<(), MembershipError> {
    let (cluster, deadline) = (client.admin(peers), Instant::now() + REPLACEMENT_TIMEOUT);
    loop {
        match cluster.upgrade(component.clone(), None, UPGRADE_TIMEOUT).await {
            Err(MembershipError::Failed(RequestError::NotUpgraded(UpgradeRefusal::NotYet { .. })))
                if Instant::now() < deadline =>
            {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            upgraded => return upgraded.map(drop),
        }
    }
}
