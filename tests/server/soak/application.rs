//! The load: a backend that is upgraded in each round, while its clients and other clusters come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::Digest;
use zraft::{Cluster, ErrorKind, JsonApi, Result, ServiceApi, Zraft};
use zraft_test_support::accounts::{ACCOUNTS, Action, Command, OPENING_BALANCE, Query, Reply, View, applied};
use zraft_test_support::components::compiled;

use super::NODES;
use crate::harness::{self, MAX_WORK, Nodes, runtime};

pub const NAME: &str = "accounts";

const ACCOUNT_COUNT: u32 = 500;
const TRANSFERS_PER_ROUND: u32 = 10;
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// On a busy machine, a leader can change or a session expire during any step.
const MAX_ATTEMPTS: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Api = JsonApi<Command, Query, Reply>;

/// A program that keeps its connections and its handle for the whole run.
pub struct Application<'a> {
    nodes: &'a Nodes,
    zraft: Zraft,
    accounts: Cluster<Api>,
    next_id: u64,
    acknowledged: BTreeSet<u64>,
    /// The IDs of failed writes that may have been applied.
    uncertain: BTreeSet<u64>,
}

impl<'a> Application<'a> {
    pub async fn deploy(nodes: &'a Nodes) -> Self {
        for component in [ACCOUNTS, zraft::bundled::SEATS] {
            nodes.provide_compiled(component);
        }
        let zraft = retry(async || connect(&nodes.address_list(), &nodes.certs(), "admin").await).await;
        let accounts = retry(async || zraft.create::<Api>(NAME, ACCOUNTS).if_absent().await).await;

        let fill = Command::new(Action::Fill { accounts: ACCOUNT_COUNT, note_bytes: 100 });
        retry(async || accounts.write(&fill).await).await;
        Self { nodes, zraft, accounts, next_id: 0, acknowledged: BTreeSet::new(), uncertain: BTreeSet::new() }
    }

    pub async fn run_round(&mut self, round: u32) {
        let name = format!("tenant-{round}");
        match round % 3 {
            0 => self.host_backend(&name).await,
            1 => self.host_service(&name).await,
            _ => self.host_compiled_backend(&name).await,
        }

        for number in 0..TRANSFERS_PER_ROUND {
            self.transfer_with_trigger((round * TRANSFERS_PER_ROUND + number) % ACCOUNT_COUNT).await;
        }
        self.host_visitor(round).await;

        // This comes last, since the nodes clean their caches soon after it.
        let build = self.precompiled_build(ACCOUNTS, &format!("upgrade-{round}"));
        retry(async || self.accounts.admin().upgrade(build.clone(), None, MAX_WORK).await).await;
    }

    /// Checks that each acknowledged write was applied once, and that no visitor has left its data.
    pub async fn check_state(&self) {
        let accounts = &self.accounts;
        let mut times = retry(async || applied(|query| async move { accounts.read(&query).await }).await).await;
        times.retain(|id, times| *times > 1 || !self.uncertain.contains(id));
        assert_eq!(times, BTreeMap::from_iter(self.acknowledged.iter().map(|id| (*id, 1))));

        let summary = retry(async || accounts.read(&Query::new(View::Summary)).await).await;
        let money = u64::from(ACCOUNT_COUNT) * OPENING_BALANCE;
        assert!(matches!(summary, Reply::Summary(it) if it.money == money), "{summary:?}");

        let mut online = accounts.follow(&Query::new(View::Online));
        let signed_out = async { while online.next().await.unwrap().unwrap() != Reply::Online([].into()) {} };
        timeout(MAX_WORK, signed_out).await.expect("ephemeral data has outlived its session");
    }

    async fn transfer_with_trigger(&mut self, to: u32) {
        let (_, trigger) = retry(async || self.accounts.watch(&Query::new(View::Balance(to))).await).await;

        let transfer = Action::Transfer { from: (to + 1) % ACCOUNT_COUNT, to, amount: 1 };
        for attempt in 1.. {
            let id = self.next_id;
            self.next_id += 1;
            let Err(error) = self.accounts.write(&Command::new(transfer.clone()).with_id(id)).await else {
                self.acknowledged.insert(id);
                break;
            };
            if error.may_be_applied() {
                self.uncertain.insert(id);
            }
            pause_after(attempt, error).await;
        }
        timeout(MAX_WORK, trigger).await.expect("the trigger has not fired");
    }

