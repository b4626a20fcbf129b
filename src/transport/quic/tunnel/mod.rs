//! QUIC's datagrams in a TCP connection, for clients that cannot use UDP.
//!
//! To QUIC, a `client`'s tunnel is just another socket and another resolver. The node at its other end is a `relay`,
//! much like a TURN server (RFC 8656): it resolves the names of the nodes that it knows, and then passes datagrams to and
//! from their addresses. QUIC stays end to end, so the relay can neither read a request nor lend it rights. The TCP
//! connection has mutual TLS of its own, which keeps strangers from using the relay.
//!
//! A tunnel may drop datagrams, like any network. It does so when a queue is full or slow (`queue_delay`), and while
//! the TCP connection is broken. After a reconnection, nodes see the client at a new port, as after a NAT's rebinding.

pub(super) mod client;
mod connect;
mod frames;
#[cfg(feature = "server")]
pub(super) mod listener;
mod queue_delay;
#[cfg(feature = "server")]
pub(in crate::transport) mod relay;
mod tcp;
