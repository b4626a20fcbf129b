//! TLS for a node's HTTP listener, using the node's own certificate. Client certificates are optional there.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{ServerConfig, ServerConnection};

use super::identity::Role;
use super::tls::Credentials;
use super::verify::ClientVerifier;

/// HTTP/2 and HTTP/1.1 (RFC 7301, section 6).
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

impl Credentials {
    /// The TLS configuration of the HTTP listener; `None` without a certificate.
    ///
    /// # Errors
    /// Fails if rustls rejects the configuration.
    pub(crate) fn https_config(&self) -> Result<Option<Arc<ServerConfig>>, rustls::Error> {
        let verifier = ClientVerifier::optional(Arc::clone(self.trust()));
        let Some(config) = self.server_config(verifier) else { return Ok(None) };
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
