//! All settings of QUIC and of the socket, with their reasons. They were tuned on loopback with 128-byte requests and 1
//! GiB transfers.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Once};
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::{Domain, Socket, Type};

use crate::sys::udp::MAX_PACKET_BYTES;
use crate::transport::Protocol;
use crate::transport::error::TransportError;
use crate::types::Digest;

/// The timeout of a dial, from the first packet to the server's welcome.
pub(in crate::transport) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent handshakes. Each costs signature operations and a few KiB.
pub(in crate::transport) const MAX_HANDSHAKES: usize = 128;

/// When fewer handshake slots are free, clients must first validate their address (QUIC Retry, RFC 9000 section 8.1.2),
/// so that spoofed addresses cannot take the remaining slots.
pub(in crate::transport) const VALIDATE_ADDRESS_BELOW: usize = MAX_HANDSHAKES / 2;

/// Maximum number of incoming connections that wait for a handshake. Further ones are refused.
const MAX_WAITING_HANDSHAKES: usize = 256;

/// Maximum number of bytes buffered for each waiting connection, and for all of them together.
const WAITING_BYTES_EACH: u64 = 16 << 10;
const WAITING_BYTES_TOTAL: u64 = 1 << 20;

/// Maximum number of established connections that wait for `accept`.
pub(super) const ACCEPT_BACKLOG: usize = 64;

/// The size of the kernel's socket buffers. The usual 208 KiB lose packets even on loopback, which multiplies the p99
/// latency.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

const SMALL_BUFFERS: &str = "the system grants small UDP buffers only, so packets are lost under load; allow larger ones: \
     sysctl -w net.core.rmem_max=4194304 net.core.wmem_max=4194304";

/// Maximum number of bidirectional streams that the dialing side has open. The default of 100 halves the throughput of 512
/// concurrent requests.
pub(super) const MAX_BIDI_STREAMS: u32 = 1024;

/// The limit with which a connection starts. Each allowed stream takes memory and a part of the handshake's time, and
/// most clients never open more than a few.
pub(super) const FEW_BIDI_STREAMS: u32 = 64;

/// Initial limit on bidirectional streams for a node that connects as a client; it is raised on demand. Each live query
/// that the node forwards for its own clients takes a stream.
pub(super) const MAX_BIDI_STREAMS_OF_NODE: u32 = 8192;

/// The welcome and the two streams of a peer link need three; the rest is headroom.
const MAX_UNI_STREAMS: u32 = 64;

/// Receive window of a stream, in bytes. 1 to 4 MiB is best for large transfers.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// Receive window of a client's connection, in bytes. It is unbounded by default, which would let each client make the
/// node hold gigabytes. A client's three multiplexed streams must not fill it, or pings out of band would wait for them.
const CLIENT_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;

/// Receive window of a node's connection, in bytes. Nodes are few, and this lets both streams of a peer link fill up.
const NODE_WINDOW_BYTES: u32 = 16 << 20;

/// Receive window of a connection that carries the relayed streams of many clients, in bytes. Their quotas bound its use.
#[cfg(feature = "server")]
pub(super) const RELAY_WINDOW_BYTES: u32 = 1 << 30;

/// Maximum number of unacknowledged bytes that a connection keeps for retransmission.
const SEND_WINDOW_BYTES: u64 = 8 << 20;

/// An upload keeps this many congestion windows of data in QUIC's buffer, which lasts while a loss is repaired.
const UPLOAD_WINDOWS: u64 = 4;

/// The time without packets after which a connection is lost. It is shorter for peer links, because heartbeats are lost
/// meanwhile.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval of keepalives. Only the dialing side sends them, so the accepting side drops connections to silent
/// processes.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
const PEER_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The interval for a client that is not a node. Sessions ping at least every 5 s, so they need no keepalives. NATs keep
/// their mappings for much longer, and nodes before version 0.4.0 wait for [`IDLE_TIMEOUT`].
const CLIENT_KEEP_ALIVE: Duration = Duration::from_millis(5500);

