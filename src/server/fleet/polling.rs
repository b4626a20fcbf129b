//! The tasks that keep the table up to date: one for each other node, one for the seeds, and one for the issuer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::protocol::fleet::{FleetReply, FleetRequest, PollAnswer};
use crate::server::fleet::Fleet;
use crate::transport::{CloseCode, Protocol, Role};
use crate::types::NodeAddr;
use crate::util::task;

/// Each node is polled this often, unless that would exceed the rate.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLLS_PER_SECOND: u32 = 20;

/// Lookups and claims can make the polls this many times as frequent.
const MAX_SPEEDUP: u32 = 20;

/// All silent nodes together are dialed this often, and each at least after the longest pause. Handshakes are expensive,
/// and overload can be the reason for the silence.
const REDIAL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_REDIAL_PAUSE: Duration = Duration::from_secs(30);

const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the seeds are tried again once the node has joined. Two parts of a fleet that have started apart meet there.
const SEED_INTERVAL: Duration = Duration::from_secs(30);
const MAX_ADDRESSES_OF_SEED: usize = 16;

/// When a node first warns of seeds that have not answered, and how often it repeats that.
const SEED_PATIENCE: Duration = Duration::from_secs(5);
const SEED_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// How often the name of the issuer is looked up, since a new certificate can change it.
const ISSUER_INTERVAL: Duration = Duration::from_secs(2);

impl Fleet {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut tasks = JoinSet::new();
        tasks.spawn(task::boxed(self.clone().contact_seeds()));
        tasks.spawn(task::boxed(self.clone().follow_issuer()));

