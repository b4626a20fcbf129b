//! Quickly detects that the process at the other end of a connection has exited.
//!
//! QUIC only detects this by a timeout, but the remote host knows sooner: it answers datagrams to a closed port with an
//! ICMP error, which the OS reports only on connected sockets. So while a connection is silent, a separate socket sends
//! small datagrams to the same port. They are not QUIC packets (RFC 9000, section 17.2: the fixed bit is not set), so a
//! live endpoint drops them.
//!
//! Such errors can be forged, and firewalls send them too. Callers can use them to react sooner, but must not rely on
//! them for correctness.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::connection::Connection;

/// Bounds on the interval between two probes. Within them, the interval is a fraction of the time that the connection
/// has been silent.
const MIN_INTERVAL: Duration = Duration::from_millis(25);
const MAX_INTERVAL: Duration = Duration::from_millis(500);
const SHARE_OF_SILENCE: u32 = 8;

/// A newly opened connection leads to a live process. If its first probes are refused within this time, ICMP errors say
/// nothing about the process.
const TRIAL: Duration = Duration::from_millis(150);

/// After an error, any datagrams that the process sent before it exited arrive within this time.
const LAST_DATAGRAMS: Duration = Duration::from_millis(10);

/// Watches the process at the other end of a connection.
#[derive(Debug)]
pub struct ProcessWatch {
    connection: Connection,
    opened_at: Instant,
    socket: Option<UdpSocket>,
    /// ICMP errors have proved unreliable for this connection.
    is_unreliable: bool,
    /// A probe has had time to be refused, and was not.
    has_passed_probe: bool,
}

impl ProcessWatch {
    /// Watches the process behind a connection that has just been opened.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        Self {
            connection: connection.clone(),
            opened_at: Instant::now(),
            socket: None,
            // Probes would bypass a tunnel, and reach some other host with that address.
            is_unreliable: connection.is_tunneled,
            has_passed_probe: false,
        }
    }

    /// Returns true once the process has exited, or false once `is_needed` returns false. Waits forever if the remote
    /// host does not report the exit.
    pub async fn has_ended(&mut self, is_needed: impl Fn() -> bool) -> bool {
        let has_ended = self.probe_while(is_needed).await;
        if self.is_unreliable {
            return std::future::pending().await;
        }
        has_ended
    }

    /// Whether probes can still tell anything about the process.
    pub(crate) fn is_reliable(&self) -> bool {
        !self.is_unreliable
    }

    /// Like [`has_ended`](Self::has_ended), but also returns false once probes have proved unreliable.
    pub(crate) async fn probe_while(&mut self, is_needed: impl Fn() -> bool) -> bool {
        let mut heard_at = Instant::now();
        let mut received = self.connection.received_datagrams();
        while self.is_reliable() && is_needed() {
            let interval = (heard_at.elapsed() / SHARE_OF_SILENCE).clamp(MIN_INTERVAL, MAX_INTERVAL);
            if self.is_refused(interval).await {
                received = self.connection.received_datagrams();
                sleep(LAST_DATAGRAMS).await;
                // The first error needs a round trip.
                let trial = TRIAL + 2 * self.connection.rtt();
                let is_credible = self.has_passed_probe || self.opened_at.elapsed() > trial;
                if is_credible && self.connection.received_datagrams() == received {
                    return true;
                }
                tracing::debug!(remote = %self.connection.remote(), "datagrams to a live process are refused");
                self.is_unreliable = true;
                continue;
            }

            self.has_passed_probe |= interval > 2 * self.connection.rtt();
            if self.connection.received_datagrams() != received {
                heard_at = Instant::now();
                received = self.connection.received_datagrams();
            }
        }
        // A program with thousands of connections should not need twice as many files.
        self.socket = None;
        false
    }

    /// Sends a probe, and returns whether any probe is refused within this time.
    async fn is_refused(&mut self, within: Duration) -> bool {
        let until = Instant::now() + within;
        if self.socket.is_none() {
            self.socket = connect(self.connection.remote()).await.ok();
        }
        if let Some(socket) = &self.socket {
            let is_refusal = |error: std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
            // Sending reports the error of an earlier datagram.
            if socket.send(&[0]).await.is_err_and(is_refusal) {
                return true;
            }
            let received = timeout_at(until, socket.recv(&mut [0])).await;
            if received.is_ok_and(|received| received.is_err_and(is_refusal)) {
                return true;
            }
        }
        sleep_until(until).await;
        false
    }
}

async fn connect(remote: SocketAddr) -> std::io::Result<UdpSocket> {
    // A simulated network has no ICMP, and its addresses must get no real packets.
    #[cfg(all(test, feature = "server"))]
    if super::endpoint::simulated::is_simulated(remote) {
        return Err(ErrorKind::Unsupported.into());
    }

    let any = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    socket.connect(remote).await?;
    Ok(socket)
}
