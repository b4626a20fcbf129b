//! Reads and changes the settings of a running cluster.

use std::time::Duration;

use crate::client::connection::calls::explained;
use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::protocol::{Reply, Request};
use crate::settings::{ClusterSettings, Setting};
use crate::types::PeerId;

impl ClusterAdmin {
    /// Returns the settings of the cluster. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn settings(&self, timeout: Duration) -> Result<ClusterSettings, MembershipError> {
        self.change_settings(&[], timeout).await
    }

    /// Changes some settings of the running cluster in one log entry, and returns all settings. The others keep their
    /// values, so concurrent changes of different settings do not undo each other. Needs an admin certificate, or admin
    /// access to the cluster, and [feature level](crate::feature_level::FeatureLevel::SETTINGS) 6.
    ///
    /// ```no_run
    /// # async fn example(client: zraft::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use zraft::settings::Setting;
    ///
    /// let changes = [Setting::MemoryBytes(10 << 30), Setting::EphemeralCalls(false)];
    /// let admin = client.admin(vec!["shop@10.0.0.1:7400".parse()?]);
    /// admin.change_settings(&changes, Duration::from_secs(10)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::Invalid`] no setting was changed. After [`MembershipError::Unknown`]
    /// and [`RequestError::Unknown`] the change might have been applied, or might still be: read the settings.
    ///
    /// [`RequestError::Invalid`]: crate::protocol::RequestError::Invalid
    /// [`RequestError::Unknown`]: crate::protocol::RequestError::Unknown
    pub async fn change_settings(
        &self,
        changes: &[Setting],
        timeout: Duration,
    ) -> Result<ClusterSettings, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::Settings {
            peer: peer.name().to_owned(),
            changes: changes.to_vec(),
            timeout_ms,
        };
        let answer = self.ask_leader(request, timeout, !changes.is_empty()).await;
        let lack = if changes.is_empty() { "cannot show settings" } else { "cannot change all of these settings" };
        let (leader, reply) = answer.map_err(|error| error.explained(lack))?;
        let settings = match reply {
            Reply::Settings(json) => serde_json::from_str(&json).ok(),
            _ => None,
        };
        settings.ok_or_else(|| MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() }))
    }
}

impl MembershipError {
    /// Replaces an older node's refusal with an actionable message. `lack` completes "a version of zraft that …".
    pub(in crate::client) fn explained(self, lack: &str) -> Self {
        match self {
            Self::Failed(error) => Self::Failed(explained(error, "the peer or its leader", lack)),
            error => error,
        }
    }
}