/// Leaves a client as much time after its keepalive as a node has. A connection uses the shorter timeout of its two sides.
const CLIENT_IDLE_TIMEOUT: Duration = IDLE_TIMEOUT.saturating_sub(KEEP_ALIVE).saturating_add(CLIENT_KEEP_ALIVE);

/// The round-trip time that is assumed before the first measurement. A lost first packet is resent after three times
/// this. The default of 333 ms finds a restarted node late. On a slower network a few packets are resent needlessly.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// The largest packet on loopback, in bytes. It more than doubles the speed of large transfers. Ten packets must stay
/// below 64 KiB: segmentation offload sends up to ten at once, and stalls otherwise.
const LOOPBACK_MTU: u16 = MAX_PACKET_BYTES;

/// The size of packets with which every connection begins (RFC 9000, section 14).
const MIN_MTU: u16 = 1200;

/// A node acknowledges immediately after this many packets, and otherwise after QUIC's ACK delay. It must be below the
/// initial congestion window. A peer link sends in one direction only, so each acknowledgement is a separate packet.
/// With the default of two, a follower sends one before it handles the entries. A higher threshold does not help
/// clients, and slows down large transfers.
const ACK_ELICITING_THRESHOLD: u32 = 8;

/// The settings of a connection that this side dials. `is_node` is whether this side is a node.
pub(in crate::transport) fn dialing(protocol: Protocol, remote: SocketAddr, is_node: bool) -> TransportConfig {
    let (idle, keep_alive) = match protocol {
        // A restarted node listens for snapshots on another port, so no reset tells the sender that the connection is
        // lost.
        Protocol::Peer | Protocol::PeerV1 | Protocol::Snapshot => (PEER_IDLE_TIMEOUT, PEER_KEEP_ALIVE),
        Protocol::Client if !is_node => (CLIENT_IDLE_TIMEOUT, CLIENT_KEEP_ALIVE),
        Protocol::Client | Protocol::Bulk => (IDLE_TIMEOUT, KEEP_ALIVE),
    };
    let mut transport = common(remote, idle);
    transport.keep_alive_interval(Some(keep_alive));
    transport.receive_window(VarInt::from_u32(window(protocol)));
    if matches!(protocol, Protocol::Peer | Protocol::PeerV1) {
        let mut acknowledgements = AckFrequencyConfig::default();
        acknowledgements.ack_eliciting_threshold(ACK_ELICITING_THRESHOLD.into());
        transport.ack_frequency_config(Some(acknowledgements));
    }
    // Between nodes, only the dialing side sends much. Everything else keeps quinn's Cubic.
    #[cfg(feature = "server")]
    if protocol != Protocol::Client {
        transport.congestion_controller_factory(Arc::new(super::congestion::DelayAwareCubicFactory));
    }
    transport
}

/// The settings of a connection that this side accepts. The protocol is not known yet, so [`window`] is applied after
/// the handshake.
pub(in crate::transport) fn accepting(remote: SocketAddr) -> TransportConfig {
    let mut transport = common(remote, CLIENT_IDLE_TIMEOUT);
    transport.receive_window(VarInt::from_u32(CLIENT_WINDOW_BYTES));
    transport
}

/// The receive window of a connection for `protocol`, in bytes.
pub(super) fn window(protocol: Protocol) -> u32 {
    match protocol {
        Protocol::Client => CLIENT_WINDOW_BYTES,
        Protocol::Peer | Protocol::PeerV1 | Protocol::Bulk | Protocol::Snapshot => NODE_WINDOW_BYTES,
    }
}

/// Maximum number of unacknowledged bytes of an upload whose congestion window has this size.
pub(in crate::transport) fn upload_window(congestion_window_bytes: u64) -> u64 {
    (UPLOAD_WINDOWS * congestion_window_bytes).min(STREAM_WINDOW_BYTES.into())
}

