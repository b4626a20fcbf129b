//! Errors from opening endpoints and connections, and from losing connections.

use std::net::SocketAddr;
use std::time::Duration;

use super::pki::tls::TlsError;
use super::printable::printable;
use super::{CloseCode, Protocol};
use crate::types::NodeAddr;

/// Why an endpoint could not be opened. The operator must act.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The address cannot be bound.
    #[error("cannot listen on {} {addr}: {source}", protocol_of(source))]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The socket cannot be used.
    #[error("cannot use the udp socket: {0}")]
    Socket(#[from] std::io::Error),
    /// A server needs a node's certificate.
    #[error("a node needs a node certificate, and this is {found}; issue one with `zraft cert node`")]
    NotANode {
        /// The identity in the given certificate.
        found: String,
    },
    /// Renewed credentials must keep the identity.
    #[error("the new certificate is for {found}, but this is {own}: issue one for {own}")]
    OtherIdentity {
        /// This endpoint's identity.
        own: String,
        /// The identity in the new certificate.
        found: String,
    },
    /// Credentials that cannot be used.
    #[error(transparent)]
    Credentials(#[from] TlsError),
    /// The TLS library refused the configuration.
    #[error("TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
}

/// Marks a [`TransportError::Bind`] as being about the port for tunnels. The released enums cannot get a variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}; set `tunnel_listen` to a free address of this machine, which HTTP does not use")]
struct TunnelPortError(std::io::Error);

#[cfg(feature = "server")]
impl TransportError {
    pub(crate) fn of_tunnel_port(addr: SocketAddr, source: std::io::Error) -> Self {
        Self::Bind { addr, source: std::io::Error::new(source.kind(), TunnelPortError(source)) }
    }
}

fn protocol_of(bind_error: &std::io::Error) -> &'static str {
    if bind_error.get_ref().is_some_and(|cause| cause.is::<TunnelPortError>()) { "tcp" } else { "udp" }
}

/// Why connecting to a node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The name does not resolve, or nothing speaks QUIC at the address.
    #[error("cannot reach {node}: {reason}")]
    Unreachable {
        /// The node dialed.
        node: NodeAddr,
        /// The reason.
        reason: String,
    },
    /// The node did not answer in time.
    #[error("no answer from {node} within {after:?}; check that it is running and that UDP to its port is not blocked")]
    Timeout {
        /// The node dialed.
        node: NodeAddr,
        /// The timeout.
        after: Duration,
    },
    /// The node requires a certificate, and none was given.
    #[error("{node} requires a certificate and none was given; have one issued with `zraft cert client`")]
    NoCertificate {
        /// The node dialed.
        node: NodeAddr,
    },
    /// The node refused our certificate.
    #[error("{node} refused our certificate: {reason}")]
    RefusedByServer {
        /// The node dialed.
        node: NodeAddr,
        /// The reason that the other side gave.
        reason: String,
    },
    /// The node trusts our certificate but refuses the connection: our role may not use the protocol, we have too many
    /// connections, or the node is shutting down.
    #[error("{node} refused the connection: {reason}")]
    NotAdmitted {
        /// The node dialed.
        node: NodeAddr,
        /// The kind of reason.
        code: CloseCode,
        /// The reason that the other side gave.
        reason: String,
    },
    /// We refused the node's certificate.
    #[error("{node} is not trusted: {reason}")]
    ServerNotTrusted {
        /// The node dialed.
        node: NodeAddr,
        /// What is wrong with it.
        reason: String,
    },
    /// The certificate is valid, but does not belong to the node that was dialed.
    #[error(
        "{found} answers at {expected}; dial it by the address in its certificate, or issue one that has the other name \
         too: zraft cert node --host"
    )]
    WrongNode {
        /// The node dialed.
        expected: NodeAddr,
        /// The identity that answered.
        found: String,
    },
    /// The node speaks other versions of the protocol.
    #[error("{node} does not speak {protocol}; run compatible versions of zraft")]
    Incompatible {
        /// The node dialed.
        node: NodeAddr,
        /// The requested ALPN name.
        protocol: &'static str,
    },
    /// This endpoint was closed, or the runtime that drove it has ended.
    #[error("cannot dial {node}: this endpoint is closed, or the tokio runtime in which it was created has ended")]
    EndpointClosed {
        /// The node dialed.
        node: NodeAddr,
    },
}

/// Why an established connection was lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionLost {
    /// The other side closed it.
    #[error("closed by the other side: {reason} ({code})")]
    ClosedByPeer {
        /// The kind of reason.
        code: CloseCode,
        /// The reason that the other side gave.
        reason: String,
    },
    /// This side closed it.
    #[error("closed by this side")]
    ClosedHere,
    /// Nothing was received for the idle timeout: the other side, or the network in between, is down.
    #[error("the connection timed out: the other side does not answer")]
    TimedOut,
    /// The other side does not know the connection: its process was restarted.
    #[error("the other side was restarted")]
    Restarted,
    /// The other side sent a TLS alert (RFC 8446 section 6.2): it refused our certificate, or the handshake.
    #[error("{}", describe_alert(*alert, reason))]
    Alert {
        /// The number of the alert.
        alert: u8,
        /// The reason that came with it, if any.
        reason: String,
    },
    /// One of the sides violated QUIC or TLS.
    #[error("the connection failed: {reason}")]
    Broken {
        /// The reason.
        reason: String,
    },
}

