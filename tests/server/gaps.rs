//! Tests a client that sends its streams in one-byte fragments, with a gap after each that it never fills. The memory
//! that a node uses for fragments must not depend on how small they are.
//!
//! QUIC libraries do not send such traffic, so a proxy creates the gaps. It forwards every second packet from Mallory
//! and hardly any from the node, so that little is retransmitted.

use std::any::Any;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, SendStream, TransportConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use zraft::transport::Protocol;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes};
use crate::hostile_clients::{memory, while_alice_is_served};

/// Packets with one small fragment are below this size. Retransmissions are larger, and must not fill the gaps.
const MAX_PACKET_BYTES: usize = 100;
/// The number of fragments to send, across many streams. If each one pinned its packet's 6,000-byte buffer, they would
/// take 72 MB.
const FRAGMENTS: u64 = 12_000;
const MAX_GROWTH_BYTES: u64 = 32 << 20;
/// An odd number, so that every stream has gaps.
const STREAMS: usize = 15;
/// More fragments than a connection allows on one stream.
const FRAGMENTS_OF_ONE_STREAM: u64 = 8_000;
/// Mallory gets a packet this often, or her connection would time out on a slow machine.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// A UDP proxy between Mallory and a node. It runs on its own threads.
struct Proxy {
    front: UdpSocket,
    makes_gaps: Arc<AtomicBool>,
    /// The number of packets forwarded from Mallory.
    forwarded: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl Proxy {
    fn start(mallory: SocketAddr, node: SocketAddr) -> Self {
        let bind_towards = |other| {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            socket.connect(other).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            socket
        };
        let (front, back) = (bind_towards(mallory), bind_towards(node));
        let (makes_gaps, forwarded, is_over) = (Arc::default(), Arc::default(), Arc::default());
        let proxy = Self { front, makes_gaps, forwarded, is_over };
        let (to_node, mut is_second) = (back.try_clone().unwrap(), false);
        let (makes_gaps, forwarded) = (Arc::clone(&proxy.makes_gaps), Arc::clone(&proxy.forwarded));
        proxy.for_each_packet(proxy.front.try_clone().unwrap(), move |packet| {
            is_second = !is_second;
            if !makes_gaps.load(Ordering::SeqCst) || (is_second && packet.len() <= MAX_PACKET_BYTES) {
                // If the node's socket is full the packet is lost, as on any network.
                let _ = to_node.send(packet);
                forwarded.fetch_add(1, Ordering::SeqCst);
            }
        });
        let (to_mallory, makes_gaps) = (proxy.front.try_clone().unwrap(), Arc::clone(&proxy.makes_gaps));
        let mut passed_at = Instant::now();
        proxy.for_each_packet(back, move |packet| {
            if !makes_gaps.load(Ordering::SeqCst) || passed_at.elapsed() > MAX_SILENCE {
                passed_at = Instant::now();
                let _ = to_mallory.send(packet);
            }
        });
        proxy
    }

    fn for_each_packet(&self, socket: UdpSocket, mut take: impl FnMut(&[u8]) + Send + 'static) {
        let is_over = Arc::clone(&self.is_over);
        std::thread::spawn(move || {
            let mut packet = vec![0; 1 << 16];
            while !is_over.load(Ordering::SeqCst) {
                // This times out if no packet arrives.
                if let Ok(length) = socket.recv(&mut packet) {
                    take(&packet[..length]);
                }
            }
        });
    }

    /// Writes single bytes to `streams` in turn, until `fragments` packets have been forwarded or the connection ends.
    async fn write_until_forwarded(&self, fragments: u64, connection: &Connection, streams: &mut [SendStream]) {
        let (begun, before) = (Instant::now(), self.forwarded.load(Ordering::SeqCst));
        for turn in 0.. {
            if self.forwarded.load(Ordering::SeqCst) - before >= fragments || connection.close_reason().is_some() {
                return;
            }
            assert!(begun.elapsed() < MAX_WORK, "{} were forwarded", self.forwarded.load(Ordering::SeqCst) - before);
            let stream = turn % streams.len();
            if streams[stream].write_all(&[0]).await.is_err() {
                return;
            }
            // Let the packet be sent before the next byte can join it.
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
    }
}

/// Disables congestion control, so that Mallory does not wait for acknowledgements.
#[derive(Clone)]
struct Unlimited;

impl ControllerFactory for Unlimited {
    fn build(self: Arc<Self>, _now: Instant, _mtu: u16) -> Box<dyn Controller> {
        Box::new(Self)
    }
}

impl Controller for Unlimited {
    fn on_congestion_event(&mut self, _now: Instant, _sent: Instant, _is_persistent: bool, _lost_bytes: u64) {}

    fn on_mtu_update(&mut self, _mtu: u16) {}

    fn window(&self) -> u64 {
        1 << 32
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self)
    }

    fn initial_window(&self) -> u64 {
        1 << 32
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Accepts any certificate: Mallory does not care which node is behind the proxy.
#[derive(Debug)]
struct AnyServer(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        unreachable!("QUIC has TLS 1.3")
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

fn config(nodes: &Nodes) -> ClientConfig {
    #[allow(deprecated, reason = "nodes use ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let file = |name: &str| nodes.certs().join(name);
    let certificates = CertificateDer::pem_file_iter(file("mallory.pem")).unwrap().map(Result::unwrap).collect();
    let key = PrivateKeyDer::from_pem_file(file("mallory-key.pem")).unwrap();
    let mut tls = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer(provider)))
        .with_client_auth_cert(certificates, key)
        .unwrap();
    tls.alpn_protocols = vec![Protocol::Client.alpn().as_bytes().to_vec()];
    let mut transport = TransportConfig::default();
    transport.congestion_controller_factory(Arc::new(Unlimited));
    // The proxy would drop larger packets.
    transport.mtu_discovery_config(None);
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    config.transport_config(Arc::new(transport));
    config
}

#[test]
fn fragments_with_gaps_are_bounded_in_number_and_memory() {
    while_alice_is_served(async |_, nodes| {
        let mallory = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let node = nodes.address(0).as_str().parse().unwrap();
        let connect = async || {
            let proxy = Proxy::start(mallory.local_addr().unwrap(), node);
            let address = proxy.front.local_addr().unwrap();
            let connection = mallory.connect_with(config(&nodes), address, "node").unwrap().await.unwrap();
            // Wait until the node has accepted the client.
            connection.accept_uni().await.unwrap();
            let mut streams = Vec::new();
            for _ in 0..STREAMS {
                streams.push(connection.open_bi().await.unwrap().0);
            }
            (proxy, connection, streams)
        };

        let (proxy, connection, mut streams) = connect().await;
        let before = memory(&nodes, 0);
        proxy.makes_gaps.store(true, Ordering::SeqCst);
        proxy.write_until_forwarded(FRAGMENTS, &connection, &mut streams).await;
        let grown = memory(&nodes, 0).saturating_sub(before);
        assert!(grown < MAX_GROWTH_BYTES, "the node has grown by {grown} bytes");
        assert!(connection.close_reason().is_none(), "{:?}", connection.close_reason());
        connection.close(0_u32.into(), b"");

        // Too many fragments on one stream close the connection. Mallory sees that once the node's packets get through
        // again.
        let (proxy, connection, mut streams) = connect().await;
        proxy.makes_gaps.store(true, Ordering::SeqCst);
        proxy.write_until_forwarded(FRAGMENTS_OF_ONE_STREAM, &connection, &mut streams[..1]).await;
        proxy.makes_gaps.store(false, Ordering::SeqCst);
        let ended = tokio::time::timeout(MAX_WAIT, connection.closed()).await.expect("the connection has ended");
        assert!(matches!(ended, ConnectionError::ConnectionClosed(_) | ConnectionError::Reset), "{ended}");
    });
}
