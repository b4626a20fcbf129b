//! Why local nodes cannot be started, stopped or reached.

use crate::server::node::NodeError;
use crate::tools::cert_dir::CertDirError;
use crate::transport::{TlsError, TransportError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error(transparent)]
    CertDir(#[from] CertDirError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A socket, a directory, a key or a certificate cannot be created.
    #[error("{0}")]
    Setup(String),
}
