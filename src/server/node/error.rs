//! Errors that prevent a node from starting, or stop it.

use crate::codec;
use crate::server::config::ConfigError;
use crate::server::http::listener::server::StartError as HttpError;
use crate::store::StoreError;
use crate::transport::TransportError;
use crate::types::NodeAddr;
use crate::wasm::WasmError;

/// Why a node could not start from a configuration file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The file, or a file that it names, is missing or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The settings are valid, but the node cannot run with them.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Why a node could not start, or has failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The certificate was not issued for this node.
    #[error("the certificate is for {found}, but this node is {node}; make one with: zraft cert node {node}")]
    WrongCertificate {
        /// This node.
        node: NodeAddr,
        /// The identity in the certificate.
        found: String,
    },
    /// The network cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The HTTP listener cannot bind to its address.
    #[error(
        "cannot listen for HTTP on tcp {address}: {source}; set `http_addr` to an address of this machine that is free"
    )]
    Http {
        /// The address.
        address: std::net::SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The files cannot be used, or the disk has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The WebAssembly engine cannot be set up.
    #[error(transparent)]
    Engine(#[from] WasmError),
    /// A peer's stored record cannot be decoded.
    #[error("the record of peer {incarnation} in {log_dir} cannot be read: {source}")]
    Record {
        /// The peer's replica ID.
        incarnation: crate::types::Incarnation,
        /// The log directory.
        log_dir: std::path::PathBuf,
        /// The decoding error.
        source: codec::DecodeError,
    },
    /// The operating system's random number generator failed.
    #[error("cannot get random numbers from the system: {0}")]
    Randomness(#[from] getrandom::Error),
    /// A thread or runtime could not be created.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The node's thread panicked. This is a bug in zraft.
    #[error("the node panicked: this is a bug in zraft; its log has the details")]
    Panicked,
}

impl NodeError {
    pub(super) fn of_http(error: HttpError) -> Self {
        match error {
            HttpError::Bind { address, source } => Self::Http { address, source },
            HttpError::Tls(error) => Self::Transport(error),
            HttpError::Socket(error) => Self::Thread(error),
        }
    }
}
