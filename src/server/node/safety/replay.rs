//! What a node records of a service for `replica::replay_check`, and what it says about a replay that contradicts it.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::server::workers::restoration::contradiction::THIS_ENGINE;
use crate::types::{HashChain, LogPosition};

/// A recent entry of a service, and the hash chain that a replay must have there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::server::node) struct ServiceRecord {
    pub(in crate::server::node) position: LogPosition,
    pub(in crate::server::node) chain: HashChain,
    /// The engine that has computed the chain.
    pub(in crate::server::node) engine: Cow<'static, str>,
}

impl ServiceRecord {
    pub(in crate::server::node) fn new(position: LogPosition, chain: HashChain) -> Self {
        Self { position, chain, engine: Cow::Borrowed(THIS_ENGINE.as_str()) }
    }

    /// The engine that has computed the chain, unless it is this one.
    pub(in crate::server::node) fn other_engine(&self) -> Option<&str> {
        (self.engine != *THIS_ENGINE).then_some(&self.engine)
    }

    /// Describes a peer whose replay has contradicted this record, and what the operator should do.
    pub(in crate::server::node) fn contradiction(&self, name: &str) -> String {
        let remedy = if self.other_engine().is_none() {
            "undo what has changed on this system, delete `compiled` in log_dir, and restart the node"
        } else {
            "start the cluster's nodes on the former engine again"
        };
        format!(
            "its replay contradicts the hash chain that was recorded at entry {}, so it answers nothing and keeps its \
             files. The record is from {}, and this is {}. A peer that has the recorded state sends it once it leads. \
             If there is none, {remedy}. To accept the replayed state instead, which can undo acknowledged writes, stop \
             the node and run `zraft store accept-replay LOG_DIR {name}`: see docs/operating/disasters.md",
            self.position.index, self.engine, *THIS_ENGINE
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wasm::ENGINE;

    #[test]
    fn a_contradiction_names_both_engines_and_a_remedy_that_fits() {
        let same = ServiceRecord::new(LogPosition::ZERO, HashChain(1));
        assert!(same.contradiction("shop").contains("delete `compiled`"));

        let other = ServiceRecord { engine: "wasmtime 1".into(), ..same.clone() };
        assert_eq!([same.other_engine(), other.other_engine()], [None, Some("wasmtime 1")]);
        let text = other.contradiction("shop");
        assert!(["from wasmtime 1,", ENGINE, "on the former engine"].iter().all(|part| text.contains(part)), "{text}");
    }

    /// A record matters most to the next version.
    #[test]
    fn the_stored_form_of_a_record_is_frozen() {
        let stored = crate::codec::encode(&(LogPosition::ZERO, HashChain(7), "engine"));
        let record = ServiceRecord { position: LogPosition::ZERO, chain: HashChain(7), engine: "engine".into() };
        assert_eq!(crate::codec::decode::<ServiceRecord>(&stored).unwrap(), record);
    }
}
