//! The global option `--tunnel`, which applies to every client that a command creates for the user's nodes.

use std::sync::OnceLock;

use crate::client::Client;
use crate::transport::{Credentials, TransportError};
use crate::types::NodeAddr;

/// Set before the other arguments are parsed, because a cluster's bare name depends on it.
static ADDRESS: OnceLock<NodeAddr> = OnceLock::new();

pub(in crate::cli) fn remember(address: NodeAddr) -> &'static NodeAddr {
    ADDRESS.get_or_init(|| address)
}

pub(in crate::cli) fn address() -> Option<&'static NodeAddr> {
    ADDRESS.get()
}

/// Creates a client, which uses the tunnel if there is one. Must be called within a runtime.
pub(in crate::cli) fn client(credentials: Credentials) -> Result<Client, TransportError> {
    match address() {
        Some(address) => Client::with_tunnel(credentials, address.clone()),
        None => Client::new(credentials),
    }
}
