//! Checks that a node could start, without changing anything. This implements `zraft config check`.

use std::io::ErrorKind;

use crate::server::config::{Config, Listen};
use crate::server::http::listener::server;
use crate::server::node::error::NodeError;
use crate::server::node::startup::start::open_wasm;
use crate::store::check_folders;
use crate::transport::{self, TransportError};
use crate::util::temporary;
use crate::wasm::{DEFAULT_INSTANCE_CACHE_BYTES, WasmError};

/// Runs all checks. Returns whether the node is already running, in which case its log cannot be checked.
pub(in crate::server::node) fn run(config: &Config) -> Result<bool, NodeError> {
    let is_running = check_folders(&config.log_dir, &config.snapshot_dir, &config.node)?;
    check_addresses(config, is_running)?;
    check_http(config, is_running)?;
    check_engine(config)?;
    Ok(is_running)
}

/// Binds both addresses at the same time, as the node does. A running node already holds them.
fn check_addresses(config: &Config, is_running: bool) -> Result<(), TransportError> {
    let mut bound = Vec::new();
    for listen in [&config.listen, &config.snapshot_listener] {
        let Listen::Address(address) = listen else { continue };
        match transport::bind(*address) {
            Ok(socket) => bound.push((address.port(), socket)),
            Err(TransportError::Bind { source, .. })
                if is_running
                    && source.kind() == ErrorKind::AddrInUse
                    && bound.iter().all(|(port, _)| *port != address.port()) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn check_http(config: &Config, is_running: bool) -> Result<(), NodeError> {
    match config.http.as_ref().map(|http| server::bind(http.listen).map_err(NodeError::of_http)) {
        // A running node already holds the address.
        Some(Err(NodeError::Http { source, .. })) if is_running && source.kind() == ErrorKind::AddrInUse => Ok(()),
        Some(Err(error)) => Err(error),
        Some(Ok(_)) | None => Ok(()),
    }
}

/// Checks that components can run, using a temporary cache directory.
fn check_engine(config: &Config) -> Result<(), WasmError> {
    // The real node keeps its cache elsewhere, so a problem with this one would not stop it.
    let Ok(cache) = temporary::private_directory("zraft-check-") else { return Ok(()) };
    match open_wasm(config, cache.path(), DEFAULT_INSTANCE_CACHE_BYTES) {
        Ok(_) | Err(WasmError::Cache { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
