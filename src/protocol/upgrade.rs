//! Upgrades, which switch a running cluster to another component.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::feature_level::FeatureLevel;
use crate::protocol::membership::format_peers;
use crate::protocol::{BackendFault, PeerFailure, format_failures};
use crate::types::{Digest, Index, PeerId};

/// Maximum size of a migration argument, in bytes.
pub const MAX_MIGRATION_BYTES: usize = 256 << 10;

/// The component that a cluster is upgraded to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeCluster {
    /// The digest of the component that follows on the stream.
    pub component: Digest,
    /// The component's size, in bytes.
    pub component_size_bytes: u64,
    /// The operator's migration argument for the new backend, at most [`MAX_MIGRATION_BYTES`].
    pub migration: Option<Bytes>,
}

impl UpgradeCluster {
    /// Describes an upgrade to this component.
    #[must_use]
    pub fn to(component: &[u8], migration: Option<Bytes>) -> Self {
        Self { component: Digest::of(component), component_size_bytes: component.len() as u64, migration }
    }

    /// Refuses an upgrade that was planned for another component than the cluster runs `now`, unless it has already
    /// taken effect.
    #[cfg(feature = "client")]
    pub(crate) fn check_from(&self, from: Digest, now: Digest) -> Result<(), super::RequestError> {
        if now == from || now == self.component {
            return Ok(());
        }
        Err(super::RequestError::NotUpgraded(UpgradeRefusal::Changed { now }))
    }
}

/// The result of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The index of its entry in the log.
    pub index: Index,
    /// The new backend's name for the format of its state, or why the cluster has kept its backend.
    pub result: Result<String, UpgradeRefusal>,
}

/// What the leader has found by trying an upgrade on a copy of a backend's state, in sentences for an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UpgradeTrial {
    /// The build whose state was to be tried. `None` if there is nothing to try, as for a service, or if the leader's
    /// version of zraft has no trials.
    pub from: Option<Digest>,
    /// Whether the new build has taken over the state, and restored its own snapshot of it.
    pub has_run: bool,
    /// What changes with consent or needs none, and what could not be checked.
    pub changes: Vec<String>,
    /// What would be lost without consent, or why the trial could not run.
    pub warnings: Vec<String>,
    /// The same, if the new build asks for strict upgrades. The upgrade must then not be proposed.
    pub refusals: Vec<String>,
    /// The calls of running clients that the new build would refuse, misread or answer in another shape. `None` if that
    /// is unknown: no call was sampled, one could not be tried, or the leader runs a version before 0.6.0.
    #[serde(skip)]
    pub breaking: Option<Vec<String>>,
}

/// Why an upgrade failed. All replicas keep the old component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UpgradeRefusal {
    /// The cluster was upgraded by another request in the meantime.
    #[error("another upgrade has moved the cluster to {now}; look at its status before you try again")]
    Changed {
        /// The component that it runs.
        now: Digest,
    },
    /// The new backend refuses the state of the old one, with this reason.
    #[error("the cluster keeps the old component, because the new one refuses its state: {0}")]
    Refused(String),
    /// The old backend failed while it wrote its state, or the new one while it read it.
    #[error("the cluster keeps the old component, because one of the two crashed while the state was moved: {0}")]
    Fault(BackendFault),
    /// Too few peers have received the new component, or one of them cannot run it. No upgrade was proposed.
    #[error("the new backend is not ready on enough peers, nothing was changed: {}", format_failures(.0))]
    NotDistributed(Vec<PeerFailure>),
    /// Some peers do not support upgrades, or have not reported that they do. No upgrade was proposed.
    #[error(
        "this needs feature level {needs}, and the cluster has {has}: some peers have not reported support, because \
         their nodes are down, run an older zraft, or have a lower limit (setting feature_level): {}", format_peers(.by)
    )]
    NotYet {
        /// The feature level that is necessary.
        needs: FeatureLevel,
        /// The cluster's feature level.
        has: FeatureLevel,
        /// The peers that have not reported support.
        by: Vec<PeerId>,
    },
}

#[cfg(feature = "server")]
impl UpgradeStatus {
    /// Removes the text of a refusal, which can quote a row or a panic. Every client can ask for a node's status.
    pub(crate) fn withhold_reason(&mut self) {
        if let Err(UpgradeRefusal::Refused(text) | UpgradeRefusal::Fault(BackendFault { message: text, .. })) =
            &mut self.result
        {
            "an administrator's `zraft status` shows why".clone_into(text);
        }
    }
}
