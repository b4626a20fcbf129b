//! What a peer knows about a backend that its snapshots do not reproduce.

use serde::{Deserialize, Serialize};

use crate::types::{Digest, HashChain, Index, LogPosition, PeerId};

/// A backend gave other outcomes after it was restored from a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Defect {
    pub(crate) component: Digest,
    /// The entry of that snapshot. A later upgrade might cure the defect.
    pub(crate) snapshot_at: Index,
    /// Whether only the running instance has the whole state. Otherwise the log still leads there.
    pub(crate) is_live_only: bool,
    /// Whether a restore might have changed results that clients have seen.
    pub(crate) may_have_lost_results: bool,
}

/// What a node remembers of a backend across a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainRecord {
    /// A recent entry, and the hash chain that a replay must have there.
    pub(crate) chain: Option<(LogPosition, HashChain)>,
    pub(crate) defect: Option<Defect>,
}

impl Defect {
    /// Whether the log is worth more than another snapshot.
    pub(crate) fn keeps_log(self) -> bool {
        !self.is_live_only
    }

    /// The instance is gone, and the next one is what the files lead to.
    pub(crate) fn after_restart(self) -> Self {
        Self { is_live_only: false, may_have_lost_results: self.may_have_lost_results || self.is_live_only, ..self }
    }

    pub(crate) fn warning(self, peer: &PeerId) -> String {
        let consequence = if self.may_have_lost_results {
            "its instance was restored from one, so its state may lack acknowledged results"
        } else if self.is_live_only {
            "only the running instance has the whole state, so a restart, a crash or a new peer can lose \
             acknowledged results"
        } else {
            "the peer keeps its log instead, up to 1 GiB"
        };
        let digest = self.component.to_string();
        format!(
            "the snapshots of {peer} do not reproduce its backend (digest {digest:.12}): {consequence}. They omit \
             something like the order of a HashMap, a skipped field, a global variable or the hidden state of a library. \
             At feature level 10 they hold the whole instance: see \"Snapshots that are not exact\" in \
             docs/reference/backend-sdk.md"
        )
    }
}
