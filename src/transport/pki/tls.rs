//! Credentials: a process's certificate, its key, and the CAs that it trusts. They are validated once, on load, and the
//! TLS configurations are built from them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};

use super::expiry::{ChainExpiry, unix_s};
use super::identity::{IdentityError, Role};
use super::private_key::{self, KeyError};
#[cfg(feature = "server")]
use super::recent_clients::RecentClients;
use super::trust::{Trust, UnusableTrust};
use super::verify::{AnyNodeVerifier, CertificateCell, ClientVerifier, NodeVerifier};
use crate::transport::Protocol;
use crate::types::{Digest, NodeAddr};
use crate::util::permission;
use crate::util::text_file;
use crate::util::tls_provider::provider;

/// The paths of the PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the trusted CAs; more than one while a CA is being replaced.
    pub ca: PathBuf,
    /// The process's own certificate, followed by intermediates if there are any.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The revocation lists of the CAs, if there are any.
    pub crl: Option<PathBuf>,
}

impl TlsFiles {
    /// The files of a directory as `zraft cert` names them: `ca.pem`, `NAME.pem` and `NAME-key.pem`.
    #[must_use]
    pub fn in_folder(directory: &Path, name: &str) -> Self {
        Self {
            ca: directory.join("ca.pem"),
            cert: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}-key.pem")),
            crl: None,
        }
    }

    /// The identity in the certificate's file, even if the certificate cannot be used.
    #[cfg(feature = "server")]
    pub(crate) fn identity(&self) -> Option<Role> {
        let pem = read(CERTIFICATE, &self.cert).ok()?;
        Role::of_certificate(&CertificateDer::from_pem_slice(&pem).ok()?).ok()
    }
}

/// Why credentials cannot be used. The operator must act.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read the {what} {}: {source}", path.display())]
    Read {
        /// The expected content.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file is not PEM, or is PEM of another kind.
    #[error("the {what} is not PEM: {reason}")]
    NotPem {
        /// The expected content, and the file.
        what: String,
        /// The reason.
        reason: String,
    },
    /// A certificate cannot be used as a CA certificate.
    #[error("the {what} is not usable: {reason}")]
    BadCa {
        /// The name of the file.
        what: String,
        /// The reason.
        reason: String,
    },
    /// A revocation list cannot be read.
    #[error("the {what} is not usable: {reason}")]
    BadRevocationList {
        /// The name of the file.
        what: String,
        /// The reason.
        reason: String,
    },
    /// The private key is of an unsupported kind.
    #[error("the {what} is not usable: {reason}")]
    BadKey {
        /// The name of the file.
        what: String,
        /// The reason.
        reason: String,
    },
    /// The key belongs to another certificate.
    #[error("the {key} does not belong to the {cert}")]
    KeyMismatch {
        /// The key.
        key: String,
        /// The certificate.
        cert: String,
    },
    /// The process's own certificate has expired.
    #[error("the {what} expired on {when}; issue a new one with `zraft cert`")]
    Expired {
        /// The name of the certificate.
        what: String,
        /// The end of its validity.
        when: String,
    },
    /// The process's own certificate is not valid yet.
    #[error("the {what} is not valid before {when}; check this machine's clock")]
    NotYetValid {
        /// The name of the certificate.
        what: String,
        /// The beginning of its validity.
        when: String,
    },
    /// The process's own certificate names no [`Role`].
    #[error("the {what} cannot be used: {source}")]
    Identity {
        /// The name of the certificate.
        what: String,
        /// The reason.
        source: IdentityError,
    },
}

/// A certificate with its key, and the trusted CAs. Cheap to clone. Credentials are always usable: the key matches the
/// certificate, which named a [`Role`] and was valid when it was loaded.
#[derive(Clone)]
pub struct Credentials {
    trust: Arc<Trust>,
    own: Option<OwnCertificate>,
    source: Option<Source>,
    provider: Arc<CryptoProvider>,
    /// Shared by all listeners of a node, and passed on when the files are reloaded.
    #[cfg(feature = "server")]
    pub(super) recent_clients: Arc<RecentClients>,
}

/// Where credentials came from.
#[derive(Clone)]
pub(super) enum Source {
    /// The files, and the digest of their content.
    Files(Arc<Paths>, Digest),
    #[cfg(feature = "server")]
    Issuer(super::node_issuer::IssuerSource),
}

#[derive(Clone)]
pub(super) struct Paths {
    files: TlsFiles,
    is_crl_optional: bool,
}

