//! Small datagrams for any destinations, which one call of `sendmmsg` sends. quinn-udp has no such call.
#![allow(unsafe_code)]

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::AsRawFd as _;

use quinn::udp::{EcnCodepoint, Transmit};
use socket2::SockAddr;

/// Maximum number of datagrams. Beyond that, a call saves almost nothing more.
const MAX_DATAGRAMS: usize = 32;

/// Larger datagrams are not worth a copy.
const MAX_DATAGRAM_BYTES: usize = 1_500;

/// Room for two control messages: the congestion mark, and a source address of IPv6.
const CONTROL_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Batch {
    contents: Vec<u8>,
    datagrams: Vec<Datagram>,
}

#[derive(Debug)]
struct Datagram {
    /// Its part of the batch's contents.
    range: Range<usize>,
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
}

impl Batch {
    pub(super) fn is_suitable(transmit: &Transmit<'_>) -> bool {
        transmit.segment_size.is_none() && transmit.contents.len() <= MAX_DATAGRAM_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.datagrams.len() == MAX_DATAGRAMS
    }

    pub(super) fn push(&mut self, transmit: &Transmit<'_>) {
        assert!(Self::is_suitable(transmit) && !self.is_full(), "the caller checks both");
        let Transmit { destination, ecn, src_ip, contents, .. } = *transmit;
        let range = self.contents.len()..self.contents.len() + contents.len();
        self.contents.extend_from_slice(contents);
        self.datagrams.push(Datagram { range, destination, ecn, src_ip });
    }

    /// Sends all datagrams in their order. One that the system refuses goes to `send_alone`, which can work around the
    /// reason. If that fails too, as it does while the socket's buffer is full, the rest stays in the batch.
    pub(super) fn flush(
        &mut self,
        socket: &UdpSocket,
        send_alone: impl Fn(&Transmit<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        while let Some(first) = self.datagrams.first() {
            let sent = match self.send_together(socket) {
                0 => send_alone(&self.transmit(first)).map(|()| 1)?,
                sent => sent,
            };
            self.datagrams.drain(..sent);
        }
        self.contents.clear();
        Ok(())
    }

    fn transmit(&self, datagram: &Datagram) -> Transmit<'_> {
        let Datagram { destination, ecn, src_ip, .. } = *datagram;
        Transmit { destination, ecn, src_ip, contents: &self.contents[datagram.range.clone()], segment_size: None }
    }

    /// Returns how many datagrams were sent, from the first on.
    fn send_together(&self, socket: &UdpSocket) -> usize {
        let parts = |datagram: &Datagram| {
            let contents = &self.contents[datagram.range.clone()];
            let vector = libc::iovec { iov_base: contents.as_ptr().cast_mut().cast(), iov_len: contents.len() };
            (SockAddr::from(datagram.destination), vector, Control::of(datagram))
        };
        let parts: Vec<_> = self.datagrams.iter().map(parts).collect();
        let message = |(address, vector, control): &(SockAddr, libc::iovec, Control)| {
            // SAFETY: the structure consists of integers and pointers, for which zero is valid.
            let mut message: libc::mmsghdr = unsafe { std::mem::zeroed() };
            let header = &mut message.msg_hdr;
            (header.msg_name, header.msg_namelen) = (address.as_ptr().cast_mut().cast(), address.len());
            (header.msg_iov, header.msg_iovlen) = (std::ptr::from_ref(vector).cast_mut(), 1);
            (header.msg_control, header.msg_controllen) = (control.bytes.as_ptr().cast_mut().cast(), control.len as _);
            message
        };
        let mut messages: Vec<_> = parts.iter().map(message).collect();

        // SAFETY: all pointers lead into `parts` and `self.contents`, which outlive the call, and the lengths are theirs.
        // The kernel writes only to `messages`.
        let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), messages.len() as u32, 0) };
        usize::try_from(sent).unwrap_or(0)
    }
}

/// The control messages of a datagram, as `cmsg(3)` lays them out.
#[repr(C, align(8))]
struct Control {
    bytes: [u8; CONTROL_BYTES],
    len: usize,
}

