//! Reads and changes the settings of a running cluster.

use std::time::Duration;

use crate::client::connection::calls::explained;
use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::machine::only_raises_fuel;
use crate::protocol::hand_over::Steps;
use crate::protocol::{HandOver, Reply, Request, RequestError};
use crate::settings::{ClusterSettings, Setting};
use crate::types::PeerId;

impl ClusterAdmin {
    /// Returns the settings of the cluster. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn settings(&self, timeout: Duration) -> Result<ClusterSettings, MembershipError> {
        self.change_settings_untried(&[], timeout).await
    }

    /// Changes some settings of the running cluster in one log entry, and returns all settings. The others keep their
    /// values, so concurrent changes of different settings do not undo each other. Needs an admin certificate, or admin
    /// access to the cluster, and [feature level](crate::feature_level::FeatureLevel::SETTINGS) 6.
    ///
    /// New budgets [hand a backend over](Self::hand_over), unless they only raise its fuel. The leader first tries that on
    /// a copy, and the changes are refused if it would lose data. The trial and the change each get `timeout`.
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
    pub async fn change_settings(
        &self,
        changes: &[Setting],
        timeout: Duration,
    ) -> Result<ClusterSettings, MembershipError> {
        if let Some(refusal) = self.try_new_budgets(changes, timeout).await? {
            let reason = format!("{refusal}; `change_settings_untried` accepts that");
            return Err(MembershipError::Failed(RequestError::Invalid { reason }));
        }
        self.change_settings_untried(changes, timeout).await
    }

    /// Tries the hand-over that these changes would cause, and returns why they should be refused. Fails if the present
    /// settings cannot be read, since the cluster might answer again in time for an untried change.
    pub(crate) async fn try_new_budgets(
        &self,
        changes: &[Setting],
        timeout: Duration,
    ) -> Result<Option<String>, MembershipError> {
        let is_budget = |change: &Setting| {
            use Setting::{ApplyFuel, ChunkFuel, MemoryBytes, QueryFuel};
            matches!(change, ApplyFuel(_) | QueryFuel(_) | ChunkFuel(_) | MemoryBytes(_))
        };
        if !changes.iter().any(is_budget) {
            return Ok(None);
        }

        let before = match self.settings(timeout).await {
            // A cluster that is too old for settings refuses the change too, and says more.
            Err(MembershipError::Failed(RequestError::Invalid { .. })) => return Ok(None),
            before => before?,
        };
        if !before.with(changes).is_ok_and(|after| !only_raises_fuel(&before.base.budgets, &after.base.budgets)) {
            return Ok(None);
        }

        let reason = match self.request_hand_over(Steps::Trial, timeout).await {
            Ok(HandOver::Kept { reason }) => reason,
            // That is how a leader before version 0.6.0 says that it has no trial.
            Ok(_) | Err(MembershipError::Failed(RequestError::Invalid { .. })) => return Ok(None),
            Err(error) => format!("that could not be tried: {error}"),
        };
        Ok(Some(format!("these budgets move the backend to a fresh instance, and {reason}")))
    }

    /// Like [`change_settings`](Self::change_settings), but without a trial. Nothing then notices if new budgets reset
    /// state that a backend does not save.
    ///
    /// # Errors
    /// Those of [`change_settings`](Self::change_settings).
    pub async fn change_settings_untried(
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
