//! Removes the recorded hash chain of a service, so that its peer accepts whatever state its next replay leads to.

use crate::server::node::hints::ChainRecords;
use crate::server::node::offline::StoppedNode;
use crate::server::node::safety::replay::ServiceRecord;
use crate::store::StoreError;
use crate::types::Incarnation;

impl StoppedNode {
    /// The peer with this name, if it has a record.
    pub(crate) fn recorded_service(&self, name: &str) -> Result<Option<Incarnation>, StoreError> {
        let records = self.service_records()?;
        let named = self.peers.iter().filter(|(_, record)| record.peer.name() == name);
        Ok(named.map(|(stored, _)| stored.incarnation).find(|peer| records.contains_key(peer)))
    }

    pub(crate) fn remove_service_record(&self, peer: Incarnation) -> Result<(), StoreError> {
        let mut records = self.service_records()?;
        records.remove(&peer);
        self.hints.of_service_chains().write(&records)
    }

    fn service_records(&self) -> Result<ChainRecords<ServiceRecord>, StoreError> {
        Ok(self.hints.of_service_chains().read()?.unwrap_or_default())
    }
}