#[derive(Clone)]
struct OwnCertificate {
    identity: Role,
    /// The process's own certificate, followed by any intermediates.
    chain: Arc<[CertificateDer<'static>]>,
    expiry: Arc<ChainExpiry>,
    certified: Arc<SingleCertAndKey>,
    reset_key: [u8; 32],
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity()).finish_non_exhaustive()
    }
}

/// PEM data, with a name for error messages.
pub(super) struct Named<'a> {
    pub(super) what: String,
    pub(super) pem: &'a [u8],
}

impl Credentials {
    /// Reads and checks PEM files. Blocks on the file system, so call it before serving.
    ///
    /// # Errors
    /// [`TlsError`] names the file and the reason.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::load_from(&Paths { files: files.clone(), is_crl_optional: false })
    }

    /// Like [`Credentials::load`], but without `crl` it reads the [`DEFAULT_CRL`] beside the CAs. That file may be
    /// missing. It counts from when it appears, and its revocations stay if it vanishes.
    pub(crate) fn load_with_revocations(files: &TlsFiles) -> Result<Self, TlsError> {
        let crl = files.crl.clone().unwrap_or_else(|| files.ca.with_file_name(DEFAULT_CRL));
        let is_crl_optional = files.crl.is_none();
        Self::load_from(&Paths { files: TlsFiles { crl: Some(crl), ..files.clone() }, is_crl_optional })
    }

    fn load_from(paths: &Paths) -> Result<Self, TlsError> {
        Pem::read(paths)?.parse(paths, SystemTime::now())
    }

    /// Rereads and validates the files that these credentials came from. Returns `None` if no file has changed. Blocks
    /// on the file system. Certificates that were revoked stay so, even if the new list lacks them.
    ///
    /// # Errors
    /// [`TlsError`]. This also happens while the files are being replaced one by one and do not match yet.
    pub fn reload(&self) -> Result<Option<Self>, TlsError> {
        self.reload_at(SystemTime::now())
    }

    pub(super) fn reload_at(&self, now: SystemTime) -> Result<Option<Self>, TlsError> {
        let new = match &self.source {
            None => return Ok(None),
            Some(Source::Files(paths, digest)) => {
                let pem = Pem::read(paths)?;
                (pem.digest() != *digest).then(|| pem.parse(paths, now)).transpose()?
            }
            #[cfg(feature = "server")]
            Some(Source::Issuer(issuer)) => issuer.reload(now)?,
        };
        let Some(mut new) = new else { return Ok(None) };

        Arc::make_mut(&mut new.trust).remember_revocations(&self.trust);
        #[cfg(feature = "server")]
        new.recent_clients.clone_from(&self.recent_clients);
        Ok(Some(new))
    }

    /// Validates PEM data: the trusted CA certificates, the process's own certificate, and its key.
    ///
    /// # Errors
    /// [`TlsError`] names the input and the reason.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        Self::from_pem_at(ca, cert, key, SystemTime::now())
    }

    /// Like [`Credentials::from_pem`], but checks the certificate's validity at `now`.
    pub(in crate::transport) fn from_pem_at(
        ca: &[u8],
        cert: &[u8],
        key: &[u8],
        now: SystemTime,
    ) -> Result<Self, TlsError> {
        let named = |what: &str, pem| Named { what: what.to_owned(), pem };
        Self::parse(&named(CA, ca), &named(CERTIFICATE, cert), &named(PRIVATE_KEY, key), None, now)
    }

    /// Credentials without a certificate. Every node refuses them with [`ConnectError::NoCertificate`]. They let a user
    /// without a certificate get that error from the node itself.
    ///
    /// # Errors
    /// [`TlsError`] when `ca` holds no CA certificate.
    ///
    /// [`ConnectError::NoCertificate`]: crate::transport::ConnectError::NoCertificate
    pub fn without_certificate(ca: &[u8]) -> Result<Self, TlsError> {
        let provider = provider();
        let trust = parse_trust(&Named { what: CA.to_owned(), pem: ca }, &[], None, &provider)?;
        Ok(Self::trusting(trust, provider))
    }

    fn trusting(trust: Arc<Trust>, provider: Arc<CryptoProvider>) -> Self {
        Self {
            trust,
            own: None,
            source: None,
            provider,
            #[cfg(feature = "server")]
            recent_clients: Arc::default(),
        }
    }

    /// When the certificate, an intermediate or its CA first expires, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        self.own.as_ref().map(|own| own.expiry.until_s().saturating_mul(1000))
    }

    /// Whether a connection must close because the other side's certificate ended at `end_s`. If the own one seems to
    /// have expired too, the clock is probably wrong, and no connection could be opened again.
    pub(crate) fn has_outlived(&self, end_s: u64, now: SystemTime) -> bool {
        let now_s = unix_s(now);
        end_s < now_s && !self.own.as_ref().is_some_and(|own| own.expiry.has_expired(now_s))
    }

    /// Why other processes with the same CAs would refuse the certificate, and what to do about it. `None` if they
    /// accept it.
    #[must_use]
    pub fn objection(&self, now: SystemTime) -> Option<String> {
        self.objection_to(self, now)
    }

    /// Why these credentials' CAs would refuse the certificate of `other`.
    pub(crate) fn objection_to(&self, other: &Self, now: SystemTime) -> Option<String> {
        let own = other.own.as_ref()?;
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.trust.objection(&own.chain, &own.identity, UnixTime::since_unix_epoch(now))
    }

    /// Warnings for the operator: other processes would refuse the certificate, its issuer has a defect, the revocation
    /// list has lost entries, or something expires soon. A warning of an expiry names the certificate, CA
    /// or list, and the command that renews it.
    #[must_use]
    pub fn warnings(&self, now: SystemTime) -> Vec<String> {
        let (now_s, trust) = (unix_s(now), &self.trust);
        let mut warnings = Vec::new();
        if let Some(own) = &self.own {
            // For a certificate that has expired, the next warning says more.
            let objection = self.objection(now).filter(|_| !own.expiry.has_expired(now_s));
            warnings
                .extend(objection.map(|reason| format!("others refuse connections with {}: {reason}", own.identity)));
            warnings.extend(own.expiry.warning(&trust.last_ca, now_s));
        }
        warnings.extend(trust.last_ca.ca_warning(now_s));
        #[cfg(feature = "server")]
        if let Some(Source::Issuer(issuer)) = &self.source {
            warnings.extend_from_slice(issuer.warnings());
        }

        warnings.extend(trust.revocations.loss_warning());
        warnings.extend(trust.revocations.expiries().filter_map(|expiry| expiry.list_warning(now_s)));
        warnings
    }

    /// The identity in the certificate; `None` without a certificate.
    #[must_use]
    pub fn identity(&self) -> Option<&Role> {
        self.own.as_ref().map(|own| &own.identity)
    }

    /// The common name of the CA that has signed the certificate, if that CA is only for nodes.
    #[cfg(feature = "server")]
    pub(crate) fn issuer_name(&self) -> Option<String> {
        let (_, certificate) = x509_parser::parse_x509_certificate(self.own.as_ref()?.chain.first()?).ok()?;
        let issuer = Some(certificate.issuer()).filter(|issuer| super::trust::is_node_issuer(issuer))?;
        issuer.iter_common_name().next()?.as_str().ok().map(str::to_owned)
    }

    #[cfg(feature = "server")]
    pub(super) fn with_source(self, source: Source, reset_key: [u8; 32]) -> Self {
        Self { source: Some(source), own: self.own.map(|own| OwnCertificate { reset_key, ..own }), ..self }
    }

    pub(super) fn parse(
        ca: &Named,
        cert: &Named,
        key: &Named,
        crl: Option<&Named>,
        now: SystemTime,
    ) -> Result<Self, TlsError> {
        let provider = provider();
        let lists = crl.map(parse_revocation_lists).transpose()?;
        let trust = parse_trust(ca, lists.as_deref().unwrap_or_default(), crl, &provider)?;
        let chain = parse_certificates(cert)?;
        let (first, identity) = (chain[0].clone(), Role::of_certificate(&chain[0]));
        let identity = identity.map_err(|source| TlsError::Identity { what: cert.what.clone(), source })?;
        check_validity(&first, &cert.what, now)?;
        let expiry = Arc::new(trust.expiry_of(identity.clone(), &chain));
        let own_chain = chain.clone().into();
        let key_der = private_key::parse(key.pem)
            .map_err(|error| TlsError::NotPem { what: key.what.clone(), reason: error.to_string() })?;
        let reset_key = Digest::of(key_der.secret_der()).0;
        let certified = CertifiedKey::from_der(chain, key_der, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError::KeyMismatch { key: key.what.clone(), cert: cert.what.clone() }
            }
            rustls::Error::General(_) => {
                TlsError::BadKey { what: key.what.clone(), reason: KeyError::Unsupported.to_string() }
            }
            error => TlsError::BadKey { what: key.what.clone(), reason: error.to_string() },
        })?;
        let certified = Arc::new(certified.into());
        let own = OwnCertificate { identity, chain: own_chain, expiry, certified, reset_key };
        Ok(Self { own: Some(own), ..Self::trusting(trust, provider) })
    }

    /// The TLS configuration for dialing `node` for `protocol`. The verifier stores what it sees of the node's
    /// certificate in `seen`.
    pub(in crate::transport) fn client_config(
        &self,
        node: &NodeAddr,
        protocol: Protocol,
        seen: CertificateCell,
    ) -> Result<ClientConfig, rustls::Error> {
        let verifier = NodeVerifier::new(Arc::clone(&self.trust), node.clone(), protocol, seen);
        let mut config = self.dialing_config(Arc::new(verifier))?;
        config.alpn_protocols = protocol.offered().iter().map(|version| version.alpn().into()).collect();
        Ok(config)
    }

    /// Like [`Self::client_config`], for an address behind which any node may answer. It names no protocol.
    pub(in crate::transport) fn config_for_any_node(
        &self,
        seen: CertificateCell,
    ) -> Result<ClientConfig, rustls::Error> {
        self.dialing_config(Arc::new(AnyNodeVerifier { trust: Arc::clone(&self.trust), seen }))
    }

    fn dialing_config(&self, verifier: Arc<dyn ServerCertVerifier>) -> Result<ClientConfig, rustls::Error> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.own {
            Some(own) => builder.with_client_cert_resolver(Arc::clone(&own.certified) as _),
            None => builder.with_no_client_auth(),
        };
        // A resumed session would skip the certificate check. Connections live long, so resumption would save little.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }

    /// The files that these credentials were loaded from, if any.
    pub(crate) fn files(&self) -> Option<&TlsFiles> {
        let Some(Source::Files(paths, _)) = &self.source else { return None };
        Some(&paths.files)
    }

    /// Equal for credentials that present the same certificate and intermediates.
    pub(crate) fn certificate_digest(&self) -> Option<Digest> {
        let chain: Vec<u8> = self.own.as_ref()?.chain.iter().flat_map(|der| der.iter().copied()).collect();
        Some(Digest::of(&chain))
    }

    /// Equal for credentials that trust the same CAs.
    pub(crate) fn ca_digest(&self) -> Digest {
        self.trust.digest
    }

    /// The trusted CAs, for verifying the certificates of connecting processes.
    pub(in crate::transport) fn trust(&self) -> &Arc<Trust> {
        &self.trust
    }

    /// The TLS configuration for accepting connections, with a verifier for the other side's certificate. `None`
    /// without a certificate.
    pub(in crate::transport) fn server_config(
        &self,
        verifier: ClientVerifier,
    ) -> Option<Result<ServerConfig, rustls::Error>> {
        self.server_config_with(Arc::clone(&self.provider), verifier)
    }

    pub(super) fn server_config_with(
        &self,
        provider: Arc<CryptoProvider>,
        verifier: ClientVerifier,
    ) -> Option<Result<ServerConfig, rustls::Error>> {
        let own = self.own.as_ref()?;
        let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13]);
        Some(builder.map(|builder| {
            let mut config = builder
                .with_client_cert_verifier(Arc::new(verifier))
                .with_cert_resolver(Arc::clone(&own.certified) as _);
            config.alpn_protocols = Protocol::ALL.iter().map(|protocol| protocol.alpn().into()).collect();
            config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            config.max_early_data_size = 0;
            config
        }))
    }

    /// A secret that survives a restart of the process. It is derived from the private key.
    pub(in crate::transport) fn reset_key(&self) -> Option<&[u8; 32]> {
        self.own.as_ref().map(|own| &own.reset_key)
    }
}

