//! Removes the recorded hash chain of a peer, so that it accepts whatever state its next replay leads to.

use crate::server::node::offline::StoppedNode;
use crate::store::StoreError;
use crate::types::Incarnation;

impl StoppedNode {
    /// The peer with this name, if it has a record.
    pub(crate) fn recorded_peer(&self, name: &str) -> Option<Incarnation> {
        let named = self.peers.iter().filter(|(_, record)| record.peer.name() == name);
        named.map(|(stored, _)| stored.incarnation).find(|peer| self.chains.has(*peer))
    }

    pub(crate) fn remove_record(mut self, peer: Incarnation) -> Result<(), StoreError> {
        self.chains.remove(peer);
        self.chains.write()
    }
}
