//! Decides which certificates are trusted: those that a trusted CA has issued and not revoked.
//!
//! CAs can share a name; all CAs created by `zraft cert ca` in version 0.1.0 do. webpki looks up a certificate's
//! revocation list by the issuer's name alone, and refuses the certificate if another CA signed that list. CAs that
//! share a name are therefore put in different groups, each with its own verifier and the lists of its own CAs.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error, ExtendedKeyPurpose, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::x509::X509Name;

use super::expiry::{ChainExpiry, Expiry, Kind};
use super::identity::Role;
use super::revocations::{RevocationList, Revocations, may_have_signed};
use crate::transport::printable::printable;
use crate::types::Digest;

/// The organizational unit that marks an intermediate CA as one for nodes only. webpki has no name constraints for URIs.
pub(super) const NODE_ISSUER_UNIT: &str = "zraft node issuer";

/// How the name of a root from `zraft cert ca` begins.
const OWN_ROOT: &str = "CN=zraft CA";

/// The trusted CAs, with their revocation lists.
#[derive(Clone, Debug)]
pub(in crate::transport) struct Trust {
    /// Never empty.
    groups: Vec<Group>,
    cas: Vec<CaSummary>,
    /// The end of the CA that lasts longest.
    pub(super) last_ca: Expiry,
    pub(super) revocations: Revocations,
    /// What the lists in the file revoke, for comparing them with those of other nodes.
    #[cfg(feature = "server")]
    pub(super) revoked: crate::protocol::RevokedSerials,
    /// The digest of their certificates.
    pub(super) digest: Digest,
    root_hints: Vec<DistinguishedName>,
    signature_algorithms: WebPkiSupportedAlgorithms,
}

/// CAs with different names.
#[derive(Clone, Debug)]
struct Group {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

/// The details of a CA that errors and warnings need.
#[derive(Clone, Debug)]
struct CaSummary {
    der: CertificateDer<'static>,
    subject: Vec<u8>,
    expiry: Expiry,
    may_have_intermediates: bool,
}

/// Why CAs and lists cannot be used.
#[derive(Debug)]
pub(in crate::transport) enum UnusableTrust {
    Ca(String),
    RevocationList(String),
}

/// Why a certificate is not trusted.
#[derive(Debug)]
pub(in crate::transport) struct Untrusted {
    /// The error to return to rustls.
    pub(in crate::transport) error: Error,
    /// What is wrong, and what to do about it.
    pub(in crate::transport) reason: String,
}

struct Ca<'a> {
    der: &'a CertificateDer<'static>,
    x509: X509Certificate<'a>,
}

impl Ca<'_> {
    fn is_namesake_of(&self, other: &Self) -> bool {
        self.x509.subject().as_raw() == other.x509.subject().as_raw()
            && self.x509.public_key().raw != other.x509.public_key().raw
    }

    fn summary(&self) -> CaSummary {
        let constraints = self.x509.basic_constraints().ok().flatten();
        CaSummary {
            der: self.der.clone(),
            subject: self.x509.subject().as_raw().to_vec(),
            expiry: Expiry::of_certificate(Kind::Root, readable(self.x509.subject()), &self.x509),
            may_have_intermediates: constraints.is_none_or(|it| it.value.path_len_constraint != Some(0)),
        }
    }
}

