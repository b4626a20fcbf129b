//! Reacts to files that were rolled back to an older copy, on this node or another one.
//! `crate::server::store_histories` detects the rollback.
//!
//! Local peers whose cluster has members on other nodes then count as rolled back. Their leaders are woken, and replace
//! them. A peer that is alone according to its files might be all that is left of its cluster, so it keeps running.
//! However, it doubts its configuration (`raft::outgrown`), and asks whether it is still a member (`removal_check`).

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::server::node::error::NodeError;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::{HistoryEvent, NodeEvent};
use crate::server::node::messages::wire::NodeFrame;
use crate::server::store_histories::seeds;
use crate::store::{RollbackDetector, SeenOpening};
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// How long a lone peer waits to hear from another leader when its files might be an older copy. Other nodes need at
/// most a second to compare this node's history, and leaders send several heartbeats per second.
const LEADER_WAIT: Duration = Duration::from_secs(3);

impl EventLoop {
    pub(super) fn handle_history_event(&mut self, event: HistoryEvent) {
        match event {
            HistoryEvent::Tell { node, seen } => {
                self.parts.network.send(&node, true, &NodeFrame::Outdated(seen));
                self.wake_leaders_of_peers_on(&node);
            }
            HistoryEvent::Outdated { by, seen } => self.own_files_outdated(&by, seen),
            HistoryEvent::OtherBeganAnew { node } => self.wake_leaders_of_peers_on(&node),
            HistoryEvent::BeforeGrowth { leader, reply } => self.add_opening(leader, reply),
            HistoryEvent::Changed => self.parts.network.reconnect_with(self.parts.store_histories.greeting()),
        }
    }

    /// Greets all known nodes at startup if this node has a lone peer, and makes that peer wait for their replies.
    /// Other nodes normally learn this node's history from its first messages, but a lone peer sends none.
    pub(super) fn greet_known_nodes(&mut self) {
        let known = self.parts.store_histories.rollback_detector.known_nodes();
        let (wait_ticks, node) = (self.leader_wait_ticks(), &self.parts.node);
        let mut alone: Vec<_> =
            self.peers.values_mut().filter(|peer| peer.other_nodes(node).next().is_none()).collect();
        if known.is_empty() || alone.is_empty() {
            return;
        }
        alone.iter_mut().for_each(|peer| peer.replica.wait_for_other_leaders(wait_ticks));
        for node in &known {
            self.parts.network.greet(node);
        }
    }

    pub(super) fn leader_wait_ticks(&self) -> u32 {
        u32::try_from(LEADER_WAIT.as_millis() / self.parts.tick.as_millis().max(1)).unwrap_or(u32::MAX)
    }

    /// Handles another node's claim that this node's files were rolled back. If the opening that it has seen proves
    /// this, the local peers have forgotten their promises. They must be marked as rolled back before other nodes may
    /// accept messages from this node again.
    fn own_files_outdated(&mut self, by: &NodeAddr, seen: SeenOpening) {
        let rollback_detector = self.parts.store_histories.rollback_detector.clone();
        if !rollback_detector.lacks(seen) {
            return;
        }
        let text =
            format!("the files of this node were put back to an older copy, as {by} knows: its peers are replaced");
        tracing::error!(node = %self.parts.node, "{text}");
        self.parts.store_histories.warn(&self.parts.node, text);
        let (wait_ticks, has_led) = (self.leader_wait_ticks(), rollback_detector.was_opened_since(seen));
        let (mut outdated, mut alone) = (BTreeSet::new(), BTreeSet::new());
        for (incarnation, peer) in self.peers.iter_mut() {
            // A joining peer without a log knows no other node either, but it is not alone.
            let is_voter = peer.replica.raft().configuration().is_voter(*incarnation);
            if !is_voter || peer.other_nodes(&self.parts.node).next().is_some() {
                peer.replica.mark_rolled_back();
                outdated.insert(*incarnation);
            } else {
                peer.replica.doubt_configuration(wait_ticks, has_led);
                alone.insert(*incarnation);
            }
        }
        self.touched.extend(outdated.union(&alone));
        let events = self.parts.events.clone();
        task::spawn_blocking(move || {
            // Several nodes might report the same rollback, so the new history might already exist.
            let is_needed = rollback_detector.lacks(seen);
            let begun = if is_needed { begin_anew(&rollback_detector, &outdated, &alone) } else { Ok(()) };
            match begun {
                // Sending only fails if the event loop has ended.
                Ok(()) => drop(events.blocking_send(NodeEvent::History(HistoryEvent::Changed))),
                Err(error) => {
                    tracing::error!(%error, "cannot store which peers are to be replaced; another node will ask again")
                }
            }
        });
    }

    /// Adds an opening to this store's history. Other nodes receive it before they host peers of the cluster that is
    /// about to grow.
    fn add_opening(&self, leader: Incarnation, reply: oneshot::Sender<Result<(), String>>) {
        let (rollback_detector, events) =
            (self.parts.store_histories.rollback_detector.clone(), self.parts.events.clone());
        task::spawn_blocking(move || {
            let added = add_opening(&rollback_detector, leader).map_err(|error| error.to_string());
            if added.is_ok() {
                // Sending only fails if the event loop has ended.
                let _ = events.blocking_send(NodeEvent::History(HistoryEvent::Changed));
            }
            let _ = reply.send(added);
        });
    }

    /// Wakes the quiescent local leaders of clusters that have a peer on `node`. If that node has lost some or all of
    /// its files, it says so in reply to their heartbeats, and they replace its peers (`replacement`).
    pub(super) fn wake_leaders_of_peers_on(&mut self, node: &NodeAddr) {
        let this_node = self.parts.node.clone();
        self.wake_leaders(|peer| peer.other_nodes(&this_node).any(|other| other == node));
    }
}

fn begin_anew(
    rollback_detector: &RollbackDetector,
    outdated: &BTreeSet<Incarnation>,
    alone: &BTreeSet<Incarnation>,
) -> Result<(), NodeError> {
    Ok(rollback_detector.begin_anew(outdated, alone, seeds()?)?)
}

fn add_opening(rollback_detector: &RollbackDetector, leader: Incarnation) -> Result<(), NodeError> {
    Ok(rollback_detector.add_opening(getrandom::u64()?, leader)?)
}
