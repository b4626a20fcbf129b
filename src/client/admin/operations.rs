//! Administration: status, access lists, upgrades and leader transfers.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::access::{ANONYMOUS, AccessControl, AccessList};
use crate::client::admin::cluster_admin::no_such_peer;
use crate::client::routing::retry::CallKind;
use crate::client::{CallError, Client, ClusterAdmin, MembershipError, SessionError};
use crate::protocol::location::Location;
use crate::protocol::{CanaryReport, NodeReport, NodeStatus, Reply, Request, RequestError, RunCanary, UpgradeCluster};
use crate::types::{Index, NodeAddr, PeerId};

/// How long a change of the access list waits for the followers.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_secs(5);

/// How often their status is polled meanwhile.
const FOLLOWERS_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl ClusterAdmin {
    /// Checks that the cluster is available, and returns its leader: a majority still follows it, and its component is
    /// running. Any client may call this. It wakes an idle cluster.
    ///
    /// # Errors
    /// [`MembershipError`] with the reason why the cluster is unavailable.
    pub async fn serving_leader(&self, timeout: Duration) -> Result<PeerId, MembershipError> {
        let leader = self.get_conf(timeout).await?.leader;
        // A leader answers this from its machine's state, and only after a majority has confirmed its leadership. So a
        // denial of access proves as much as the access list would.
        match self.read_access(CallKind::Probe, timeout).await {
            Ok(_) | Err(MembershipError::Failed(RequestError::AccessDenied(_))) => Ok(leader),
            Err(error) => Err(error),
        }
    }

    /// Transfers leadership of the cluster to the peer `to`. Without `to`, the healthiest peer on another node
    /// gets it. Returns the new leader. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::NotTransferred`] another peer leads, or the next election decides.
    pub async fn transfer(&self, to: Option<&PeerId>, timeout: Duration) -> Result<PeerId, MembershipError> {
        let request =
            |peer: &PeerId, timeout_ms| Request::Transfer { peer: peer.name().to_owned(), to: to.cloned(), timeout_ms };
        match self.ask_leader(request, timeout, true).await? {
            (_, Reply::Transferred { leader }) => Ok(leader),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Returns the access list of the cluster. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn access(&self, timeout: Duration) -> Result<AccessControl, MembershipError> {
        self.read_access(CallKind::AdminRead, timeout).await
    }

    async fn read_access(&self, kind: CallKind, timeout: Duration) -> Result<AccessControl, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::Access { peer: peer.name().to_owned(), timeout_ms };
        match self.ask_leader_with(request, &Bytes::new(), timeout, kind).await? {
            (_, Reply::Access(access)) => Ok(access),
            (leader, _) => Err(MembershipError::Call(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Replaces the access list of the cluster, if the current list was set by the log entry `expected`. Returns the
    /// log entry that set the new list. From that entry on, writes that the list does not allow are refused, and the
    /// streams of sessions whose clients may no longer read are closed. Needs an admin certificate, or admin access to
    /// the cluster.
    ///
    /// ```no_run
    /// # async fn example(client: zraft::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use zraft::access::{Access, AccessControl};
    ///
    /// let admin = client.admin(vec!["kv@10.0.0.1:7400".parse()?, "kv@10.0.0.2:7400".parse()?]);
    /// let timeout = Duration::from_secs(10);
    /// let AccessControl { mut list, set_at } = admin.access(timeout).await?;
    /// list.default = None;
    /// list.named.insert("alice".to_owned(), Access::Write);
    /// admin.set_access(&list, set_at, timeout).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::AccessNotSet`] another list was set in the meantime, and nothing was
    /// changed. After [`MembershipError::Unknown`] and [`RequestError::Unknown`] the list may have been set, or may
    /// still be: read it.
    pub async fn set_access(
        &self,
        list: &AccessList,
        expected: Index,
        timeout: Duration,
    ) -> Result<Index, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::SetAccess {
            peer: peer.name().to_owned(),
            expected,
            list: list.clone(),
            timeout_ms,
        };
        match self.ask_leader(request, timeout, true).await? {
            (_, Reply::AccessSet { set_at }) => {
                if list.of(ANONYMOUS).is_some() {
                    // Each node refuses anonymous callers by its own copy. The list is set even if this times out.
                    let _ = tokio::time::timeout(FOLLOWERS_TIMEOUT.min(timeout), self.wait_for_peers(set_at)).await;
                }
                Ok(set_at)
            }
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Waits until each peer whose node answers has applied the entry at `index`.
    async fn wait_for_peers(&self, index: Index) {
        let Ok(membership) = self.get_conf(FOLLOWERS_TIMEOUT).await else { return };
        let mut waits = JoinSet::new();
        for peer in membership.peers {
            let client = self.client.clone();
            waits.spawn(async move {
                while let Ok(node) = client.status(peer.node()).await
                    && node.peers.iter().any(|status| status.peer == peer && status.applied < index)
                {
                    tokio::time::sleep(FOLLOWERS_POLL_INTERVAL).await;
                }
            });
        }
        waits.join_all().await;
    }

    /// Returns the peers of the cluster, as the first running peer knows them. This needs no leader.
    ///
    /// # Errors
    /// [`SessionError::Call`] if no peer answers, [`SessionError::Failed`] if there is no such cluster.
    pub async fn members(&self) -> Result<Vec<PeerId>, SessionError> {
        self.client.members(&self.locate().await?.0).await
    }

    /// Runs a [canary](Client::canary) on a running peer, and returns that peer too. From a list of several, this is the
    /// first that does not lead.
    ///
    /// # Errors
    /// [`SessionError::Call`] if no peer answers, [`SessionError::Failed`] if the canary cannot start.
    pub async fn canary(
        &self,
        component: Bytes,
        migration: Option<Bytes>,
        max_commands: u64,
        max_time: Duration,
    ) -> Result<(PeerId, CanaryReport), SessionError> {
        let is_suitable = |view: &Location| {
            let is_only_choice = self.given == [view.peer.clone()];
            view.is_current() && (is_only_choice || view.leader.as_ref() != Some(&view.peer))
        };
        let (peer, _) = self.locate_preferring(&is_suitable).await?;
        let report = self.client.canary(&peer, component, migration, max_commands, max_time).await?;
        Ok((peer, report))
    }
}

impl Client {
    const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

    /// Extra time for a canary to compile and to receive a large state, before it runs.
    const CANARY_START_TIMEOUT: Duration = Duration::from_secs(600);

    /// Returns the status of a node and of its peers.
    ///
    /// # Errors
    /// [`CallError`] if the node does not answer.
    pub async fn status(&self, node: &NodeAddr) -> Result<NodeStatus, CallError> {
        match self.call(node, &Request::Status, Self::STATUS_TIMEOUT).await? {
            Reply::Status(status) => Ok(status),
            _ => Err(CallError::Mismatched { node: node.clone() }),
        }
    }

    /// Returns what a node reports besides its status, above all warnings that need an operator's attention. The report
    /// is empty if the node runs a version without reports.
    ///
    /// # Errors
    /// [`CallError`] if the node does not answer.
    pub async fn report(&self, node: &NodeAddr) -> Result<NodeReport, CallError> {
        let mismatched = || CallError::Mismatched { node: node.clone() };
        match self.call(node, &Request::Report, Self::STATUS_TIMEOUT).await? {
            Reply::Report(report) => serde_json::from_str(&report).map_err(|_| mismatched()),
            Reply::Failed(RequestError::Invalid { .. }) => Ok(NodeReport::default()),
            _ => Err(mismatched()),
        }
    }

    /// Returns the peers of a cluster, as the given peer knows them. [`ClusterAdmin::get_conf`] asks the leader
    /// instead.
    ///
    /// # Errors
    /// [`SessionError::Call`] if the peer's node does not answer, [`SessionError::Failed`] if it has no such peer.
    pub async fn members(&self, peer: &PeerId) -> Result<Vec<PeerId>, SessionError> {
        let status = self.status(peer.node()).await.map_err(SessionError::Call)?;
        let found = status.peers.into_iter().find(|status| status.peer.name() == peer.name());
        Ok(found.ok_or_else(|| SessionError::Failed(no_such_peer(peer)))?.members)
    }

    /// Tries out another backend next to the one of a peer, without changing the cluster. The new backend, the
    /// *canary*, receives the peer's state as in an upgrade, and then every command that the peer applies. The outcomes
    /// of both are compared until the canary has run `max_commands`, or until `max_time` has passed. The peer must not
    /// be the leader, unless it is the only peer. Needs an admin certificate.
    ///
    /// # Errors
    /// [`SessionError::Call`] if the peer's node does not answer, [`SessionError::Failed`] if the canary cannot start.
    pub async fn canary(
        &self,
        peer: &PeerId,
        component: Bytes,
        migration: Option<Bytes>,
        max_commands: u64,
        max_time: Duration,
    ) -> Result<CanaryReport, SessionError> {
        let upgrade = UpgradeCluster::to(&component, migration);
        let max_ms = max_time.as_millis().try_into().unwrap_or(u64::MAX);
        let canary = RunCanary { upgrade, max_commands, max_ms };
        let request = Request::Canary { peer: peer.name().to_owned(), canary };
        let timeout = max_time.saturating_add(Self::CANARY_START_TIMEOUT);
        match self.call_with_body(peer.node(), &request, &component, timeout).await.map_err(SessionError::Call)? {
            Reply::Canary(report) => Ok(report),
            Reply::Failed(error) => Err(SessionError::Failed(error)),
            _ => Err(SessionError::Call(CallError::Mismatched { node: peer.node().clone() })),
        }
    }
}