pub(super) const CA: &str = "CA certificate";
const CERTIFICATE: &str = "certificate";
pub(super) const PRIVATE_KEY: &str = "private key";
pub(super) const CRL: &str = "revocation list";

/// The name under which `zraft cert` writes the revocation lists.
pub(super) const DEFAULT_CRL: &str = "crl.pem";

/// The content of the files of credentials.
struct Pem {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
    crl: Option<Vec<u8>>,
}

impl Pem {
    fn read(Paths { files, is_crl_optional }: &Paths) -> Result<Self, TlsError> {
        let crl = files.crl.as_ref().filter(|path| !is_crl_optional || !matches!(path.try_exists(), Ok(false)));
        let (ca, cert, key) = (read(CA, &files.ca)?, read(CERTIFICATE, &files.cert)?, read(PRIVATE_KEY, &files.key)?);
        Ok(Self { ca, cert, key, crl: crl.map(|path| read(CRL, path)).transpose()? })
    }

    fn digest(&self) -> Digest {
        let Self { ca, cert, key, crl } = self;
        let each = [Some(ca), Some(cert), Some(key), crl.as_ref()].map(|part| part.map(|part| Digest::of(part).0));
        Digest::of(&crate::codec::encode(&each))
    }

    fn parse(&self, paths: &Paths, now: SystemTime) -> Result<Credentials, TlsError> {
        let files = &paths.files;
        let named = |what: &str, path: &Path| format!("{what} {}", path.display());
        let crl = files.crl.as_ref().zip(self.crl.as_ref());
        let crl = crl.map(|(path, pem)| Named { what: named(CRL, path), pem });
        let ca = Named { what: named(CA, &files.ca), pem: &self.ca };
        let cert = Named { what: named(CERTIFICATE, &files.cert), pem: &self.cert };
        let key = Named { what: named(PRIVATE_KEY, &files.key), pem: &self.key };

        let credentials = Credentials::parse(&ca, &cert, &key, crl.as_ref(), now)?;
        Ok(Credentials { source: Some(Source::Files(Arc::new(paths.clone()), self.digest())), ..credentials })
    }
}

