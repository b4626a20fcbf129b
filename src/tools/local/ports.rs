//! The sockets of local nodes.

use std::net::UdpSocket;

use super::error::LocalError;
use crate::transport;

/// Binds a UDP socket to a port of the loopback interface.
pub(crate) fn bind(port: u16) -> Result<UdpSocket, LocalError> {
    Ok(transport::bind(([127, 0, 0, 1], port).into())?)
}

/// Binds a UDP socket to a free loopback port below the ephemeral range. The system could hand an ephemeral port to
/// another program while the node is stopped.
pub(crate) fn bind_any() -> Result<UdpSocket, LocalError> {
    const PORTS: std::ops::Range<u32> = 20_000..30_000;
    const ATTEMPTS: usize = 100;
    let mut last = LocalError::Setup("no port was tried".to_owned());
    for _ in 0..ATTEMPTS {
        let random = getrandom::u32().map_err(|error| LocalError::Setup(format!("no randomness: {error}")))?;
        let port = PORTS.start + random % (PORTS.end - PORTS.start);
        match bind(u16::try_from(port).expect("the range contains only ports")) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}
