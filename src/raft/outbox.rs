//! Sends messages, holding each back until the state that it promises is durable (thesis section 3.8).

use crate::raft::{Envelope, Message, Raft};
use crate::types::Incarnation;

impl Raft {
    /// Sends a message that promises nothing about this peer's disk.
    pub(super) fn send(&mut self, to: Incarnation, message: Message) {
        debug_assert!(!message.promises_durable_state(), "votes and acceptances wait for the disk");
        debug_assert_ne!(to, self.id, "only its own vote goes to the peer itself");
        self.out.messages.push(Envelope { from: self.id, to, term: self.term(), message });
    }

    /// Sends a message once the current state is durable. Messages that wait for the same write and go to the same peer
    /// are merged where possible, so that a sender that retries its requests cannot fill the memory of a peer with a
    /// slow disk.
    pub(super) fn send_durable(&mut self, to: Incarnation, message: Message) {
        let envelope = Envelope { from: self.id, to, term: self.term(), message };
        let Some(token) = self.log.durable_after() else { return self.dispatch(envelope) };
        let same_write = self.held.iter_mut().rev().take_while(|(after, _)| *after == token);
        let mut same_peer = same_write.map(|(_, held)| held).filter(|held| held.to == to);
        if !same_peer.any(|held| held.message.merge(&envelope.message)) {
            self.held.push_back((token, envelope));
        }
    }

    pub(super) fn dispatch(&mut self, envelope: Envelope) {
        assert_eq!(envelope.term, self.term(), "held messages end with their term");
        if envelope.to == self.id {
            self.step_checked(envelope);
        } else {
            self.out.messages.push(envelope);
        }
    }
}
