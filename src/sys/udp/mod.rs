//! The UDP socket of a QUIC endpoint. On Linux it needs fewer system calls than quinn's own, which other systems use.

#[cfg(target_os = "linux")]
mod batch;
#[cfg(target_os = "linux")]
mod socket;

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

/// Each buffer for receiving has room for this many of the largest packets. The kernel merges packets up to 64 KiB. With
/// quinn's 64 packets, a socket would take 12 MB.
#[cfg(target_os = "linux")]
const MAX_RECEIVE_SEGMENTS: usize = (64_usize << 10).div_ceil(MAX_PACKET_BYTES as usize);

/// The size that an endpoint must give quinn as that of its largest packets.
pub(crate) const MAX_PACKET_BYTES: u16 = 6000;

/// When a socket sends a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sending {
    /// On the thread of its connection, so that many threads can send at a time.
    Immediately,
    /// Once the tasks that are ready have run, in one call with their datagrams. For many connections on one thread.
    InBatches,
}

/// Registers a socket with the current runtime.
#[cfg(target_os = "linux")]
pub(crate) fn register(socket: UdpSocket, sending: Sending) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    Ok(socket::Socket::new(socket, sending)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn register(socket: UdpSocket, _sending: Sending) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket)
}
