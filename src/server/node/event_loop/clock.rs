//! Exchanges the time with other nodes, and reports wrong clocks and logs that are ahead. `clocks` decides which time to
//! use. Nodes announce their CPU architecture in the same exchange.

use std::collections::BTreeSet;

use crate::machine::FAR_AHEAD_MS;
use crate::raft::CATCH_UP_FACTOR;
use crate::replica::Now;
use crate::server::clocks::{rough_duration, warning};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::NodeFrame;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::architectures;
use crate::server::telemetry::recent::Severity;
use crate::service::{MAX_ID, first_id_at};
use crate::sys::clock::{to_ms, wall_clock_ms};
use crate::sys::suspend::time_asleep;
use crate::types::NodeAddr;

impl EventLoop {
    /// Derives the times of a round from the readings of this node's clocks.
    pub(super) fn set_round_times(&mut self, clocks: Now) {
        if let Some(asleep_ms) = self.clocks.find_suspend(clocks, || to_ms(time_asleep())) {
            self.peers.values_mut().for_each(|peer| peer.replica.host_resumed(asleep_ms));
        }

        let before = std::mem::replace(&mut self.round_times, self.clocks.correct(clocks));
        // Their wake-ups are scheduled by the wall clock, which a log that is ahead does not follow.
        if self.round_times.has_jumped_since(before) {
            self.wake_leaders(|peer| peer.replica.wakes_at_ms().is_some());
        }
    }

    /// Sends the time to a node that has just connected, since a peer that joins there might become leader before the
    /// next exchange.
    pub(super) fn send_time(&mut self, node: &NodeAddr) {
        self.parts.network.send(node, true, &NodeFrame::Clock { wall_ms: wall_clock_ms() });
    }

    /// Every few seconds, sends the time to the nodes that share a cluster with this one, and compares all clocks.
    ///
    /// The first exchange happens right after startup, so these nodes immediately learn this store's new history (see
    /// `crate::server::store_histories`), even if this node has nothing else to send them.
    pub(super) fn exchange_time(&mut self) {
        let monotonic_ms = self.now().monotonic_ms;
        if !self.clocks.compared.is_send_due(monotonic_ms) {
            return;
        }
        let time = NodeFrame::Clock { wall_ms: wall_clock_ms() };
        let architecture = NodeFrame::Architecture(architectures::OWN.to_owned());
        let others: BTreeSet<_> = self.peers.values().flat_map(|peer| peer.other_nodes(&self.parts.node)).collect();
        self.parts.network.drop_broken_links(|node| others.contains(node));
        for node in others {
            self.parts.network.send(node, true, &time);
            self.parts.network.send(node, true, &architecture);
        }
        for (node, ahead) in self.clocks.find_wrong(monotonic_ms) {
            match ahead {
                Some(ahead) => {
                    let warning = warning(&node, ahead);
                    tracing::warn!("{warning}");
                    self.parts.recent.add(Severity::Warning, None, warning);
                }
                None => tracing::info!(%node, "the node's clock is correct again, or the node is silent"),
            }
        }
        self.report_logs_ahead();
    }

    /// The peers whose logs are far ahead of the clock, and by how many milliseconds.
    pub(super) fn logs_ahead(&self) -> impl Iterator<Item = (&HostedPeer, u64)> {
        let monotonic_ms = self.now().monotonic_ms;
        // A node that doubts its clock, as after a pause of its VM, does not accuse the logs that agree with it.
        let own_ms = self.clocks.own_ms(monotonic_ms);
        self.peers.named().filter_map(move |peer| {
            let clock_ms = own_ms.max(peer.now(self.round_times).wall_ms);
            let lead_ms = peer.replica.raft().own_time_ms(monotonic_ms).saturating_sub(clock_ms);
            (lead_ms > FAR_AHEAD_MS).then_some((peer, lead_ms))
        })
    }

    pub(super) fn log_time_warnings(&self) -> Vec<String> {
        self.logs_ahead().map(|(peer, lead_ms)| lead_warning(peer, lead_ms)).collect()
    }

    /// Logs the warning for each peer whose log has got ahead.
    fn report_logs_ahead(&mut self) {
        let mut ahead = BTreeSet::new();
        for (peer, lead_ms) in self.logs_ahead() {
            let incarnation = peer.replica.raft().id();
            if !self.clocks.logs_ahead.contains(&incarnation) {
                tracing::warn!("{}", lead_warning(peer, lead_ms));
            }
            ahead.insert(incarnation);
        }
        self.clocks.logs_ahead = ahead;
    }
}

fn lead_warning(peer: &HostedPeer, lead_ms: u64) -> String {
    let raft = peer.replica.raft();
    let voters: Vec<_> = raft.configuration().voters.values().map(ToString::to_string).collect();
    let peers = voters.join(",");
    let file = format!("{}-ahead.backup", peer.record.peer.name());
    let ids = if first_id_at(raft.last_time_ms()) > MAX_ID { " and can take no ID" } else { "" };
    let timers = if peer.replica.settings().extended.timers { " --timers on" } else { "" };
    format!(
        "the time of {} is {} ahead of the clock: calls see that time{ids}, timers for a date fire early, and durations \
         are a ninth longer, until the clock has caught up in {}; if the clock is right and that is too long, stop the \
         writers, and run `zraft backup {peers} {file}`. Only if that succeeds, replace the cluster by its backup: \
         `zraft delete {peers} --yes` and `zraft create {peers} --from {file} --reset-time{timers}`",
        peer.record.peer,
        rough_duration(lead_ms),
        rough_duration(lead_ms.saturating_mul(CATCH_UP_FACTOR))
    )
}
