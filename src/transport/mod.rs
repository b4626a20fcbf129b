//! QUIC with mutual TLS 1.3, between nodes and from clients to nodes. It carries bounded frames and does not interpret
//! them.
//!
//! - The certificate alone determines an identity: a [`Role`], read from one `zraft://` URI in it. [`Credentials`] hold
//!   a process's certificate and key and the CAs that it trusts; `issue` (feature `server`) creates them.
//! - [`Endpoint`] is one UDP socket that accepts and dials connections. ALPN negotiates the [`Protocol`] of each; its
//!   name carries the version. [`Endpoint::connect`] returns only after the server has accepted the certificate and the
//!   role, so a refusal is a typed [`ConnectError`] at once and not a lost connection later.
//! - [`FrameReader`] and [`FrameWriter`] put bounded frames on a stream. [`MultiplexedReader`] and
//!   [`MultiplexedWriter`] put many numbered sequences of frames on one stream.
//! - [`PeerLink`] keeps a connection to another node alive and sends on it without blocking; [`PeerReceiver`] is its
//!   other end. Large transfers have connections of their own: [`send_bulk`] and [`accept_bulk`] for components,
//!   [`start_upload`] and [`accept_upload`] for snapshots, which can resume an interrupted transfer.
//!
//! Everything runs on a current-thread tokio runtime. One runtime per endpoint is the fastest setup.

mod error;
mod pki;
mod quic;
mod streams;
#[cfg(feature = "server")]
pub mod token;

#[cfg(all(test, feature = "server"))]
mod tests;

use std::fmt;

pub use error::{ConnectError, ConnectionLost, TransportError};
#[cfg(feature = "server")]
pub(crate) use pki::https::identity_of;
pub use pki::identity::{IdentityError, Role};
#[cfg(feature = "server")]
pub use pki::issue;
pub use pki::tls::{Credentials, TlsError, TlsFiles};
pub use quic::connection::{CloseCode, Connection, RecvStream, SendStream};
pub use quic::endpoint::{Endpoint, EndpointOptions, Incoming};
pub use quic::limits::Limits;
pub use quic::peer::{LinkState, LinkStatus, MAX_PEER_FRAME_BYTES, PeerLink, PeerReceiver};
pub use quic::process_watch::ProcessWatch;
pub use quic::tuning::bind;
pub use streams::budget::{Charge, MemoryBudget};
pub use streams::bulk::{BulkBody, BulkError, BulkReply, BulkRequest, MAX_BULK_HEADER_BYTES, accept_bulk, send_bulk};
pub use streams::frame::{FrameError, FrameReader, FrameWriter};
pub use streams::multiplexed::{MultiplexedReader, MultiplexedWriter};
pub use streams::upload::{Download, IncomingUpload, Upload, UploadReply, UploadResponse, accept_upload, start_upload};

#[doc(hidden)]
#[deprecated(note = "renamed to `UploadResponse`")]
pub type Answer = UploadResponse;
#[doc(hidden)]
#[deprecated(note = "renamed to `MemoryBudget`")]
pub type Budget = MemoryBudget;
#[doc(hidden)]
#[deprecated(note = "renamed to `MultiplexedReader`")]
pub type NumberedReader = MultiplexedReader;
#[doc(hidden)]
#[deprecated(note = "renamed to `MultiplexedWriter`")]
pub type NumberedWriter = MultiplexedWriter;
#[doc(hidden)]
#[deprecated(note = "renamed to `IncomingUpload`")]
pub type Offer = IncomingUpload;
#[doc(hidden)]
#[deprecated(note = "renamed to `UploadReply`")]
pub type OfferReply = UploadReply;
#[doc(hidden)]
pub use streams::upload::{accept_upload as accept_offer, start_upload as offer};

/// The purpose of a connection. Its ALPN name (RFC 7301) carries the version: an endpoint that does not know the name
/// refuses the connection, and the caller gets [`ConnectError::Incompatible`].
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
    /// Snapshots between nodes: `zraft-snapshot/1`. On an endpoint of its own, [`Endpoint::for_snapshots`].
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

    fn from_alpn(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.alpn().as_bytes() == name)
    }

    /// The protocols to offer when dialing for this one: this version and all older ones.
    fn offered(self) -> &'static [Self] {
        match self {
            Self::Peer => &[Self::Peer, Self::PeerV1],
            Self::PeerV1 => &[Self::PeerV1],
            Self::Client => &[Self::Client],
            Self::Bulk => &[Self::Bulk],
            Self::Snapshot => &[Self::Snapshot],
        }
    }

    /// Whether the other side of such a connection knows frames that were introduced in `since`.
    fn carries(self, since: Self) -> bool {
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