        let mut pollers: BTreeMap<NodeAddr, AbortHandle> = BTreeMap::new();
        let mut changed = self.0.changed.subscribe();
        loop {
            if !self.table().other_nodes().eq(pollers.keys()) {
                let nodes: BTreeSet<_> = self.table().other_nodes().cloned().collect();
                pollers.extract_if(.., |node, _| !nodes.contains(node)).for_each(|(_, poller)| poller.abort());
                for node in nodes {
                    pollers
                        .entry(node)
                        .or_insert_with_key(|node| tasks.spawn(task::boxed(self.clone().follow(node.clone()))));
                }
            }
            while tasks.try_join_next().is_some() {}
            // This cannot fail while `self` holds the sender.
            let _ = changed.changed().await;
        }
    }

    async fn follow(self, node: NodeAddr) {
        let mut wanted = self.0.wanted.subscribe();
        let mut was_silent = false;
        loop {
            let began = Instant::now();
            let result = self.poll(&node).await;
            match &result {
                Err(reason) if !was_silent => tracing::warn!(%node, reason, "a node of the fleet does not answer"),
                Ok(_) if was_silent => tracing::info!(%node, "a node of the fleet answers again"),
                _ => {}
            }
            was_silent = result.is_err();
            self.change(|table| table.polled(&node, began, result));

            let (regular, shortest) = self.intervals(was_silent);
            let is_wanted = async { drop(wanted.wait_for(|since| *since > began).await) };
            if timeout_at(began + regular, is_wanted).await.is_ok() {
                sleep_until(began + shortest).await;
            }
        }
    }

    /// How often a node is polled, and how often at most if somebody waits for its answer.
    fn intervals(&self, is_silent: bool) -> (Duration, Duration) {
        let table = self.table();
        let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
        let interval = MIN_INTERVAL.max(Duration::from_secs(1) * count(table.len()) / MAX_POLLS_PER_SECOND);
        if !is_silent {
            return (interval, interval / MAX_SPEEDUP);
        }
        let silent = table.other_nodes().count() - table.answering().count();
        (interval.max(MAX_REDIAL_PAUSE.min(REDIAL_INTERVAL * count(silent))), MIN_INTERVAL)
    }

    async fn poll(&self, node: &NodeAddr) -> Result<PollAnswer, String> {
        let poll = self.table().poll_for(node, self.0.claims.load(Ordering::SeqCst) > 0);
        let resources_digest = self.table().resources_digest(node);
        let mut reply = self.ask(node, FleetRequest::ExtendedPoll { poll: poll.clone(), resources_digest }).await?;
        if reply.is_none() {
            self.table().set_resources(node, None);
            reply = self.ask(node, FleetRequest::Poll(poll)).await?;
        }

        match reply {
            Some(FleetReply::ExtendedPoll(answer, extension)) => {
                if extension.resources.is_some() {
                    self.table().set_resources(node, extension.resources);
                }
                // A node counts as reached only once its deletions are known here.
                if extension.deletions_digest != self.0.deletions.list().digest() {
                    self.0.deletions.exchange(&self.0.client, node).await;
                }
                Ok(answer)
            }
            Some(FleetReply::Poll(answer)) => {
                answer.ok_or_else(|| "it is of another fleet, or has not reached its seeds".to_owned())
            }
            _ => Err("it has no seed_nodes, or runs an earlier version of zraft".to_owned()),
        }
    }

    /// Returns `None` if the node lacks the request.
    async fn ask(&self, node: &NodeAddr, request: FleetRequest) -> Result<Option<FleetReply>, String> {
        match timeout(POLL_TIMEOUT, self.0.client.ask_fleet(node, request, POLL_TIMEOUT)).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("there was no answer within {} s", POLL_TIMEOUT.as_secs())),
        }
    }

    async fn contact_seeds(self) {
        let mut warn_at = Instant::now() + SEED_PATIENCE;
        loop {
            let seeds = self.table().unlisted_seeds();
            join_all(seeds.iter().map(|seed| self.contact(seed))).await;

            let unreached = Vec::from_iter(self.table().own_unreached().map(NodeAddr::to_string)).join(", ");
            if !unreached.is_empty() && Instant::now() >= warn_at {
                warn_at = Instant::now() + SEED_WARNING_INTERVAL;
                tracing::warn!(unreached, "some seeds have never answered: check seed_nodes, and their certificates");
            }
            let has_joined = self.table().has_joined();
            sleep(if has_joined { SEED_INTERVAL } else { MIN_INTERVAL }).await;
        }
    }

    /// Finds the nodes behind a seed, and exchanges rosters with them.
    async fn contact(&self, seed: &NodeAddr) {
        let Ok(addresses) = tokio::net::lookup_host(seed.as_str()).await else { return };
        let addresses: BTreeSet<NodeAddr> = addresses.filter_map(|address| address.to_string().parse().ok()).collect();
        let identified = join_all(addresses.iter().take(MAX_ADDRESSES_OF_SEED).map(|at| self.identify(seed, at))).await;
        let nodes: BTreeSet<_> = identified.iter().flatten().filter(|node| **node != self.0.node).cloned().collect();

        // Any other node knows the rest. This one alone proves nothing while an address is silent.
        let is_alone = !identified.is_empty() && identified.iter().all(Option::is_some);
        if nodes.is_empty() && !is_alone {
            return;
        }
        self.change(|table| table.seed_answered(seed, nodes.clone()));

        for node in &nodes {
            let began = Instant::now();
            if let Ok(answer) = self.poll(node).await {
                self.change(|table| table.polled(node, began, Ok(answer)));
            }
        }
    }

    /// The advertised address of the node that answers for a seed at one address.
    async fn identify(&self, seed: &NodeAddr, at: &NodeAddr) -> Option<NodeAddr> {
        let connecting = timeout(MIN_INTERVAL * 2, self.0.endpoint.connect_at(seed, at, Protocol::Client));
        let connection =
            connecting.await.ok()?.inspect_err(|error| tracing::debug!(%seed, %error, "no seed node")).ok()?;
        connection.close(CloseCode::DONE, "done");
        match connection.identity() {
            Role::Node(node) => Some(node.clone()),
            Role::Admin(_) | Role::Client(_) => None,
        }
    }

    async fn follow_issuer(self) {
        loop {
            let issuer = self.0.endpoint.credentials().issuer_name();
            self.set_facts(|facts| facts.issuer = issuer);
            sleep(ISSUER_INTERVAL).await;
        }
    }
}
