//! Which key exchange a handshake ends with. It decides how quickly thousands of clients reconnect.

use rustls::crypto::SupportedKxGroup;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, HandshakeKind, NamedGroup, RootCertStore};
use tokio::io::duplex;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::transport::pki::verify::{CertificateCell, ClientVerifier};
use crate::util::tls_provider::with_key_exchanges;

const PIPE_BYTES: usize = 64 << 10;

fn node_credentials(ca: &CertificateAuthority) -> Credentials {
    credentials(ca, &ca.issue_node(&"localhost:7400".parse().unwrap(), &[], 1).unwrap())
}

/// Connects to a server that `accept` runs, and returns the key exchange. Asserts that it took no extra round trip.
async fn negotiate(config: ClientConfig, accept: impl AsyncFnOnce(tokio::io::DuplexStream)) -> NamedGroup {
    let (near, far) = duplex(PIPE_BYTES);
    let connecting = TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), near);
    let (stream, ()) = tokio::join!(connecting, accept(far));

    let (_, connection) = stream.unwrap().into_inner();
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    connection.negotiated_key_exchange_group().unwrap().name()
}

async fn negotiate_https(offered: Vec<&'static dyn SupportedKxGroup>) -> NamedGroup {
    let ca = authority();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().cert_pem.as_bytes()).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(with_key_exchanges(offered));
    let builder = builder.with_safe_default_protocol_versions().unwrap();

    let acceptor = node_credentials(&ca).https_acceptor().unwrap().unwrap();
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    negotiate(config, async |stream| drop(acceptor.accept(stream).await.unwrap())).await
}

#[tokio::test]
async fn a_client_and_a_node_use_x25519() {
    let ca = authority();
    let node = node_credentials(&ca);
    let verifier = ClientVerifier::new(Arc::clone(node.trust()), CertificateCell::default());
    let acceptor = TlsAcceptor::from(Arc::new(node.server_config(verifier).unwrap().unwrap()));

    let client = credentials(&ca, &ca.issue_client("ann", 1).unwrap());
    let config = client.config_for_any_node(CertificateCell::default()).unwrap();
    let group = negotiate(config, async |stream| drop(acceptor.accept(stream).await.unwrap())).await;
    assert_eq!(group, NamedGroup::X25519);
}

#[tokio::test]
async fn https_uses_p384_only_if_the_client_has_nothing_else() {
    assert_eq!(negotiate_https(vec![X25519, SECP256R1, SECP384R1]).await, NamedGroup::X25519);
    assert_eq!(negotiate_https(vec![SECP256R1, SECP384R1]).await, NamedGroup::secp256r1);
    assert_eq!(negotiate_https(vec![SECP384R1]).await, NamedGroup::secp384r1);
}
