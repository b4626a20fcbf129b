//! Socket options that only some systems have.

use std::io;

use tokio::net::TcpStream;

/// Limits the bytes that a socket buffers without having sent them (`TCP_NOTSENT_LOWAT`).
#[cfg(target_os = "linux")]
pub(crate) fn limit_unsent_bytes(stream: &TcpStream, max_bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(max_bytes)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn limit_unsent_bytes(_stream: &TcpStream, _max_bytes: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
