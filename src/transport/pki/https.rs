//! TLS for a node's HTTP listener, using the node's own certificate. Client certificates are optional there.

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::Acceptor;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::identity::Role;
use super::tls::Credentials;
use super::verify::ClientVerifier;
use crate::util::tls_provider::{provider, provider_with_p384};

/// HTTP/2 and HTTP/1.1 (RFC 7301, section 6).
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Runs the TLS handshakes of the HTTP listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpsAcceptor {
    usual: Arc<ServerConfig>,
    /// For clients that allow no other key exchange. With this configuration, all other clients would get the slow
    /// P-384 too, and need a further round trip.
    with_p384: Arc<ServerConfig>,
}

impl HttpsAcceptor {
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;

        let offered = handshake.client_hello().named_groups().unwrap_or_default();
        let is_usual = self.usual.crypto_provider().kx_groups.iter().any(|group| offered.contains(&group.name()));
        let config = if is_usual { &self.usual } else { &self.with_p384 };
        handshake.into_stream(Arc::clone(config)).await
    }
}

impl Credentials {
    /// `None` without a certificate.
    ///
    /// # Errors
    /// Fails if rustls rejects the configuration.
    pub(crate) fn https_acceptor(&self) -> Result<Option<HttpsAcceptor>, rustls::Error> {
        let configs = self.https_config(provider())?.zip(self.https_config(provider_with_p384())?);
        Ok(configs.map(|(usual, with_p384)| HttpsAcceptor { usual, with_p384 }))
    }

    fn https_config(&self, provider: Arc<CryptoProvider>) -> Result<Option<Arc<ServerConfig>>, rustls::Error> {
        let verifier = ClientVerifier::optional(Arc::clone(self.trust()));
        let Some(config) = self.server_config_with(provider, verifier) else { return Ok(None) };
        let mut config = config?;
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
        Ok(Some(Arc::new(config)))
    }

    /// Whether a client that has presented these certificates, or none, could connect now.
    pub(crate) fn accepts_https_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.split_first().is_none_or(|(own, others)| self.trust().verify_client(own, others, UnixTime::now()).is_ok())
    }
}

/// The identity that the client proved in the handshake, or `None` if it presented no certificate.
pub(crate) fn identity_of(connection: &ServerConnection) -> Option<Role> {
    Role::of_certificate(connection.peer_certificates()?.first()?).ok()
}