pub(super) fn read(what: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let unreadable = |source| TlsError::Read { what, path: path.to_owned(), source: permission::explain(path, source) };
    let bytes = std::fs::read(path).map_err(unreadable)?;
    // Binary content is passed on unchanged, and the parser rejects it.
    Ok(text_file::decode_pem(&bytes).map_or(bytes, String::into_bytes))
}

/// Parses at least one certificate.
pub(super) fn parse_certificates(named: &Named) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let not_pem = |reason: String| TlsError::NotPem { what: named.what.clone(), reason };
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(named.pem)
        .collect::<Result<_, _>>()
        .map_err(|error| not_pem(error.to_string()))?;
    match certificates.is_empty() {
        // Every DER certificate starts with a SEQUENCE tag.
        true if named.pem.first() == Some(&0x30) => {
            Err(not_pem("it is DER; convert it: openssl x509 -inform der -in OLD -out NEW".to_owned()))
        }
        true => Err(not_pem("it holds no certificate".to_owned())),
        false => Ok(certificates),
    }
}

/// `crl` names the revocation lists for errors.
fn parse_trust(
    ca: &Named,
    lists: &[CertificateRevocationListDer<'static>],
    crl: Option<&Named>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<Trust>, TlsError> {
    let trust = Trust::new(&parse_certificates(ca)?, lists, provider).map_err(|error| match error {
        UnusableTrust::Ca(reason) => TlsError::BadCa { what: ca.what.clone(), reason },
        UnusableTrust::RevocationList(reason) => {
            TlsError::BadRevocationList { what: crl.map_or_else(|| CRL.to_owned(), |crl| crl.what.clone()), reason }
        }
    })?;
    Ok(Arc::new(trust))
}

/// Parses at least one list, in PEM or DER. A file without any might have lost them, and must not admit whom they name.
fn parse_revocation_lists(named: &Named) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let lists = CertificateRevocationListDer::pem_slice_iter(named.pem).collect::<Result<Vec<_>, _>>();
    let lists = lists.map_err(|error| TlsError::NotPem { what: named.what.clone(), reason: error.to_string() })?;
    if !lists.is_empty() {
        return Ok(lists);
    }
    if let Ok(([], _)) = x509_parser::parse_x509_crl(named.pem) {
        return Ok(vec![named.pem.to_vec().into()]);
    }

    let reason = "it holds no revocation list; copy crl.pem from the CA's directory again, or do without the file if \
                  nothing is revoked";
    Err(TlsError::BadRevocationList { what: named.what.clone(), reason: reason.to_owned() })
}

pub(super) fn check_validity(certificate: &[u8], what: &str, now: SystemTime) -> Result<(), TlsError> {
    let what = what.to_owned();
    let certificate = match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, certificate)) => certificate,
        Err(error) => return Err(TlsError::Identity { what, source: IdentityError::NotX509(error.to_string()) }),
    };
    let now = i64::try_from(unix_s(now)).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now > validity.not_after.timestamp() {
        return Err(TlsError::Expired { what, when: validity.not_after.to_string() });
    }
    if now < validity.not_before.timestamp() {
        return Err(TlsError::NotYetValid { what, when: validity.not_before.to_string() });
    }
    Ok(())
}
