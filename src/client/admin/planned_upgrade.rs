//! Upgrades that hold only for the component that they were planned for.

use std::time::Duration;

use bytes::Bytes;

use crate::client::admin::cluster_admin::no_such_peer;
use crate::client::connection::calls::is_unknown_request;
use crate::client::routing::retry::CallKind;
use crate::client::session::light::interface::read_interface;
use crate::client::{CallError, ClusterAdmin, MembershipError, SessionError};
use crate::interface::Interface;
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::{Reply, Request, RequestError, UpgradeCluster, UpgradeRefusal};
use crate::types::{Digest, Index, PeerId};

/// How often an interface is read while the component keeps changing.
const MAX_ATTEMPTS: usize = 3;

impl ClusterAdmin {
    /// Returns the digest and the interface of the service that the cluster runs. Call it before
    /// [`plan_upgrade`](Self::plan_upgrade), and pass the digest to [`upgrade_from`](Self::upgrade_from).
    ///
    /// # Errors
    /// [`SessionError::Call`] if no peer answers, [`SessionError::Failed`] if the cluster runs a backend.
    pub async fn current_service(&self, timeout: Duration) -> Result<(Digest, Interface), SessionError> {
        let (peer, _) = self.locate().await?;
        let request = Request::Interface { peer: peer.name().to_owned() };
        let mut now = self.component_of(&peer).await?;
        for _ in 0..MAX_ATTEMPTS {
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
        let upgrade = UpgradeCluster::to(&component, migration);
        let request = |peer: &PeerId, timeout_ms| ExtensionRequest::UpgradeFrom {
            peer: peer.name().to_owned(),
            from,
            upgrade: upgrade.clone(),
            timeout_ms,
        };
        match self.ask_leader_with(request, &component, timeout, CallKind::Change).await {
            Ok((_, Reply::Upgraded { index })) => Ok(index),
            Ok((leader, _)) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
            Err(MembershipError::Failed(error)) if is_unknown_request(&error) => {
                let leader = self.get_conf(timeout).await?.leader;
                let now = self.component_of(&leader).await.map_err(MembershipError::of_search)?;
                upgrade.check_from(from, now).map_err(MembershipError::Failed)?;
                self.upgrade(component, upgrade.migration, timeout).await
            }
            Err(error) => Err(error),
        }
    }

    async fn component_of(&self, peer: &PeerId) -> Result<Digest, SessionError> {
        let status = self.client.status(peer.node()).await.map_err(SessionError::Call)?;
        let found = status.peers.iter().find(|status| status.peer.name() == peer.name());
        Ok(found.ok_or_else(|| SessionError::Failed(no_such_peer(peer)))?.component)
    }
}
