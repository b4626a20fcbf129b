//! Certificates, and the errors of connections.
//!
//! Clients and nodes authenticate each other with mutual TLS. [`Credentials`] hold a certificate, its key and the CAs
//! that it trusts, usually loaded from [`TlsFiles`]. The certificate determines its owner's [`Role`].

// Authenticated connections: QUIC with mutual TLS 1.3, between nodes and from clients to nodes, and the HTTPS
// configuration of a node's HTTP listener. The transport carries bounded frames and does not
// interpret them.
//
// - `pki`: a certificate alone determines an identity, the `Role` in its one `zraft://` URI. `Credentials` hold a
//   process's certificate, its key and the CAs that it trusts; `issue` (feature `server`) creates them. The TLS
//   configurations of both QUIC and HTTPS are built from them.
// - `quic`: an `Endpoint` is one UDP socket that accepts and dials connections. ALPN negotiates each connection's
//   `Protocol`, whose name carries the version. `Endpoint::connect` returns only after the server has accepted the
//   certificate and the role, so a refusal is an immediate, typed `ConnectError` instead of a lost connection later.
//   A `PeerLink` keeps a connection to another node alive and sends without blocking; `PeerReceiver` is its other
//   end. A client without UDP sends its datagrams through a `tunnel`.
// - `streams`: `FrameReader` and `FrameWriter` carry bounded frames on a stream, and `MultiplexedReader` and
//   `MultiplexedWriter` carry many numbered sequences of them. Large transfers use separate connections:
//   `send_bulk` and `accept_bulk` for components, and the resumable `start_upload` and `accept_upload` for
//   snapshots.
//
// An endpoint runs on the tokio runtime that opens it. That of a node spreads its work over several.

mod backoff;
mod close_code;
mod error;
mod pki;
mod printable;
mod protocol;
mod quic;
mod streams;

/// Bearer tokens (JWTs), which authenticate HTTP clients that have no certificate.
#[cfg(feature = "server")]
pub mod token {
    pub use crate::server::token::*;
}

#[cfg(all(test, feature = "server"))]
pub(crate) mod tests;

pub(crate) use backoff::Backoff;
pub use close_code::CloseCode;
pub use error::{ConnectError, ConnectionLost, TransportError};
#[cfg(feature = "server")]
pub(crate) use pki::expiry::{chain_end_s, renewal_command};
#[cfg(feature = "server")]
pub(crate) use pki::https::{HttpsAcceptor, identity_of};
pub use pki::identity::{IdentityError, Role};
#[cfg(feature = "server")]
pub use pki::issue;
#[cfg(feature = "server")]
pub(crate) use pki::name_constraints::PermittedHosts;
#[cfg(feature = "server")]
pub(crate) use pki::node_issuer::IssuerFiles;
#[cfg(feature = "server")]
pub(crate) use pki::recent_clients::{CLIENT_WARNING, Presence};
pub use pki::tls::{Credentials, TlsError, TlsFiles};
#[doc(hidden)]
pub use protocol::Protocol;
#[doc(hidden)]
pub use quic::connection::{Connection, Incoming, RecvStream, SendStream};
#[doc(hidden)]
pub use quic::endpoint::{Endpoint, EndpointOptions};
#[doc(hidden)]
pub use quic::limits::Limits;
#[doc(hidden)]
pub use quic::peer::{LinkState, LinkStatus, MAX_PEER_FRAME_BYTES, PeerLink, PeerReceiver};
#[doc(hidden)]
pub use quic::process_watch::ProcessWatch;
#[cfg(feature = "server")]
pub(crate) use quic::runtimes::Runtimes;
#[cfg(feature = "server")]
pub(crate) use quic::saturation::SlowLink;
#[doc(hidden)]
pub use quic::tuning::bind;
#[cfg(feature = "server")]
pub(crate) use quic::tunnel::relay::KnownNodes;
#[doc(hidden)]
pub use streams::budget::{Charge, MemoryBudget};
#[doc(hidden)]
pub use streams::bulk::{BulkBody, BulkError, BulkReply, BulkRequest, MAX_BULK_HEADER_BYTES, accept_bulk, send_bulk};
pub use streams::frame::FrameError;
#[doc(hidden)]
pub use streams::frame::{FrameReader, FrameWriter};
#[doc(hidden)]
pub use streams::multiplexed::{MultiplexedReader, MultiplexedWriter};
#[doc(hidden)]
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