impl Trust {
    pub(in crate::transport) fn new(
        cas: &[CertificateDer<'static>],
        lists: &[CertificateRevocationListDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, UnusableTrust> {
        let mut grouped: Vec<Vec<Ca>> = Vec::new();
        for der in cas {
            let parsed = x509_parser::parse_x509_certificate(der);
            let (_, x509) = parsed.map_err(|error| UnusableTrust::Ca(error.to_string()))?;
            let ca = Ca { der, x509 };
            match grouped.iter_mut().find(|group| !group.iter().any(|other| other.is_namesake_of(&ca))) {
                Some(group) => group.push(ca),
                None => grouped.push(vec![ca]),
            }
        }
        for list in lists.iter().filter(|list| grouped.iter().all(|cas| is_of_namesake(list, cas))) {
            tracing::warn!(
                bytes = list.len(),
                "a revocation list is ignored: its CA is not among the trusted ones, but has the name of one"
            );
        }
        let groups: Vec<_> =
            grouped.iter().map(|cas| Group::new(cas, lists, provider)).collect::<Result<_, UnusableTrust>>()?;
        let root_hints = groups.iter().flat_map(|group| group.clients.root_hint_subjects()).cloned().collect();
        let digest = Digest::of(&cas.iter().flat_map(|der| der.iter().copied()).collect::<Vec<_>>());
        let cas: Vec<_> = grouped.iter().flatten().map(Ca::summary).collect();
        let last_ca = cas.iter().map(|ca| &ca.expiry).max_by_key(|expiry| expiry.until_s);
        let last_ca = last_ca.ok_or_else(|| UnusableTrust::Ca("it holds no certificate".to_owned()))?;
        let last_ca = last_ca.with_kind(Kind::LastCa);

        let lists = lists.iter().filter_map(|list| parse_list(list, &grouped));
        let revocations = Revocations::new(lists.filter(|list| matters(list, &cas)).collect());
        Ok(Self {
            groups,
            cas,
            last_ca,
            #[cfg(feature = "server")]
            revoked: revocations.summary(),
            revocations,
            digest,
            root_hints,
            signature_algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Keeps refusing the certificates that `earlier` has refused as revoked.
    pub(super) fn remember_revocations(&mut self, earlier: &Self) {
        self.revocations.remember(&earlier.revocations, |list| matters(list, &self.cas));
    }

    /// When the certificates of a chain expire, and the trusted CA at which it ends.
    pub(super) fn expiry_of(&self, identity: Role, chain: &[CertificateDer<'_>]) -> ChainExpiry {
        let (mut links, mut root) = (Vec::new(), None);
        for (_, certificate) in chain.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok()) {
            let kind = match certificate.subject() {
                _ if links.is_empty() => Kind::Leaf,
                // Of a root, only the trusted copy counts.
                subject if subject.as_raw() == certificate.issuer().as_raw() => continue,
                subject if is_node_issuer(subject) => Kind::Issuer,
                _ => Kind::Intermediate,
            };
            links.push(Expiry::of_certificate(kind, readable(certificate.subject()), &certificate));
            root = self.signer_of(&certificate).or(root);
        }

        links.extend(root.map(|ca| ca.expiry.clone()));
        ChainExpiry { identity, links }
    }

    /// A CA that was renewed with the same key can be listed twice.
    fn signer_of(&self, certificate: &X509Certificate<'_>) -> Option<&CaSummary> {
        let has_namesakes = self.groups.len() > 1;
        let named = self.cas.iter().filter(|ca| ca.subject == certificate.issuer().as_raw());
        named.filter(|ca| !has_namesakes || may_have_signed(&ca.der, certificate)).max_by_key(|ca| ca.expiry.until_s)
    }

    /// The names of the trusted CAs, as servers send them.
    pub(super) fn root_hints(&self) -> &[DistinguishedName] {
        &self.root_hints
    }

    /// The algorithms that a process may use to sign its handshake.
    pub(super) fn signature_algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.signature_algorithms
    }

    /// Verifies the certificate of a connecting client or node.
    pub(in crate::transport) fn verify_client(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Untrusted> {
        self.any(|group| group.clients.verify_client_cert(end_entity, intermediates, now).map(drop))
            .and_then(|()| self.check_revocations(end_entity, intermediates))
            .map_err(|error| self.untrusted(error, end_entity, intermediates))?;

        let may_be_from_node_issuer = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der).ok().is_none_or(|(_, parsed)| is_node_issuer(parsed.issuer()))
        };
        if intermediates.iter().chain([end_entity]).any(may_be_from_node_issuer)
            && !Role::of_certificate(end_entity).is_ok_and(|role| role.is_node())
        {
            return Err(Untrusted {
                error: Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure),
                reason: "the certificate's issuer is only for nodes: create it with `zraft cert client`".to_owned(),
            });
        }
        Ok(())
    }

    /// Checks the certificate of a node that was dialed by this name.
    pub(super) fn verify_server(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Untrusted> {
        self.any(|group| group.servers.verify_server_cert(end_entity, intermediates, name, &[], now).map(drop))
            .and_then(|()| self.check_revocations(end_entity, intermediates))
            .map_err(|error| self.untrusted(error, end_entity, intermediates))
    }

    fn check_revocations(&self, end_entity: &[u8], intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        if self.revocations.revokes(end_entity) || intermediates.iter().any(|der| self.revocations.revokes(der)) {
            return Err(Error::InvalidCertificate(CertificateError::Revoked));
        }
        Ok(())
    }

    /// Tries each group until one accepts. If none does, returns the most specific error.
    fn any(&self, verify: impl Fn(&Group) -> Result<(), Error>) -> Result<(), Error> {
        let mut refusal = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        for group in &self.groups {
            match verify(group) {
                Ok(()) => return Ok(()),
                Err(error) if is_of_other_ca(&refusal) => refusal = error,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Explains why other processes with these CAs would refuse a certificate, or returns `None` if they would accept
    /// it. A node presents its certificate both as a server and as a client, so both uses are checked.
    pub(in crate::transport) fn objection(
        &self,
        chain: &[CertificateDer<'_>],
        role: &Role,
        now: UnixTime,
    ) -> Option<String> {
        let (own, intermediates) = chain.split_first()?;
        let as_server = || match role {
            Role::Node(node) => {
                let name = ServerName::try_from(node.host())
                    .map_err(|error| self.untrusted(Error::General(error.to_string()), own, intermediates))?;
                self.verify_server(own, intermediates, &name, now)
            }
            Role::Admin(_) | Role::Client(_) => Ok(()),
        };
        let verified = self.verify_client(own, intermediates, now).and_then(|()| as_server());
        verified.err().map(|untrusted| untrusted.reason)
    }

    fn untrusted(
        &self,
        error: Error,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Untrusted {
        Untrusted { reason: self.explain(&error, end_entity, intermediates), error }
    }

    fn explain(&self, error: &Error, end_entity: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> String {
        let Error::InvalidCertificate(reason) = error else { return error.to_string() };
        match reason {
            _ if is_of_other_ca(error) => self.explain_issuer(end_entity, intermediates),
            CertificateError::Expired => "the certificate has expired: replace it by a new one".to_owned(),
            CertificateError::ExpiredContext { not_after, .. } => {
                let until = i64::try_from(not_after.as_secs()).unwrap_or(i64::MAX);
                let own = x509_parser::parse_x509_certificate(end_entity).ok();
                match own.filter(|(_, own)| own.validity().not_after.timestamp() == until) {
                    Some((_, own)) => {
                        format!("the certificate has expired, on {}: replace it by a new one", own.validity().not_after)
                    }
                    None => "the certificate of its intermediate CA has expired: replace that in the certificate file"
                        .to_owned(),
                }
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the certificate is not valid yet: check the clocks of both machines".to_owned()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "the certificate lacks the host of the node's address among its DNS names and IP addresses".to_owned()
            }
            CertificateError::Revoked => "the certificate was revoked".to_owned(),
            CertificateError::InvalidPurposeContext { required, .. } => {
                let missing = match required {
                    ExtendedKeyPurpose::ClientAuth => "clientAuth, without which it cannot dial nodes",
                    _ => "serverAuth, which it needs to accept connections",
                };
                format!(
                    "the certificate lacks the extended key usage {missing}; have one issued with clientAuth, and for \
                     a node with serverAuth too"
                )
            }
            // rustls has no variants for these, and does not export their type.
            CertificateError::Other(other) if other.to_string() == "NameConstraintViolation" => {
                "the name constraints of a CA forbid one of the certificate's names: use a CA that permits all its hosts, \
                 and that constrains neither URIs nor directory names"
                    .to_owned()
            }
            CertificateError::Other(other) if other.to_string() == "PathLenConstraintViolated" => {
                "the path length of an intermediate CA forbids a CA below it: get the issuer from a CA that allows one"
                    .to_owned()
            }
            reason => format!("the certificate is not acceptable: {reason}"),
        }
    }

    fn explain_issuer(&self, end_entity: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> String {
        let last = intermediates.last().unwrap_or(end_entity);
        let Ok((_, last)) = x509_parser::parse_x509_certificate(last) else {
            return "the certificate was issued by another CA".to_owned();
        };
        let issuer = readable(last.issuer());
        let is_self_signed = last.issuer().as_raw() == last.subject().as_raw();
        let has_namesake = self.cas.iter().any(|ca| ca.subject == last.issuer().as_raw());
        let may_have_intermediates = self.cas.iter().any(|ca| ca.may_have_intermediates);
        if may_have_intermediates && !is_self_signed && !has_namesake && !issuer.starts_with(OWN_ROOT) {
            return format!(
                "an intermediate certificate is missing: {issuer} issued the certificate, and is neither a trusted CA \
                 nor in the same file; append the certificate of {issuer} to the certificate file"
            );
        }
        let names: Vec<_> = self.cas.iter().map(|ca| ca.expiry.name.as_str()).take(MAX_NAMED_CAS).collect();
        let which = if has_namesake { "of the same name" } else { &issuer };
        format!(
            "the certificate was issued by another CA ({which}); check that the CA certificate here ({}) is that of this \
             cluster",
            names.join(", ")
        )
    }
}

/// Maximum number of trusted CAs listed in an error message.
const MAX_NAMED_CAS: usize = 3;

impl Group {
    fn new(
        cas: &[Ca],
        lists: &[CertificateRevocationListDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, UnusableTrust> {
        let mut roots = RootCertStore::empty();
        for ca in cas {
            roots.add(ca.der.clone()).map_err(|error| UnusableTrust::Ca(error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let lists: Vec<_> = lists.iter().filter(|list| !is_of_namesake(list, cas)).cloned().collect();
        let unusable = |error: VerifierBuilderError| UnusableTrust::RevocationList(error.to_string());
        // A CA without a revocation list has revoked nothing.
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider))
            .with_crls(lists.clone())
            .allow_unknown_revocation_status()
            .build()
            .map_err(unusable)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider))
            .with_crls(lists)
            .allow_unknown_revocation_status()
            .build()
            .map_err(unusable)?;
        Ok(Self { servers, clients })
    }
}

/// Whether this is the name of a CA that may only sign for nodes.
pub(super) fn is_node_issuer(name: &X509Name<'_>) -> bool {
    name.iter_organizational_unit().any(|unit| unit.attr_value().data == NODE_ISSUER_UNIT.as_bytes())
}

/// Parses a list, and finds the trusted CA that has signed it.
fn parse_list(der: &CertificateRevocationListDer<'_>, groups: &[Vec<Ca>]) -> Option<RevocationList> {
    let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
    let mut named = groups.iter().flatten().filter(|ca| ca.x509.subject().as_raw() == list.issuer().as_raw());
    let signer =
        named.find(|ca| list.verify_signature(ca.x509.public_key()) != Err(X509Error::SignatureVerificationError));
    Some(RevocationList::new(&list, signer.map(|ca| ca.der.clone())))
}

/// Whether a list is that of a trusted CA, or might be that of an intermediate one.
fn matters(list: &RevocationList, cas: &[CaSummary]) -> bool {
    let is_name_trusted = cas.iter().any(|ca| ca.subject == list.issuer);
    match list.signer {
        Some(_) => is_name_trusted,
        None => !is_name_trusted && !list.issuer_name.starts_with(OWN_ROOT),
    }
}

/// Whether a revocation list belongs to a different CA that has the same name as one of `cas`.
fn is_of_namesake(list: &CertificateRevocationListDer<'_>, cas: &[Ca]) -> bool {
    // webpki reports lists that cannot be parsed.
    let Ok((_, list)) = x509_parser::parse_x509_crl(list) else { return false };
    cas.iter()
        .filter(|ca| ca.x509.subject().as_raw() == list.issuer().as_raw())
        .any(|ca| matches!(list.verify_signature(ca.x509.public_key()), Err(X509Error::SignatureVerificationError)))
}

/// Whether the certificate was issued by an untrusted CA. If that CA has the name of a trusted one, the error is a bad
/// signature.
fn is_of_other_ca(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
}

/// A name for errors, without control characters: an unauthenticated peer may have chosen it.
pub(super) fn readable(name: &X509Name<'_>) -> String {
    printable(name.to_string().as_bytes())
}
