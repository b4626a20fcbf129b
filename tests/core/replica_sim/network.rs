//! The network between nodes, which delays, duplicates, reorders and drops messages.

use rand::RngExt;
use zraft::raft::Message;
use zraft::replica::PeerMessage;

use super::Sim;
use super::files::File;

/// A message in flight, with the file of the snapshot that it announces.
pub(super) struct InFlight {
    due: u64,
    message: PeerMessage,
    file: Option<File>,
}

impl Sim {
    pub(super) fn send_message(&mut self, message: PeerMessage, file: Option<File>) {
        // A healed network must be fast enough that a leader keeps its followers. An election timeout is at least ten
        // steps.
        let latest = if self.is_healed { 3 } else { 30 };
        let due = self.now + if self.rng.random_bool(0.2) { self.rng.random_range(0..latest) } else { 1 };
        if self.rng.random_bool(0.03) {
            self.count("duplicate");
            let due = self.now + self.rng.random_range(0..60);
            self.network.push(InFlight { due, message: message.clone(), file: file.clone() });
        }
        self.network.push(InFlight { due, message, file });
    }

    /// Delivers the messages that are due, in random order.
    pub(super) fn deliver(&mut self) {
        let now = self.now;
        let paused = &self.paused;
        let is_due =
            |in_flight: &mut InFlight| in_flight.due <= now && !paused.contains_key(&in_flight.message.envelope.to);
        let mut due: Vec<_> = self.network.extract_if(.., is_due).collect();
        while !due.is_empty() {
            let InFlight { message, file, .. } = due.swap_remove(self.rng.random_range(0..due.len()));
            let (from, to) = (message.envelope.from, message.envelope.to);
            let is_lost = self.rng.random_bool(self.loss)
                || self.blocked.contains(&(from, to))
                || self.down.contains(&to)
                || self.is_separated(from, to);
            if file.is_some() {
                self.count(if is_lost { "lost snapshot" } else { "snapshot arrives" });
                if !self.down.contains(&from) {
                    self.replica(from).snapshot_sent(to, !is_lost);
                }
            }
            if is_lost {
                self.count("lost message");
                continue;
            }
            let clocks = self.clocks(to);
            let node = self.nodes.get_mut(&to).expect("a node");
            if let (Some(file), Message::Snapshot { meta }) = (file, &message.envelope.message) {
                node.components.insert(file.component());
                node.files.insert(meta.position, file);
            }
            let was_rolled_back = node.replica.is_rolled_back();
            node.replica.step(message, clocks);
            if !was_rolled_back && node.replica.is_rolled_back() {
                self.rollback_shown(to);
            }
            if self.rng.random_bool(self.settle_probability) {
                self.settle(to);
            }
        }
    }
}
