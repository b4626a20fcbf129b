//! Collects what `zraft status` shows about this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use crate::placement::ZoneMap;
use crate::protocol::{FollowerContact, NodeReport, NodeStatus, PeerReport};
use crate::server::node::event_loop::liveness::LOST_TICKS;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::probes::Probes;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::{architectures, functions};
use crate::sys::clock::{to_ms, wall_clock_ms};
use crate::types::{Incarnation, NodeAddr};
use crate::wasm;

impl EventLoop {
    pub(super) fn status(&self) -> NodeStatus {
        NodeStatus {
            node: self.parts.node.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            engine: wasm::ENGINE.to_owned(),
            is_disk_full: self.full_disks.contains(&self.parts.node),
            starting: self.peers.starting_count(),
            peers: self
                .peers
                .listed()
                .values()
                .filter_map(|incarnation| Some((incarnation, self.peers.get(incarnation)?)))
                .map(|(incarnation, peer)| peer.status(*incarnation, &self.parts.snapshot_transfers))
                .collect(),
        }
    }

    /// Collects the warnings, and the other details that are not part of [`NodeStatus`].
    pub(super) fn report(&self) -> NodeReport {
        let now_ms = self.now().monotonic_ms;
        let contacts: Vec<_> = self.peers.values().flat_map(|peer| self.contacts_of(peer, now_ms)).collect();
        let sharing: BTreeSet<_> = self.peers.values().flat_map(|peer| peer.other_nodes(&self.parts.node)).collect();
        let credentials = self.parts.coordinator.endpoint.credentials();
        let named = || self.peers.named();
        let meters = || named().map(|peer| (peer.record.peer.name(), &*peer.usage.meter));
        let (functions, omitted_functions) = functions::usage(meters());
        let failing = functions::failing(meters(), wall_clock_ms());
        let failure_warning =
            |peer: &HostedPeer| Some(functions::warning(&peer.record.peer, failing.get(peer.record.peer.name())?));
        let warnings = [
            self.parts.store_histories.warnings(),
            self.parts.disk_watch.warnings(self.slow_disks),
            self.clocks.compared.warnings(),
            self.log_time_warnings(),
            self.replacement_warnings(),
            self.memory_warnings(),
            self.write_warnings(),
            self.parts.discovery.warnings(&self.missing_locations()),
            self.peers.values().flat_map(|peer| peer.warnings(now_ms)).collect(),
            named().flat_map(|peer| peer.archive_warnings(peer.now(self.round_times))).collect(),
            named().flat_map(|peer| self.backend_warnings(peer)).collect(),
            named().filter_map(failure_warning).collect(),
            credentials.warnings(SystemTime::now()),
            credentials.client_warnings(SystemTime::now()),
            self.list_warnings.clone(),
            self.certificate_warning.iter().cloned().collect(),
            self.parts.secret_watch.warning().into_iter().collect(),
            self.parts.snapshot_transfers.warnings(),
            self.parts.network.warnings(&self.parts.node, self.parts.snapshot_transfers.slow_links()),
            self.architectures.warnings(&sharing),
            silence_warnings(&contacts),
            self.zone_warnings(),
            self.revival_warnings(),
        ];
        let memory = |peer: &HostedPeer| (peer.record.peer.name().to_owned(), peer.memory());
        let service = |peer: &HostedPeer| Some((peer.record.peer.name().to_owned(), peer.service_usage()?));
        let archive = |peer: &HostedPeer| Some((peer.record.peer.name().to_owned(), peer.archive_status(now_ms)?));
        let lossy = named().filter(|peer| peer.defect.is_some());
        let at_risk = named().filter(|peer| peer.trials.risk().is_some());
        let exact = |peer: &HostedPeer| Some((peer.record.peer.name().to_owned(), peer.has_exact_snapshots()?));
        let equal = |peer: &HostedPeer| Some((peer.record.peer.name().to_owned(), peer.replica.memory_equal_at()?));
        let used = named().map(|peer| (peer.record.peer.name().to_owned(), peer.used_resources()));
        let no_rollback_reason = self.parts.registry.check_rollback().err();
        let memory_limit = self.parts.memory.limit();
        let Probes { ready, serving } = self.probes();
        NodeReport {
            serving: Some(serving),
            ready: Some(ready),
            fleet: self.parts.coordinator.fleet.as_ref().map(|fleet| fleet.zones()).unwrap_or_default(),
            rollback: no_rollback_reason.is_none(),
            no_rollback_reason,
            warnings: warnings.concat(),
            certificate_expires_ms: credentials.expires_ms(),
            ca_expires_ms: Some(credentials.ca_expires_ms()),
            crl_expires_ms: credentials.crl_expires_ms(),
            client_certificate_expires_ms: credentials.client_expires_ms(),
            revoked: Some(credentials.revoked_serials()),
            differing_lists: self.list_warnings.len() as u64,
            memory: named().map(memory).collect(),
            memory_limit_bytes: Some(memory_limit.map_or(0, |limit| limit.bytes)),
            memory_limit_source: memory_limit.map(|limit| limit.source.name().to_owned()),
            memory_used_bytes: self.parts.memory.used_bytes(),
            disk_free_bytes: self.parts.disk_gauge.free_bytes(),
            services: named().filter_map(service).collect(),
            architecture: Some(architectures::OWN.to_owned()),
            feature_level: Some(self.parts.feature_level),
            contacts,
            functions,
            omitted_functions,
            failing,
            failed_trials: at_risk.map(|peer| peer.record.peer.name().to_owned()).collect(),
            lossy_backends: lossy.map(|peer| peer.record.peer.name().to_owned()).collect(),
            exact_snapshots: named().filter_map(exact).collect(),
            memory_equal_at: named().filter_map(equal).collect(),
            archive_targets: self.parts.archiving.locations(),
            peers: named().map(|peer| (peer.record.peer.name().to_owned(), self.report_of(peer))).collect(),
            archives: named().filter_map(archive).collect(),
            resources: Some(self.parts.resources.clone()),
            used_resources: used.filter(|(_, used)| !used.is_empty()).collect(),
        }
    }

