//! Opens a client's TCP connection to a relay, or explains why that has failed.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::AlertDescription;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::frames::{self, ALPN, Frame, MAX_TUNNEL_FRAME_BYTES};
use crate::transport::CloseCode;
use crate::transport::error::{ConnectError, ConnectionLost};
use crate::transport::pki::tls::Credentials;
use crate::transport::pki::verify::CertificateCell;
use crate::transport::printable::printable;
use crate::transport::quic::tuning::CONNECT_TIMEOUT;
use crate::types::NodeAddr;

const NO_LISTENER: &str = "nothing listens for a tunnel there; start the port forwarding, and check that the node has \
     the setting tunnel_listen";

/// A forwarder accepts a connection before it knows whether its target listens.
const CLOSED_EARLY: &str = "the tunnel was closed before a node answered; check that the node is running, and that the \
     port leads to its tunnel_listen (with Helm, set tunnel.enabled)";

const OTHER_PROTOCOL: &str =
    "that port is not for tunnels, and may be that of HTTP; use the port of the node's setting tunnel_listen";

/// Returns once the relay has accepted this side.
pub(super) async fn connect(
    address: &NodeAddr,
    credentials: &Credentials,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let seen = CertificateCell::default();
    let greeted = timeout(CONNECT_TIMEOUT, handshake(address, credentials, Arc::clone(&seen))).await;

    let node = address.clone();
    if let Some(refusal) = seen.get().and_then(|presented| presented.refusal.as_ref()) {
        return Err(ConnectError::ServerNotTrusted { node, reason: refusal.to_string() });
    }
    match greeted {
        Ok(Ok((stream, Frame::Welcome))) => Ok(stream),
        Ok(Ok((_, Frame::Full { reason }))) => {
            Err(ConnectError::NotAdmitted { node, code: CloseCode::LIMIT, reason: printable(reason.as_bytes()) })
        }
        Ok(Ok(_)) => Err(explain(node, &frames::violation(), credentials)),
        Ok(Err(error)) => Err(explain(node, &error, credentials)),
        Err(elapsed) => Err(explain(node, &elapsed.into(), credentials)),
    }
}

/// Returns the connection and its first frame.
async fn handshake(
    address: &NodeAddr,
    credentials: &Credentials,
    seen: CertificateCell,
) -> io::Result<(TlsStream<TcpStream>, Frame)> {
    let mut config = credentials.config_for_any_node(seen).map_err(io::Error::other)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // A record can only be read once it is complete, which takes long for a large one on a slow link.
    config.max_fragment_size = Some(MAX_TUNNEL_FRAME_BYTES);
    let name = ServerName::try_from(address.host().to_owned()).map_err(io::Error::other)?;

    let stream = TcpStream::connect((address.host(), address.port())).await?;
    stream.set_nodelay(true)?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let greeting = frames::read(&mut stream).await?;
    Ok((stream, greeting))
}

fn explain(node: NodeAddr, error: &io::Error, credentials: &Credentials) -> ConnectError {
    if let Some(rustls::Error::AlertReceived(alert)) = error.get_ref().and_then(|cause| cause.downcast_ref())
        && *alert != AlertDescription::NoApplicationProtocol
    {
        // The node only sends an alert number, but this side can usually work out what is wrong.
        let alert = ConnectionLost::Alert { alert: u8::from(*alert), reason: String::new() };
        let reason = credentials.objection(SystemTime::now()).unwrap_or_else(|| alert.to_string());
        return ConnectError::RefusedByServer { node, reason };
    }

    let reason = match error.kind() {
        ErrorKind::ConnectionRefused => NO_LISTENER,
        ErrorKind::UnexpectedEof
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe => CLOSED_EARLY,
        ErrorKind::InvalidData => OTHER_PROTOCOL,
        _ => {
            let reason = format!("the tunnel cannot be opened: {error}; check its address, and the port forwarding");
            return ConnectError::Unreachable { node, reason };
        }
    };
    ConnectError::NotAdmitted { node, code: CloseCode::DONE, reason: reason.to_owned() }
}
