//! Carries out the effects of replicas: log writes, messages, machine jobs and replies to clients.

use std::time::Duration;

use crate::raft::{Envelope, LogRead, Message, Write};
use crate::replica::{Effects, PeerMessage};
use crate::server::node::event_loop::state::{EventLoop, Parts};
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::wire::{NodeFrame, PeerFrame};
use crate::server::node::network::Network;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::latencies::Latencies;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::job::MachineJob;
use crate::types::Incarnation;
use crate::util::task;

/// How long a leader may hold back new entries from the followers that its quorum does not need. This is long enough to
/// combine several batches even when many clusters are busy, and short compared to any timeout.
const DEFER_FOR: Duration = Duration::from_millis(50);

impl EventLoop {
    /// Carries out a replica's effects. Returns whether the replica has more effects.
    pub(super) fn carry_out_effects(&mut self, incarnation: Incarnation) -> bool {
        let now = self.now_of(incarnation);
        let Some(peer) = self.peers.get_running(&incarnation) else { return false };
        peer.replica.set_has_consumers(peer.outside.is_followed() || peer.live_clients.count() > 0);
        let effects = peer.replica.effects(now);
        let has_more = peer.replica.has_effects();
        peer.live_clients.make_visible(peer.replica.machine().0);
        let is_disk_full = self.full_disks.contains(&self.parts.node);
        let Effects {
            write,
            messages,
            log_reads,
            snapshots,
            jobs,
            component,
            answers,
            dropped_writes,
            events,
            status,
            stop,
        } = effects;
        time_commits(peer, write.as_ref(), self.round_us, &self.parts.latencies);
        if let Some(write) = write {
            if let Some(snapshot) = &write.snapshot {
                peer.snapshot_write = Some((write.token, snapshot.position));
            }
            self.writes.push((incarnation, write));
        }
        if let Some(status) = status {
            let leader = peer.replica.leader().map(|leader| leader.to_string());
            let text = match &leader {
                Some(leader) => format!("{leader} leads, in term {}", status.term),
                None => format!("no leader is known, in term {}", status.term),
            };
            self.parts.recent.add(Severity::Info, Some(peer.record.peer.name()), text);
            tracing::info!(peer = %peer.record.peer, role = %status.role, term = %status.term, leader,
                "role or leader changed");
        }
        self.traces.update(incarnation, &peer.replica);
        if !jobs.is_empty() {
            peer.machine_used();
        }
        let has_deferred = peer.replica.raft().has_deferred();
        let is_replay_wrong = peer.replica.contradicts_record() || peer.replica.exceeded_margin().is_some();
        let has_replay_check_changed = is_replay_wrong != peer.wrong_replay.is_some();
        for message in messages {
            Self::send_message(&mut self.parts.network, peer, message, is_disk_full);
        }
        for envelope in snapshots {
            Self::send_snapshot(&self.parts, peer, envelope, is_disk_full);
        }
        for read in log_reads {
            self.read_entries(incarnation, read);
        }
        for job in jobs {
            self.jobs.push((incarnation, MachineJob::Replica(job)));
        }
        for answer in answers {
            self.answer_client(answer);
        }
        for dropped in dropped_writes {
            self.report_dropped_write(dropped);
        }
        for (stream, event) in events {
            self.send_session_event(stream, event);
        }
        if let Some(component) = component {
            self.fetch_component(incarnation, component, Duration::ZERO);
        }
        if let Some(reason) = stop {
            self.stop_peer(incarnation, &reason);
        }
        if has_replay_check_changed {
            self.replay_check_changed(incarnation);
        }
        if has_deferred {
            self.send_deferred_soon(incarnation);
        }
        has_more
    }

    fn send_message(network: &mut Network, peer: &HostedPeer, message: PeerMessage, is_disk_full: bool) {
        let envelope = &message.envelope;
        if peer.is_isolated() {
            return;
        }
        // The address is unknown if the receiver has just left the configuration. Such a peer needs no message.
        let Some(to) = peer.node_of(envelope.to) else { return };
        let is_urgent = !matches!(envelope.message, Message::Append { .. });
        let frame = PeerFrame { cluster: peer.record.genesis.cluster, message, is_disk_full };
        network.send(to, is_urgent, &NodeFrame::Peer(frame));
    }

    fn send_snapshot(parts: &Parts, peer: &HostedPeer, envelope: Envelope, is_disk_full: bool) {
        let Some(to) = peer.node_of(envelope.to).cloned() else { return };
        let message = PeerMessage { envelope, piggyback: None };
        let frame = PeerFrame { cluster: peer.record.genesis.cluster, message, is_disk_full };
        parts.snapshot_transfers.send(to, frame);
    }

    fn read_entries(&self, incarnation: Incarnation, read: LogRead) {
        let (store, events) = (self.parts.store.clone(), self.parts.events.clone());
        task::spawn_blocking(move || {
            let entries = store.read(incarnation, &read);
            // Sending only fails if the event loop has ended.
            let _ = events.blocking_send(LocalEvent::LogRead { incarnation, read, entries });
        });
    }

    /// Makes sure that a leader sends the entries that it has deferred (for followers that its quorum does not need)
    /// within `DEFER_FOR`. All leaders on the node share one timer.
    fn send_deferred_soon(&mut self, incarnation: Incarnation) {
        let is_first = self.leaders_with_deferred.is_empty();
        self.leaders_with_deferred.insert(incarnation);
        if is_first {
            let events = self.parts.events.clone();
            tokio::spawn(async move {
                tokio::time::sleep(DEFER_FOR).await;
                // Sending only fails if the event loop has ended.
                let _ = events.send(LocalEvent::SendDeferred).await;
            });
        }
    }

    pub(super) fn send_deferred(&mut self) {
        for incarnation in std::mem::take(&mut self.leaders_with_deferred) {
            if let Some(peer) = self.running_peer(incarnation) {
                peer.replica.send_deferred();
            }
        }
    }
}

/// Measures how long a leader's entries take from proposal to commit.
fn time_commits(peer: &mut HostedPeer, write: Option<&Write>, now_us: u64, latencies: &Latencies) {
    let raft = peer.replica.raft();
    if !raft.is_leader() {
        return peer.usage.stepped_down();
    }
    if let Some(last) = write.and_then(|write| write.entries.last()) {
        peer.usage.proposed(last.index, now_us);
    }
    while let Some(latency_us) = peer.usage.committed(raft.commit(), now_us) {
        latencies.committed(latency_us);
    }
}
