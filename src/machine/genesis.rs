//! The parameters with which a cluster was created.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::settings::Settings;
use crate::types::{ClusterId, Digest};

/// The parameters with which a cluster was created, identical on all its replicas. In a machine, `component` and
/// `settings` are the current ones. The access list is not included: a list given at creation is the log's second
/// entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    /// The cluster.
    pub cluster: ClusterId,
    /// The digest of the component.
    pub component: Digest,
    /// The component's configuration.
    pub config: Bytes,
    /// The replicated settings.
    pub settings: Settings,
}

impl Genesis {
    /// Returns a copy with another component and other budgets.
    #[cfg(feature = "server")]
    pub(crate) fn running(&self, component: Digest, budgets: crate::settings::Budgets) -> Self {
        Self { component, settings: Settings { budgets, ..self.settings }, ..self.clone() }
    }
}