    fn report_of(&self, peer: &HostedPeer) -> PeerReport {
        PeerReport {
            log_bytes: peer.replica.log_bytes(),
            component_bytes: self.parts.registry.size_bytes(peer.component()),
            writes: peer.usage.writes,
            queries: peer.usage.queries,
            component_since: peer.replica.component_since(),
            crashes: peer.usage.meter.last_failures(),
            sending_warnings: peer.sending_warnings(),
            write_blockage: self.describe_write_blockage(peer),
        }
    }

    /// A node's warnings raise an alert, so it is silent if no move could help.
    fn zone_warnings(&self) -> Vec<String> {
        let zones = self.parts.coordinator.fleet.as_ref().map(|fleet| ZoneMap::new(fleet.zones()));
        let Some(zones) = zones.filter(ZoneMap::can_spread) else { return Vec::new() };
        zones.warnings(self.peers.named().map(|peer| {
            let voters = peer.replica.raft().configuration().voters.values();
            (peer.record.peer.name(), voters.map(|voter| voter.node()).collect())
        }))
    }

    fn backend_warnings(&self, peer: &HostedPeer) -> Vec<String> {
        let Some(backend) = self.parts.registry.loaded_backend(peer.component()) else { return Vec::new() };
        backend.warnings(format_args!("the backend of {}", peer.record.peer))
    }

    /// Reports when this peer last heard from each other member. Empty unless it is the leader.
    fn contacts_of(&self, peer: &HostedPeer, now_ms: u64) -> Vec<FollowerContact> {
        let raft = peer.replica.raft();
        if !raft.is_leader() {
            return Vec::new();
        }
        let longest_ms = u64::from(LOST_TICKS).saturating_mul(to_ms(self.parts.tick));
        let others = raft.configuration().members().into_iter().filter(|member| *member != raft.id());
        let contact = |member: Incarnation| {
            let follower = raft.address(member)?;
            let of_node = peer.replica.is_quiescent().then(|| self.silent_ms_of_node(follower.node())).flatten();
            let silent_ms = peer.contacts.silent_ms(member, now_ms).into_iter().chain(of_node).min();
            Some(FollowerContact {
                leader: peer.record.peer.clone(),
                follower: follower.clone(),
                silent_ms,
                is_silent: silent_ms.is_none_or(|silent_ms| silent_ms > longest_ms),
            })
        };
        others.filter_map(contact).collect()
    }
}

/// Returns a warning for each node whose peers are silent towards local leaders.
fn silence_warnings(contacts: &[FollowerContact]) -> Vec<String> {
    let mut silent: BTreeMap<&NodeAddr, (usize, Option<u64>)> = BTreeMap::new();
    for contact in contacts.iter().filter(|contact| contact.is_silent) {
        let (peers, silent_ms) = silent.entry(contact.follower.node()).or_insert((0, contact.silent_ms));
        *peers += 1;
        *silent_ms = (*silent_ms).into_iter().chain(contact.silent_ms).min();
    }
    let warning = |(node, (peers, silent_ms)): (&NodeAddr, (usize, Option<u64>))| {
        let since = silent_ms.map_or("since this node was started".to_owned(), |ms| format!("for {} s", ms / 1000));
        format!(
            "{node} has been silent {since}: check that it runs, and that no firewall blocks UDP (it has peers \
             of clusters that are led here: {peers})"
        )
    };
    silent.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_reported_once_for_all_its_peers() {
        let contact = |follower: &str, silent_ms, is_silent| FollowerContact {
            leader: "a@h1:7400".parse().unwrap(),
            follower: follower.parse().unwrap(),
            silent_ms,
            is_silent,
        };
        let warnings = silence_warnings(&[
            contact("a@h2:7400", Some(9_500), true),
            contact("b@h2:7400", None, true),
            contact("a@h3:7400", Some(20), false),
            contact("a@h4:7400", None, true),
        ]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("h2:7400 has been silent for 9 s"), "{warnings:?}");
        assert!(warnings[0].ends_with("led here: 2)"), "{warnings:?}");
        assert!(warnings[1].starts_with("h4:7400 has been silent since this node was started"), "{warnings:?}");
    }
}
