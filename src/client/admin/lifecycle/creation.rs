//! Creates clusters.

use std::time::Duration;

use bytes::Bytes;

use crate::access::AccessList;
use crate::client::{CallError, Client};
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::fleet::FleetRequest;
use crate::protocol::{CreateCluster, NodeRefusal, PeerFailure, Reply, Request, RequestError};
use crate::settings::Settings;
use crate::types::{ClusterId, Digest, NodeAddr, PeerId};

/// A cluster to be created.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// The peers. The node of the first one coordinates the creation.
    pub peers: Vec<PeerId>,
    /// The WebAssembly component: a backend or a service.
    pub component: Bytes,
    /// The configuration for the backend, passed to its `init`.
    pub config: Bytes,
    /// The cluster's settings.
    pub settings: Settings,
    /// The initial access list.
    pub access: AccessList,
    /// How long to wait for the first leader.
    pub leader_timeout: Duration,
}

impl NewCluster {
    /// Default of [`leader_timeout`](Self::leader_timeout).
    pub const DEFAULT_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

    /// A cluster with these peers and this component, an empty config and default settings. Every client may read and
    /// write.
    #[must_use]
    pub fn new(peers: Vec<PeerId>, component: Bytes) -> Self {
        Self {
            peers,
            component,
            config: Bytes::new(),
            settings: Settings::default(),
            access: AccessList::default(),
            leader_timeout: Self::DEFAULT_LEADER_TIMEOUT,
        }
    }
}

/// A created cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The first leader, or `None` if none was elected in time. The cluster exists regardless, so do not create it
    /// again. It becomes available as soon as a majority of its peers reach each other.
    pub leader: Option<PeerId>,
}

/// Why a cluster was not created, or may not have been.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// Some peers could not start. The others were removed again.
    #[error("the cluster was not created: {}", crate::protocol::format_failures(.0))]
    Peers(Vec<PeerFailure>),
    /// The first peer's node refused the request. Nothing was changed.
    #[error("the cluster was not created: {0}")]
    Refused(RequestError),
    /// The first peer's node could not be reached. Nothing was changed.
    #[error("the cluster was not created: {0}")]
    Unreachable(CallError),
    /// The connection to the first peer's node broke after the request was sent, or a node failed while the peers
    /// started. The cluster may exist, or may still be created: check the status of the nodes.
    #[error("it is not known whether the cluster was created: {0}")]
    Unknown(CallError),
    /// No peers were given.
    #[error("a cluster needs at least one peer")]
    NoPeers,
}

impl CreateError {
    /// Converts a node's answer to the ID of the created cluster, or to an error.
    pub(in crate::client) fn or_created(node: &NodeAddr, reply: Result<Reply, CallError>) -> Result<ClusterId, Self> {
        match reply {
            Ok(Reply::Created { cluster }) => Ok(cluster),
            Ok(Reply::Failed(RequestError::NotCreated { failures })) => Err(Self::Peers(failures)),
            Ok(Reply::Failed(RequestError::Invalid { reason }))
                if matches!(NodeRefusal::decode(&reason), Some(NodeRefusal::PartlyCreated { .. })) =>
            {
                Err(Self::Unknown(CallError::Absent(RequestError::Invalid { reason })))
            }
            Ok(Reply::Failed(error)) => Err(Self::Refused(error)),
            Ok(_) => Err(Self::Unknown(CallError::Mismatched { node: node.clone() })),
            Err(error) if error.may_have_arrived() => Err(Self::Unknown(error)),
            Err(error) => Err(Self::Unreachable(error)),
        }
    }
}

impl Client {
    /// How long the nodes may take to create a cluster, which includes compiling the component.
    const CREATE_TIMEOUT: Duration = Duration::from_secs(360);

    /// Creates a cluster on all its peers, or not at all. Returns once the cluster has a leader, or after
    /// [`leader_timeout`](NewCluster::leader_timeout). Needs an admin certificate.
    ///
    /// # Errors
    /// [`CreateError`]. Only after [`CreateError::Unknown`] may the cluster exist.
    pub async fn create(&self, new: NewCluster) -> Result<Created, CreateError> {
        let first = new.peers.first().ok_or(CreateError::NoPeers)?.clone();
        let create = CreateCluster {
            peers: new.peers.clone(),
            component: Digest::of(&new.component),
            component_size_bytes: new.component.len() as u64,
            config: new.config,
            settings: new.settings,
            access: new.access,
        };
        let request = match self.skips_silent {
            true => ExtensionRequest::Fleet(FleetRequest::CreateSkippingSilent(create)).into(),
            false => Request::Create(create).into(),
        };
        let node = first.node();
        let reply = self.call_wire(node, &request, &new.component, Self::CREATE_TIMEOUT).await;
        let cluster = CreateError::or_created(node, reply)?;
        self.forget_lists_with(&new.peers);
        let membership = self.get_conf(&first, new.leader_timeout).await;
        Ok(Created { cluster, leader: membership.ok().map(|membership| membership.leader) })
    }
}