/// The common settings.
fn common(remote: SocketAddr, idle: Duration) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(FEW_BIDI_STREAMS.into());
    transport.max_concurrent_uni_streams(MAX_UNI_STREAMS.into());
    transport.stream_receive_window(STREAM_WINDOW_BYTES.into());
    transport.send_window(SEND_WINDOW_BYTES);
    transport.max_idle_timeout(Some(IdleTimeout::try_from(idle).expect("seconds fit in a QUIC timeout")));
    transport.initial_rtt(INITIAL_RTT);
    // Large transfers are several times slower without it.
    transport.enable_segmentation_offload(true);
    // Datagrams are unused, and would need a buffer per connection.
    transport.datagram_receive_buffer_size(None);
    if remote.ip().to_canonical().is_loopback() {
        let mut discovery = MtuDiscoveryConfig::default();
        // One probe instead of a binary search, whose padding would cost more than the handshake.
        discovery.upper_bound(LOOPBACK_MTU).minimum_change(LOOPBACK_MTU - MIN_MTU);
        transport.mtu_discovery_config(Some(discovery));
    }
    transport
}

/// Bounds the memory that unauthenticated clients can make an endpoint use. Migration stays allowed: a NAT between two
/// processes may give their connections new ports at any time.
pub(super) fn bound_server(config: &mut quinn::ServerConfig) {
    config
        .max_incoming(MAX_WAITING_HANDSHAKES)
        .incoming_buffer_size(WAITING_BYTES_EACH)
        .incoming_buffer_size_total(WAITING_BYTES_TOTAL);
}

/// The settings of the endpoint. With a `reset_key` that survives a restart, a killed and restarted node tells the
/// others at their next packet that their connections are lost (stateless reset, RFC 9000 section 10.3). Otherwise, as
/// after a change of the private key, they notice only by the idle timeout.
pub(in crate::transport) fn endpoint(reset_key: Option<[u8; 32]>) -> EndpointConfig {
    let mut config = match reset_key {
        None => EndpointConfig::default(),
        Some(key) => {
            let mut config = EndpointConfig::new(Arc::new(ResetKey(key)));
            let seed = Digest::of(&[key.as_slice(), b"zraft connection ids"].concat());
            let seed = seed.0.iter().take(8).fold(0u64, |seed, byte| seed << 8 | u64::from(*byte));
            config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(seed)));
            config
        }
    };
    config.max_udp_payload_size(LOOPBACK_MTU).expect("more than the least that QUIC allows");
    config
}

/// Signs reset tokens with HMAC-SHA-256 (RFC 2104).
struct ResetKey([u8; 32]);

impl ResetKey {
    fn hmac(&self, data: &[u8]) -> [u8; 32] {
        const BLOCK: usize = 64;
        let padded = |pad: u8| {
            let mut block = [pad; BLOCK];
            block.iter_mut().zip(self.0).for_each(|(byte, key)| *byte ^= key);
            block
        };
        let inner = Digest::of(&[padded(0x36).as_slice(), data].concat());
        Digest::of(&[padded(0x5c).as_slice(), &inner.0].concat()).0
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(&self.hmac(data));
    }

    fn signature_len(&self) -> usize {
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let expected = self.hmac(data);
        let differing = expected.iter().zip(signature).fold(0, |bits, (a, b)| bits | (a ^ b));
        if differing == 0 && signature.len() == expected.len() { Ok(()) } else { Err(CryptoError) }
    }
}

/// Binds a UDP socket with buffers large enough for QUIC, and warns once if the OS does not grant them. `[::]` also
/// accepts IPv4. Port 0 lets the OS choose.
///
/// # Errors
/// [`TransportError::Bind`].
pub fn bind(addr: SocketAddr) -> Result<UdpSocket, TransportError> {
    static WARNED: Once = Once::new();
    let socket = match bind_socket(addr) {
        // The host has no IPv6.
        Err(TransportError::Bind { source, .. })
            if addr.ip() == Ipv6Addr::UNSPECIFIED && source.kind() != std::io::ErrorKind::AddrInUse =>
        {
            bind_socket((Ipv4Addr::UNSPECIFIED, addr.port()).into())?
        }
        bound => bound?,
    };
    warn_of_small_buffers(&socket, addr, &WARNED);
    Ok(socket.into())
}

fn warn_of_small_buffers(socket: &Socket, addr: SocketAddr, warned: &Once) {
    if let Some(granted_bytes) = small_buffers(socket, addr) {
        warned.call_once(|| tracing::warn!(granted_bytes, "{SMALL_BUFFERS}"));
    }
}