impl Control {
    fn of(datagram: &Datagram) -> Self {
        let mut control = Self { bytes: [0; CONTROL_BYTES], len: 0 };
        let mark = datagram.ecn.map_or(0, |ecn| ecn as libc::c_int).to_ne_bytes();
        if datagram.destination.ip().to_canonical().is_ipv4() {
            control.push(libc::IPPROTO_IP, libc::IP_TOS, &[&mark]);
        } else {
            control.push(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, &[&mark]);
        }

        // The fields of `in_pktinfo` and `in6_pktinfo`. Zeros leave the choice of the interface to the kernel.
        match datagram.src_ip {
            Some(IpAddr::V4(ip)) => control.push(libc::IPPROTO_IP, libc::IP_PKTINFO, &[&[0; 4], &ip.octets(), &[0; 4]]),
            Some(IpAddr::V6(ip)) => control.push(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, &[&ip.octets(), &[0; 4]]),
            None => {}
        }
        control
    }

    fn push(&mut self, level: libc::c_int, kind: libc::c_int, fields: &[&[u8]]) {
        let length = size_of::<libc::cmsghdr>() + fields.iter().map(|field| field.len()).sum::<usize>();
        let header: [&[u8]; 3] = [&length.to_ne_bytes(), &level.to_ne_bytes(), &kind.to_ne_bytes()];
        for field in header.iter().chain(fields) {
            self.bytes[self.len..][..field.len()].copy_from_slice(field);
            self.len += field.len();
        }
        self.len = self.len.next_multiple_of(size_of::<usize>());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::io::IoSliceMut;

    use quinn::udp::{RecvMeta, UdpSocketState};

    use super::*;

    fn transmit(destination: SocketAddr, contents: &[u8]) -> Transmit<'_> {
        Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }
    }

    #[test]
    fn each_datagram_keeps_its_destination_its_source_and_its_mark() {
        // A socket for both families has addresses of IPv4 in the form of IPv6.
        for (any, prefix) in [("0.0.0.0:0", ""), ("[::]:0", "::ffff:")] {
            let Ok(sender) = UdpSocket::bind(any) else { continue };
            let ip = |last: u8| format!("{prefix}127.0.0.{last}").parse::<IpAddr>().unwrap();
            let cases = [(2, Some(EcnCodepoint::Ect0)), (3, None), (4, Some(EcnCodepoint::Ect1))].map(|(last, ecn)| {
                let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
                (UdpSocketState::new((&receiver).into()).unwrap(), receiver, last, ecn)
            });

            let mut batch = Batch::default();
            for (_, receiver, last, ecn) in &cases {
                let (destination, contents) = ((ip(1), receiver.local_addr().unwrap().port()).into(), [*last; 3]);
                batch.push(&Transmit { ecn: *ecn, src_ip: Some(ip(*last)), ..transmit(destination, &contents) });
            }
            batch.flush(&sender, |_| panic!("the system has refused a datagram")).unwrap();

            for (state, receiver, last, ecn) in cases {
                receiver.set_nonblocking(false).unwrap();
                receiver.peek(&mut [0]).unwrap();
                receiver.set_nonblocking(true).unwrap();
                let (mut buffer, mut metas) = ([0; 8], [RecvMeta::default()]);
                state.recv((&receiver).into(), &mut [IoSliceMut::new(&mut buffer)], &mut metas).unwrap();
                let [RecvMeta { addr, len, ecn: found, .. }] = metas;
                assert_eq!((addr.ip(), &buffer[..len], found), (ip(last).to_canonical(), &[last; 3][..], ecn));
            }
        }
    }

    #[test]
    fn a_refused_datagram_is_tried_alone_and_holds_back_the_rest_only_if_that_fails() {
        let [sender, receiver] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let (valid, invalid) = (receiver.local_addr().unwrap(), "127.0.0.1:0".parse().unwrap());
        let mut batch = Batch::default();
        for (destination, contents) in [(valid, b"1"), (invalid, b"2"), (valid, b"3")] {
            batch.push(&transmit(destination, contents));
        }

        assert!(batch.flush(&sender, |_| Err(io::ErrorKind::WouldBlock.into())).is_err());
        assert_eq!(batch.datagrams.len(), 2);
        let alone = RefCell::new(Vec::new());
        let send_alone = |transmit: &Transmit<'_>| {
            alone.borrow_mut().extend_from_slice(transmit.contents);
            Ok(())
        };
        batch.flush(&sender, send_alone).unwrap();

        let mut received = [[0]; 2];
        received.iter_mut().for_each(|buffer| assert_eq!(receiver.recv(buffer).unwrap(), 1));
        assert_eq!((received.as_flattened(), &alone.borrow()[..]), (&b"13"[..], &b"2"[..]));
    }
}