impl ConnectionLost {
    /// The remote host reported that nothing listens on the port any more.
    pub(crate) fn process_ended() -> Self {
        Self::Broken { reason: "the process at the other end has ended".to_owned() }
    }

    pub(crate) fn runtime_ended() -> Self {
        Self::Broken { reason: "the tokio runtime in which it was opened has ended".to_owned() }
    }
}

const ALERT_BAD_CERTIFICATE: u8 = 42;
const ALERT_CERTIFICATE_REVOKED: u8 = 44;
const ALERT_CERTIFICATE_EXPIRED: u8 = 45;
const ALERT_CERTIFICATE_UNKNOWN: u8 = 46;
const ALERT_UNKNOWN_CA: u8 = 48;
const ALERT_DECRYPT_ERROR: u8 = 51;
const ALERT_CERTIFICATE_REQUIRED: u8 = 116;
const ALERT_NO_APPLICATION_PROTOCOL: u8 = 120;

fn describe_alert(alert: u8, reason: &str) -> String {
    match alert {
        ALERT_CERTIFICATE_REQUIRED => "a certificate is required".to_owned(),
        // A CA with the same name but another key causes a bad signature.
        ALERT_UNKNOWN_CA | ALERT_DECRYPT_ERROR => "the certificate was issued by another CA (unknown CA)".to_owned(),
        ALERT_CERTIFICATE_EXPIRED => "the certificate has expired or is not valid yet".to_owned(),
        ALERT_CERTIFICATE_REVOKED => "the certificate was revoked".to_owned(),
        ALERT_NO_APPLICATION_PROTOCOL => "no common protocol version".to_owned(),
        ALERT_BAD_CERTIFICATE | ALERT_CERTIFICATE_UNKNOWN if !reason.is_empty() => reason.to_owned(),
        _ => format!("TLS alert {alert} {reason}"),
    }
}

/// QUIC error codes 0x100 to 0x1ff are TLS alerts (RFC 9001 section 4.8).
pub(super) fn alert_of(code: quinn::TransportErrorCode) -> Option<u8> {
    u64::from(code).checked_sub(0x100).and_then(|alert| u8::try_from(alert).ok())
}

impl From<quinn::ConnectionError> for ConnectionLost {
    fn from(error: quinn::ConnectionError) -> Self {
        use quinn::ConnectionError as Quic;
        match error {
            Quic::ApplicationClosed(close) => {
                Self::ClosedByPeer { code: CloseCode(close.error_code.into_inner()), reason: printable(&close.reason) }
            }
            Quic::ConnectionClosed(close) => match alert_of(close.error_code) {
                Some(alert) => Self::Alert { alert, reason: printable(&close.reason) },
                None if close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED => Self::ClosedByPeer {
                    code: CloseCode::LIMIT,
                    reason: "it is shutting down, or too many connections are being opened; try again later".to_owned(),
                },
                None => Self::Broken { reason: close.to_string() },
            },
            Quic::LocallyClosed => Self::ClosedHere,
            Quic::TimedOut => Self::TimedOut,
            Quic::Reset => Self::Restarted,
            Quic::VersionMismatch => Self::Broken { reason: "no common QUIC version".to_owned() },
            error @ (Quic::TransportError(_) | Quic::CidsExhausted) => Self::Broken { reason: error.to_string() },
        }
    }
}

impl ConnectError {
    /// Converts the loss of a connection while dialing `node` into a connect error.
    #[must_use]
    pub fn from_lost(node: &NodeAddr, protocol: Protocol, lost: ConnectionLost, after: Duration) -> Self {
        let node = node.clone();
        match lost {
            ConnectionLost::ClosedByPeer { code, reason } => Self::NotAdmitted { node, code, reason },
            ConnectionLost::Alert { alert: ALERT_CERTIFICATE_REQUIRED, .. } => Self::NoCertificate { node },
            ConnectionLost::Alert { alert: ALERT_NO_APPLICATION_PROTOCOL, .. } => {
                Self::Incompatible { node, protocol: protocol.alpn() }
            }
            lost @ ConnectionLost::Alert { .. } => Self::RefusedByServer { node, reason: lost.to_string() },
            ConnectionLost::TimedOut => Self::Timeout { node, after },
            ConnectionLost::ClosedHere => Self::EndpointClosed { node },
            lost @ (ConnectionLost::Restarted | ConnectionLost::Broken { .. }) => {
                Self::Unreachable { node, reason: lost.to_string() }
            }
        }
    }

    /// Whether the node answered. If it did, its other addresses would give the same answer.
    pub(super) fn is_an_answer(&self) -> bool {
        !matches!(self, Self::Unreachable { .. } | Self::Timeout { .. })
    }
}
