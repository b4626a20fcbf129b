//! What a cluster was created with.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::settings::Settings;
use crate::types::{ClusterId, Digest};

/// What a cluster was created with, equal on all its replicas. In a machine, `component` and `settings` are the present
/// ones. The access list is not part of it, since it changes: a list given at creation is the log's second entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    /// The cluster.
    pub cluster: ClusterId,
    /// The digest of the backend's component.
    pub component: Digest,
    /// The backend's configuration.
    pub config: Bytes,
    /// The replicated settings.
    pub settings: Settings,
}

impl Genesis {
    /// The same cluster with another component and other budgets.
    #[cfg(feature = "server")]
    pub(crate) fn running(&self, component: Digest, budgets: crate::settings::Budgets) -> Self {
        Self { component, settings: Settings { budgets, ..self.settings }, ..self.clone() }
    }
}
