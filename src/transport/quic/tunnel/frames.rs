//! The frames of a tunnel. Each is a big-endian length of two bytes, and an encoded [`Frame`].

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::codec;
use crate::types::NodeAddr;

pub(super) const ALPN: &[u8] = b"zraft-tunnel/1";

/// Maximum size of a datagram: what Ethernet carries over IPv6.
pub(super) const MAX_TUNNELED_BYTES: u16 = 1452;

/// Maximum size of a frame. It fits a datagram, or two names and their addresses.
pub(super) const MAX_TUNNEL_FRAME_BYTES: usize = 2048;

/// Maximum number of frames in each queue of a tunnel, which makes less than 1 MiB.
pub(super) const TUNNEL_QUEUE_FRAMES: usize = 512;

const FRAMES_PER_WRITE: usize = 32;

/// A tunnel is broken if no frame arrives for this long. A forwarder can hang without closing its connections.
const TUNNEL_SILENCE: Duration = Duration::from_secs(10);
const TUNNEL_KEEPALIVE: Duration = Duration::from_secs(3);

/// The order of the variants and of their fields is part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame {
    /// The relay's first frame. In TLS 1.3, nothing else tells a client that its certificate was accepted.
    Welcome,
    /// Its only frame, if it has too many tunnels.
    Full { reason: String },
    /// Asks for the route to a node. With `or_relay`, an unknown name stands for the relay itself.
    Resolve { name: NodeAddr, or_relay: bool },
    /// The answer. From now on, the relay passes datagrams to and from the route's addresses.
    Resolved { name: NodeAddr, route: Result<Route, NoRoute> },
    /// Sent by both sides.
    Datagram(Datagram),
    /// Sent by a side that has had nothing else to send.
    Keepalive,
    /// The client's last frame.
    Close,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Datagram {
    /// The address of the node that it goes to or comes from.
    pub(super) node: SocketAddr,
    /// When it entered the tunnel, by the sender's clock.
    pub(super) queued_at: Duration,
    pub(super) payload: Bytes,
}

/// A node, and the addresses at which the relay reaches it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::transport::quic) struct Route {
    pub(in crate::transport::quic) node: NodeAddr,
    pub(in crate::transport::quic) addresses: Vec<SocketAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NoRoute {
    UnknownNode { relay: NodeAddr },
    Unresolved { reason: String },
}

/// Reads the next frame. Not cancel safe.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let reading = async {
        let length = usize::from(stream.read_u16().await?);
        let mut buffer = [0; MAX_TUNNEL_FRAME_BYTES];
        let encoded = buffer.get_mut(..length).ok_or_else(violation)?;
        stream.read_exact(encoded).await?;
        codec::decode(encoded).map_err(|_| violation())
    };
    timeout(TUNNEL_SILENCE, reading).await?
}

pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), frames: &[Frame]) -> io::Result<()> {
    let mut bytes = Vec::new();
    for frame in frames {
        let encoded = codec::encode(frame);
        let length = u16::try_from(encoded.len()).map_err(io::Error::other)?;
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&encoded);
    }
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Writes the frames of a queue and keepalives, until the queue ends or has a [`Frame::Close`].
pub(super) async fn write_queue(
    stream: &mut (impl AsyncWrite + Unpin),
    queue: &mut mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while !batch.contains(&Frame::Close) {
        batch.clear();
        match timeout(TUNNEL_KEEPALIVE, queue.recv_many(&mut batch, FRAMES_PER_WRITE)).await {
            Ok(0) => batch.push(Frame::Close),
            Ok(_) => {}
            Err(_) => batch.push(Frame::Keepalive),
        }
        write(stream, &batch).await?;
    }
    Ok(())
}

/// The error for a frame that is too large, malformed or out of place.
pub(super) fn violation() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the other side has violated the protocol of tunnels")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_largest_frames_arrive_byte_by_byte() {
        let name: NodeAddr = format!("{}:65535", "n".repeat(253)).parse().unwrap();
        let address = "[2001:db8::1]:65535".parse().unwrap();
        let payload = vec![0xff; MAX_TUNNELED_BYTES.into()].into();
        let frames = [
            Frame::Resolved { name: name.clone(), route: Ok(Route { node: name, addresses: vec![address; 8] }) },
            Frame::Datagram(Datagram { node: address, queued_at: Duration::MAX, payload }),
        ];

        let (mut near, mut far) = tokio::io::duplex(1);
        let reading = async { [read(&mut far).await.unwrap(), read(&mut far).await.unwrap()] };
        let (written, received) = tokio::join!(write(&mut near, &frames), reading);
        written.unwrap();
        assert_eq!(received, frames);
    }

    #[test]
    fn the_encoding_is_stable() {
        let name = || "n:1".parse::<NodeAddr>().unwrap();
        let resolved = |route| Frame::Resolved { name: name(), route };
        let address = SocketAddr::from(([1, 2, 3, 4], 5));
        let datagram = Datagram { node: address, queued_at: Duration::new(6, 7), payload: "x".into() };
        for (frame, hex) in [
            (Frame::Welcome, "00"),
            (Frame::Full { reason: "x".into() }, "010178"),
            (Frame::Resolve { name: name(), or_relay: true }, "02036e3a3101"),
            (resolved(Ok(Route { node: name(), addresses: vec![address] })), "03036e3a3100036e3a3101000102030405"),
            (resolved(Err(NoRoute::UnknownNode { relay: name() })), "03036e3a310100036e3a31"),
            (resolved(Err(NoRoute::Unresolved { reason: "x".into() })), "03036e3a3101010178"),
            (Frame::Datagram(datagram), "0400010203040506070178"),
            (Frame::Keepalive, "05"),
            (Frame::Close, "06"),
        ] {
            assert_eq!(data_encoding::HEXLOWER.encode(&codec::encode(&frame)), hex, "{frame:?}");
        }
    }

    #[tokio::test]
    async fn bad_frames_are_errors() {
        for (mut bytes, expected) in [
            (&[0xff, 0xff][..], ErrorKind::InvalidData),
            (&[0, 0], ErrorKind::InvalidData),
            (&[0, 1, 99], ErrorKind::InvalidData),
            (&[0, 9, 4], ErrorKind::UnexpectedEof),
        ] {
            assert_eq!(read(&mut bytes).await.unwrap_err().kind(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_tunnel_stays_open_and_a_silent_one_breaks() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let (_sender, mut queue) = mpsc::channel(1);
        tokio::select! {
            ended = write_queue(&mut near, &mut queue) => panic!("{ended:?}"),
            frame = read(&mut far) => assert_eq!(frame.unwrap(), Frame::Keepalive),
        }
        assert_eq!(read(&mut far).await.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
