//! Upgrades a cluster to another component, after a trial on a copy of its state.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::client::admin::cluster_admin::no_such_peer;
use crate::client::connection::calls::is_unknown_request;
use crate::client::routing::retry::CallKind;
use crate::client::session::light::interface::read_interface;
use crate::client::{CallError, ClusterAdmin, MembershipError, SessionError};
use crate::codec;
use crate::interface::Interface;
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::{Reply, Request, RequestError, UpgradeCluster, UpgradeRefusal, UpgradeTrial};
use crate::types::{Digest, Index, PeerId};

/// How often a trial is begun while leaders fail during it.
const MAX_TRIAL_ATTEMPTS: usize = 3;

/// How often an interface is read while the component keeps changing.
const MAX_INTERFACE_ATTEMPTS: usize = 3;

impl ClusterAdmin {
    /// Upgrades the running cluster to another backend. The leader first [tries](Self::try_upgrade) that on a copy of
    /// the state, and this method logs the trial's warnings. The leader then sends the component to the nodes of all
    /// reachable members, at least a quorum. One log entry moves the state on every replica: the new component's `restore`
    /// receives the old state and `migration`. Commands before that entry run on the old backend, later ones on the new
    /// backend. Returns that entry, or `None` if the cluster already runs this component. The trial and the upgrade each
    /// get `timeout`. Needs an admin certificate.
    ///
    /// The cluster refuses to remove a stream whose events a push has yet to deliver, and a strict backend's upgrade that
    /// would lose a field. To allow that, name the stream or the field in an
    /// [`UpgradeArgument`](crate::description::UpgradeArgument), and pass its encoding as `migration`.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::NotUpgraded`] all replicas continue with the old backend. After
    /// [`MembershipError::Unknown`] and [`RequestError::Unknown`] the cluster may have been upgraded, or may still be:
    /// check its status. This method never retries an upgrade whose answer was lost, because another client may have
    /// upgraded the cluster further in the meantime.
    pub async fn upgrade(
        &self,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Index>, MembershipError> {
        let from = self.pass_trial(&component, &migration, timeout).await?;
        self.propose_upgrade(from, component, migration, timeout).await
    }

    /// Like [`upgrade`](Self::upgrade), but only if the cluster still runs the component `from`. A leader of version
    /// 0.2.0 or older cannot check that atomically, so it is then checked just before the request.
    ///
    /// # Errors
    /// [`UpgradeRefusal::Changed`] if another upgrade came first, and the errors of [`upgrade`](Self::upgrade).
    pub async fn upgrade_from(
        &self,
        from: Digest,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Index>, MembershipError> {
        self.pass_trial(&component, &migration, timeout).await?;
        self.propose_upgrade(Some(from), component, migration, timeout).await
    }

    /// Like [`upgrade`](Self::upgrade), but without a trial. Nothing then notices if the new build drops a field, or
    /// cannot restore its own snapshots.
    ///
    /// # Errors
    /// Those of [`upgrade`](Self::upgrade).
    pub async fn upgrade_untried(
        &self,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Index>, MembershipError> {
        let upgrade = UpgradeCluster::to(&component, migration);
        let request = |peer: &PeerId, timeout_ms| Request::Upgrade {
            peer: peer.name().to_owned(),
            upgrade: upgrade.clone(),
            timeout_ms,
        };
        upgraded(self.ask_leader_with(request, &component, timeout, CallKind::Change).await?)
    }

    /// Has the leader try an upgrade on a copy of a backend's state, and changes nothing. The new build must take over
    /// the state, and restore its own snapshot of it. The result names the state that it would lose, and the
    /// calls of running clients that it would break. Needs an admin certificate.
    ///
    /// # Errors
    /// [`RequestError::NotUpgraded`] if the new build fails at that, and the errors of a request that changes nothing.
    pub async fn try_upgrade(
        &self,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<UpgradeTrial, MembershipError> {
        let upgrade = UpgradeCluster::to(&component, migration);
        let deadline = Instant::now() + timeout;
        let with_calls = |peer, upgrade, timeout_ms| ExtensionRequest::TryUpgradeAndCalls { peer, upgrade, timeout_ms };
        if let Some((trial, breaking)) = self.request_trial(with_calls, &upgrade, &component, deadline).await? {
            return Ok(UpgradeTrial { breaking, ..trial });
        }

        let of_state = |peer, upgrade, timeout_ms| ExtensionRequest::TryUpgrade { peer, upgrade, timeout_ms };
        Ok(self.request_trial(of_state, &upgrade, &component, deadline).await?.unwrap_or_else(|| {
            let reason = "the upgrade was not tried on the state, because the leader runs an older zraft";
            UpgradeTrial { changes: vec![reason.to_owned()], ..UpgradeTrial::default() }
        }))
    }

    /// Returns `None` if the leader does not know the request.
    async fn request_trial<T: DeserializeOwned>(
        &self,
        request: fn(String, UpgradeCluster, u64) -> ExtensionRequest,
        upgrade: &UpgradeCluster,
        component: &Bytes,
        deadline: Instant,
    ) -> Result<Option<T>, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| request(peer.name().to_owned(), upgrade.clone(), timeout_ms);
        let timeout = deadline.saturating_duration_since(Instant::now());

        // A trial is sent like a change, which has a body and may take long. But it is safe to retry.
        let mut last = String::new();
        for _ in 0..MAX_TRIAL_ATTEMPTS {
            let time_left = deadline.saturating_duration_since(Instant::now());
            last = match self.ask_leader_with(request, component, time_left, CallKind::Change).await {
                Ok((_, Reply::Answered { reply: Ok(trial) })) if let Ok(trial) = codec::decode(&trial) => {
                    return Ok(Some(trial));
                }
                Ok((leader, _)) => return Err(MembershipError::Call(mismatched(&leader))),
                Err(MembershipError::Failed(error)) if is_unknown_request(&error) => return Ok(None),
                Err(MembershipError::Unknown(error)) => error.to_string(),
                Err(MembershipError::Failed(RequestError::Unknown)) => "the upload was interrupted".to_owned(),
                Err(error) => return Err(error),
            };
            if Instant::now() >= deadline {
                break;
            }
        }
        Err(MembershipError::Timeout { after: timeout, last: format!("the trial of the upgrade did not end: {last}") })
    }

    /// Returns the digest and the interface of the service that the cluster runs. Call it before
    /// [`plan_upgrade`](Self::plan_upgrade), and pass the digest to [`upgrade_from`](Self::upgrade_from).
    ///
    /// # Errors
    /// [`SessionError::Call`] if no peer answers, [`SessionError::Failed`] if the cluster runs a backend.
    pub async fn current_service(&self, timeout: Duration) -> Result<(Digest, Interface), SessionError> {
        let (peer, _) = self.locate().await?;
        let request = Request::Interface { peer: peer.name().to_owned() };
        let mut now = self.component_of(&peer).await?;
        for _ in 0..MAX_INTERFACE_ATTEMPTS {
            // The peer first catches up with its leader, which can change its component.
            let interface = read_interface(match self.client.call(peer.node(), &request, timeout).await {
                Ok(Reply::Failed(error)) => Err(SessionError::Failed(error)),
                answer => answer.map_err(SessionError::Call),
            })?;
            let before = std::mem::replace(&mut now, self.component_of(&peer).await?);
            if before == now {
                return Ok((now, interface));
            }
        }
        Err(SessionError::Failed(RequestError::NotUpgraded(UpgradeRefusal::Changed { now })))
    }

    /// Fails unless a trial allows the upgrade. Returns the build that it holds for.
    async fn pass_trial(
        &self,
        component: &Bytes,
        migration: &Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Digest>, MembershipError> {
        let trial = self.try_upgrade(component.clone(), migration.clone(), timeout).await?;
        if !trial.refusals.is_empty() {
            let refusal = UpgradeRefusal::Refused(trial.refusals.join("; "));
            return Err(MembershipError::Failed(RequestError::NotUpgraded(refusal)));
        }

        trial.changes.iter().for_each(|change| tracing::info!("{change}"));
        trial.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        trial.breaking.iter().flatten().for_each(|call| tracing::warn!("the upgrade breaks clients of {call}"));
        Ok(trial.from)
    }

    /// Upgrades without a further trial, and only if the cluster still runs `from`, if that is set.
    pub(crate) async fn propose_upgrade(
        &self,
        from: Option<Digest>,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Index>, MembershipError> {
        let Some(from) = from else { return self.upgrade_untried(component, migration, timeout).await };
        let upgrade = UpgradeCluster::to(&component, migration);
        let request = |peer: &PeerId, timeout_ms| ExtensionRequest::UpgradeFrom {
            peer: peer.name().to_owned(),
            from,
            upgrade: upgrade.clone(),
            timeout_ms,
        };
        match self.ask_leader_with(request, &component, timeout, CallKind::Change).await {
            Err(MembershipError::Failed(error)) if is_unknown_request(&error) => {
                let leader = self.get_conf(timeout).await?.leader;
                let now = self.component_of(&leader).await.map_err(MembershipError::of_search)?;
                upgrade.check_from(from, now).map_err(MembershipError::Failed)?;
                self.upgrade_untried(component, upgrade.migration, timeout).await
            }
            answer => upgraded(answer?),
        }
    }

    async fn component_of(&self, peer: &PeerId) -> Result<Digest, SessionError> {
        let status = self.client.status(peer.node()).await.map_err(SessionError::Call)?;
        let found = status.peers.iter().find(|status| status.peer.name() == peer.name());
        Ok(found.ok_or_else(|| SessionError::Failed(no_such_peer(peer)))?.component)
    }
}

fn upgraded((leader, reply): (PeerId, Reply)) -> Result<Option<Index>, MembershipError> {
    match reply {
        Reply::Upgraded { index } => Ok(index),
        _ => Err(MembershipError::Unknown(mismatched(&leader))),
    }
}

fn mismatched(leader: &PeerId) -> CallError {
    CallError::Mismatched { node: leader.node().clone() }
}
