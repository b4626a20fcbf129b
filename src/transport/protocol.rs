//! The application protocols that a connection can speak.

use std::fmt;

use super::pki::identity::Role;

/// The purpose of a connection. Its ALPN name (RFC 7301) carries the version: an endpoint that does not know the name
/// refuses the connection, and the caller gets [`ConnectError::Incompatible`](super::ConnectError::Incompatible).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// Small, urgent messages between nodes: `zraft-peer/2`. A dialing node falls back to [`Self::PeerV1`] if the other
    /// node does not know it.
    Peer,
    /// The first version of the same protocol, without the newer frames: `zraft-peer/1`.
    PeerV1,
    /// From clients to nodes: `zraft-client/2`.
    Client,
    /// Components, and requests about clusters, between nodes: `zraft-bulk/2`. Separate, so that they never delay
    /// heartbeats.
    Bulk,
    /// Snapshots between nodes: `zraft-snapshot/1`. On an endpoint of its own,
    /// [`Endpoint::for_snapshots`](super::Endpoint::for_snapshots).
    Snapshot,
}

impl Protocol {
    /// All protocols, newer versions first: the accepting endpoint chooses the first one that the dialing side offers.
    pub const ALL: [Self; 5] = [Self::Peer, Self::PeerV1, Self::Client, Self::Bulk, Self::Snapshot];

    /// The ALPN name.
    #[must_use]
    pub fn alpn(self) -> &'static str {
        match self {
            Self::Peer => "zraft-peer/2",
            Self::PeerV1 => "zraft-peer/1",
            Self::Client => "zraft-client/2",
            Self::Bulk => "zraft-bulk/2",
            Self::Snapshot => "zraft-snapshot/1",
        }
    }

    pub(super) fn from_alpn(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.alpn().as_bytes() == name)
    }

    /// The protocols to offer when dialing for this one: this version and all older ones.
    pub(super) fn offered(self) -> &'static [Self] {
        match self {
            Self::Peer => &[Self::Peer, Self::PeerV1],
            Self::PeerV1 => &[Self::PeerV1],
            Self::Client => &[Self::Client],
            Self::Bulk => &[Self::Bulk],
            Self::Snapshot => &[Self::Snapshot],
        }
    }

    /// Whether the other side of such a connection knows frames that were introduced in `since`.
    pub(super) fn carries(self, since: Self) -> bool {
        self.offered().contains(&since)
    }

    /// Whether a role may use this protocol. Only nodes may use the node-to-node protocols.
    #[must_use]
    pub fn is_open_to(self, role: &Role) -> bool {
        self == Self::Client || matches!(role, Role::Node(_))
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.alpn())
    }
}
