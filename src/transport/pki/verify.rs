//! Certificate checks: the standard ones of rustls, then the zraft identity. TLS reports only an alert number to the
//! application, so each connection has its own verifier, which keeps the details for the error and the log.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme, crypto};

use super::identity::{IdentityError, Role};
use super::trust::{Trust, Untrusted};
use crate::transport::Protocol;
use crate::types::NodeAddr;

/// The certificate that the other side presented, once the verifier has seen it.
pub(in crate::transport) type CertificateCell = Arc<OnceLock<PresentedCertificate>>;

/// A certificate that was presented.
#[derive(Debug)]
pub(in crate::transport) struct PresentedCertificate {
    /// The claimed identity. It is proven only if `refusal` is `None` or [`Refusal::WrongNode`].
    pub(in crate::transport) identity: Result<Role, IdentityError>,
    /// Why it was refused.
    pub(in crate::transport) refusal: Option<Refusal>,
}

/// Why a certificate was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::transport) enum Refusal {
    /// It is valid, but does not belong to the node that was dialed.
    #[error("this is {found}, not the node that was dialed")]
    WrongNode { found: String },
    /// It was not issued by a trusted CA, is not valid now, or names no identity.
    #[error("{0}")]
    Untrusted(String),
}

/// The refusal of a certificate, for the application and for rustls.
type Refused = (Refusal, Error);

impl Refusal {
    fn with_tls_error(self) -> Refused {
        let error = Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(self.clone()))));
        (self, error)
    }

    fn untrusted(Untrusted { error, reason }: Untrusted) -> Refused {
        (Self::Untrusted(reason), error)
    }
}

/// Records what the other side presented, and returns the result for rustls.
fn record(
    seen: &CertificateCell,
    identity: Result<Role, IdentityError>,
    judged: Result<(), Refused>,
) -> Result<(), Error> {
    let (refusal, answer) = match judged {
        Ok(()) => (None, Ok(())),
        Err((refusal, error)) => (Some(refusal), Err(error)),
    };
    seen.get_or_init(|| PresentedCertificate { identity, refusal });
    answer
}

/// Implements handshake signature verification, which rustls requires of both client and server verifiers.
macro_rules! verify_signatures_by_trust {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            crypto::verify_tls12_signature(message, cert, dss, self.trust.signature_algorithms())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            crypto::verify_tls13_signature(message, cert, dss, self.trust.signature_algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trust.signature_algorithms().supported_schemes()
        }
    };
}

/// Accepts only the node that was dialed: a trusted CA has issued its certificate, which is valid for the dialed host
/// and names that node. Clients may also dial it by another name that is in the certificate, at any port.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    trust: Arc<Trust>,
    expected: NodeAddr,
    protocol: Protocol,
    seen: CertificateCell,
}

impl NodeVerifier {
    pub(super) fn new(trust: Arc<Trust>, expected: NodeAddr, protocol: Protocol, seen: CertificateCell) -> Self {
        Self { trust, expected, protocol, seen }
    }

    /// Whether this node may answer, given that its certificate is valid for the dialed host.
    fn is_expected(&self, node: &NodeAddr) -> bool {
        // On the same host, the port distinguishes nodes.
        let is_other_name = self.protocol == Protocol::Client && node.host() != self.expected.host();
        *node == self.expected || is_other_name
    }

    fn judge(&self, identity: &Result<Role, IdentityError>, verified: Result<(), Untrusted>) -> Result<(), Refused> {
        let wrong_node = || {
            let found = match identity {
                Ok(role) => role.to_string(),
                Err(error) => format!("a process whose certificate has no valid identity: {error}"),
            };
            Refusal::WrongNode { found }.with_tls_error()
        };
        match verified {
            // rustls checks the chain before the name, so the certificate is valid.
            Err(untrusted) if is_for_other_name(&untrusted.error) => Err(wrong_node()),
            Err(untrusted) => Err(Refusal::untrusted(untrusted)),
            Ok(()) if matches!(identity, Ok(Role::Node(node)) if self.is_expected(node)) => Ok(()),
            Ok(()) => Err(wrong_node()),
        }
    }
}

fn is_for_other_name(error: &Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(error, Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let identity = Role::of_certificate(end_entity);
        let verified = self.trust.verify_server(end_entity, intermediates, server_name, now);
        let judged = self.judge(&identity, verified);
        record(&self.seen, identity, judged).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures_by_trust!();
}

/// Accepts any node whose certificate a trusted CA has issued, and which is valid for that node's own host. A forwarded
/// port has an address that says nothing about the node behind it.
#[derive(Debug)]
pub(super) struct AnyNodeVerifier {
    pub(super) trust: Arc<Trust>,
    pub(super) seen: CertificateCell,
}

impl ServerCertVerifier for AnyNodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let identity = Role::of_certificate(end_entity);
        let judged = if let Ok(Role::Node(node)) = &identity
            && let Ok(host) = ServerName::try_from(node.host())
        {
            self.trust.verify_server(end_entity, intermediates, &host, now).map_err(Refusal::untrusted)
        } else {
            Err(Refusal::Untrusted("its certificate is not that of a node".to_owned()).with_tls_error())
        };
        record(&self.seen, identity, judged).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures_by_trust!();
}

/// Accepts every certificate that a trusted CA has issued and that names a [`Role`]. The permissions of the role are
/// checked after the handshake, when the protocol is known.
#[derive(Debug)]
pub(in crate::transport) struct ClientVerifier {
    trust: Arc<Trust>,
    seen: CertificateCell,
    is_optional: bool,
}

impl ClientVerifier {
    pub(in crate::transport) fn new(trust: Arc<Trust>, seen: CertificateCell) -> Self {
        Self { trust, seen, is_optional: false }
    }

    /// Also accepts clients without a certificate.
    #[cfg(feature = "server")]
    pub(super) fn optional(trust: Arc<Trust>) -> Self {
        Self { trust, seen: CertificateCell::default(), is_optional: true }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.root_hints()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let identity = Role::of_certificate(end_entity);
        let verified = self.trust.verify_client(end_entity, intermediates, now);
        let judged = match (verified, &identity) {
            (Err(untrusted), _) => Err(Refusal::untrusted(untrusted)),
            (Ok(()), Err(error)) => Err(Refusal::Untrusted(error.to_string()).with_tls_error()),
            (Ok(()), Ok(_)) => Ok(()),
        };
        record(&self.seen, identity, judged).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures_by_trust!();
}
