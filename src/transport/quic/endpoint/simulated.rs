//! Endpoints on a network in memory, for tests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use quinn::AsyncUdpSocket;
use tokio::sync::mpsc;

use super::{Acceptor, Endpoint, Keyring, Limits, PROTOCOLS, QuicRuntime, Role, Sending, Serving, Spawner, tuning};
use crate::transport::Credentials;
use crate::types::Digest;

impl Endpoint {
    /// The host of all simulated endpoints, which differ in their ports. The address is reserved (RFC 1112, section 4),
    /// so no real endpoint has it.
    pub(crate) const SIMULATED_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1));

    /// Opens an endpoint on a socket in memory. It accepts connections if the credentials are those of a node.
    pub(crate) fn simulated(socket: Arc<dyn AsyncUdpSocket>, credentials: Credentials, seed: u64) -> Self {
        assert!(is_simulated(socket.local_addr().unwrap()), "real probes would be sent to this address");
        let is_node = credentials.identity().is_some_and(Role::is_node);
        let reset_key = if is_node { credentials.reset_key().copied() } else { None };
        let mut config = tuning::endpoint(reset_key);
        config.rng_seed(Some(Digest::of(&seed.to_le_bytes()).0));

        let keyring = Arc::new(Keyring::new(credentials));
        let acceptor = is_node.then(|| {
            Arc::new(Acceptor::new(Arc::clone(&keyring), Limits::default(), Serving::here(PROTOCOLS)).unwrap())
        });
        let server = acceptor.as_ref().map(|acceptor| acceptor.default_config().unwrap());
        let spawner = if is_node { Spawner::default() } else { Spawner::grouping() };
        let runtime = Arc::new(QuicRuntime { sending: Sending::Immediately, spawner: spawner.clone() });
        let quic = quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime).unwrap();

        let (sender, accepted) = mpsc::channel(tuning::ACCEPT_BACKLOG);
        if let Some(acceptor) = &acceptor {
            tokio::spawn(Arc::clone(acceptor).serve(quic.clone(), sender));
        }
        Self::assemble(quic, spawner, Arc::default(), keyring, acceptor, accepted, None)
    }
}

pub(in crate::transport::quic) fn is_simulated(address: SocketAddr) -> bool {
    address.ip() == Endpoint::SIMULATED_HOST
}