    /// Runs a client with a new name. It has a runtime of its own, so that nothing of it remains to clean up.
    async fn host_visitor(&self, round: u32) {
        let (addresses, certs, name) = (self.nodes.address_list(), self.nodes.certs(), format!("visitor-{round}"));
        self.nodes.run_ok(&["cert", "client", &name]);

        let crashes = round.is_multiple_of(2);
        let run = move || runtime().block_on(retry(async || visit(&addresses, &certs, &name, crashes).await));
        tokio::task::spawn_blocking(run).await.unwrap();
    }

    /// The cluster is deleted while it has a session and a trigger.
    async fn host_backend(&self, name: &str) {
        let build = self.precompiled_build(ACCOUNTS, name);
        let _in_use = retry(async || {
            let cluster = self.zraft.create::<Api>(name, build.clone()).if_absent().await?;
            let session = cluster.session(SESSION_TIMEOUT).await?;
            session.write_ephemeral(&Command::new(Action::SignIn(name.to_owned()))).await?;
            let (_, trigger) = cluster.watch(&Query::new(View::Online)).await?;
            Ok::<_, zraft::Error>((session, trigger))
        })
        .await;
        self.delete(name).await;
    }

    /// The cluster is deleted while it has a session, a timer and a live query.
    async fn host_service(&self, name: &str) {
        let build = self.precompiled_build(zraft::bundled::SEATS, name);
        let _in_use = retry(async || {
            let cluster = self.zraft.create::<ServiceApi>(name, build.clone()).if_absent().await?;
            cluster.call::<Value>("hold", ("concert", 1)).await?;
            let session = cluster.session(SESSION_TIMEOUT).await?;
            session.call_ephemeral::<()>("here", ("concert",)).await?;
            let present = cluster.live::<u32>("present", ("concert",)).await?;
            Ok::<_, zraft::Error>((session, present))
        })
        .await;
        self.delete(name).await;
    }

    /// This backend is so small that the nodes can afford to compile it themselves.
    async fn host_compiled_backend(&self, name: &str) {
        let build = tagged(&wat::parse_str(include_str!("../../components/minimal.wat")).unwrap(), name);
        retry(async || self.zraft.create::<Api>(name, build.clone()).if_absent().await).await;
        self.delete(name).await;
    }

    async fn delete(&self, name: &str) {
        retry(async || match self.zraft.delete_cluster(name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        })
        .await;
    }

    /// Returns a new build, and puts its code into the nodes' caches. A node that has just lost it compiles it.
    fn precompiled_build(&self, component: &[u8], tag: &str) -> Bytes {
        let build = tagged(component, tag);
        let code = compiled::<harness::Zraft>(component).unwrap();
        let name = code.file_name().unwrap().to_string_lossy();
        let name = name.replace(&Digest::of(component).to_string(), &Digest::of(&build).to_string());
        for node in 0..NODES {
            std::fs::copy(&code, self.nodes.data(node).join("compiled").join(&name)).unwrap();
        }
        build
    }
}

/// Signs in and arms a trigger. A visitor that crashes leaves its session to expire.
async fn visit(addresses: &str, certs: &Path, name: &str, crashes: bool) -> Result<()> {
    let accounts = connect(addresses, certs, name).await?.cluster::<Api>(NAME).await?;
    let session = accounts.session(SESSION_TIMEOUT).await?;
    session.write_ephemeral(&Command::new(Action::SignIn(name.to_owned()))).await?;

    let (online, _trigger) = session.watch(&Query::new(View::Online)).await?;
    assert!(matches!(&online, Reply::Online(users) if users.contains(name)), "{online:?}");
    if crashes { Ok(()) } else { session.close().await }
}

async fn connect(addresses: &str, certs: &Path, name: &str) -> Result<Zraft> {
    let credentials = Credentials::load(&TlsFiles::in_folder(certs, name))?;
    Ok(zraft::connect(addresses, credentials).await?.with_timeout(MAX_WORK))
}

/// Appends an empty custom section, which changes a component's digest but not its code.
fn tagged(component: &[u8], tag: &str) -> Bytes {
    let length = u8::try_from(tag.len()).unwrap();
    [component, &[0, length + 1, length], tag.as_bytes()].concat().into()
}

async fn retry<T, E: Display>(step: impl AsyncFn() -> Result<T, E>) -> T {
    let mut attempt = 0;
    loop {
        attempt += 1;
        match step().await {
            Ok(result) => return result,
            Err(error) => pause_after(attempt, error).await,
        }
    }
}

async fn pause_after(attempt: u32, error: impl Display) {
    assert!(attempt < MAX_ATTEMPTS, "{error}");
    println!("trying again: {error}");
    sleep(RETRY_PAUSE).await;
}