/// Returns the size of a socket's buffers if it is too small for this address. Linux silently caps the requested size
/// at its limits.
fn small_buffers(socket: &Socket, addr: SocketAddr) -> Option<usize> {
    let granted = [socket.recv_buffer_size(), socket.send_buffer_size()].into_iter().flatten().min()?;
    (granted < SOCKET_BUFFER_BYTES && !addr.ip().is_loopback()).then_some(granted)
}

fn bind_socket(addr: SocketAddr) -> Result<Socket, TransportError> {
    let bound = || {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
        if addr.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        enlarge_buffer(|bytes| socket.set_recv_buffer_size(bytes));
        enlarge_buffer(|bytes| socket.set_send_buffer_size(bytes));
        socket.bind(&addr.into())?;
        Ok(socket)
    };
    bound().map_err(|source| TransportError::Bind { addr, source })
}

/// Sets the size of a socket's buffer. macOS refuses a size beyond its limit instead of capping it, so smaller ones are
/// tried as well.
fn enlarge_buffer(set_size: impl Fn(usize) -> std::io::Result<()>) {
    let attempt = |divisor: usize| set_size(SOCKET_BUFFER_BYTES / divisor);
    if let Err(error) = attempt(1).or_else(|_| attempt(2)).or_else(|_| attempt(4)) {
        tracing::debug!(%error, "cannot enlarge the socket buffers");
    }
}

/// Binds a socket for dialing only, for IPv4 and, where available, IPv6.
pub(super) fn bind_any() -> Result<UdpSocket, TransportError> {
    let any = bind_socket((Ipv6Addr::UNSPECIFIED, 0).into());
    Ok(any.or_else(|_| bind_socket((Ipv4Addr::UNSPECIFIED, 0).into()))?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_tokens_are_hmac_sha_256() {
        // RFC 4231 test case 2. Its key is shorter than ours; HMAC pads it with zeros.
        let mut key = [0; 32];
        key[..4].copy_from_slice(b"Jefe");
        let signature = ResetKey(key).hmac(b"what do ya want for nothing?");
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(Digest(signature).to_string(), expected);
        assert!(ResetKey(key).verify(b"what do ya want for nothing?", &signature).is_ok());
        assert!(ResetKey(key).verify(b"other", &signature).is_err());
    }

    #[test]
    fn a_buffer_is_halved_until_the_system_accepts_it() {
        let granted = std::cell::Cell::new(0);
        enlarge_buffer(|bytes| {
            if bytes >= SOCKET_BUFFER_BYTES {
                return Err(std::io::ErrorKind::OutOfMemory.into());
            }
            granted.set(bytes);
            Ok(())
        });
        assert_eq!(granted.get(), SOCKET_BUFFER_BYTES / 2);
    }

    #[test]
    fn small_buffers_are_noticed_unless_all_packets_stay_on_this_machine() {
        let socket = bind_socket((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES / 16).unwrap();
        let granted_bytes = small_buffers(&socket, (Ipv4Addr::UNSPECIFIED, 7400).into()).unwrap();
        assert_eq!(granted_bytes, socket.recv_buffer_size().unwrap());
        assert_eq!(small_buffers(&socket, (Ipv4Addr::LOCALHOST, 7400).into()), None);
    }

    #[test]
    #[cfg(feature = "server")]
    fn the_log_names_the_setting_for_larger_buffers_once() {
        let socket = bind_socket((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES / 16).unwrap();
        let (log, warned) = (crate::transport::tests::Log::capture(), Once::new());
        for port in [7400, 7401] {
            warn_of_small_buffers(&socket, (Ipv4Addr::UNSPECIFIED, port).into(), &warned);
        }
        assert_eq!(log.count(&["WARN", "sysctl -w net.core.rmem_max=", "granted_bytes="]), 1);
    }

    #[test]
    fn ten_of_the_largest_packets_fit_in_one_offloaded_send() {
        assert!(10 * u32::from(LOOPBACK_MTU) < 64 << 10);
    }
}
