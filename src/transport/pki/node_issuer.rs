//! Credentials that a node signs for itself, with an *issuer*: an intermediate CA that all nodes can share.
//!
//! The issuer's file holds its certificate, its key and the trusted CAs. The node's own key exists only in memory.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

use super::identity::Role;
use super::issue::{BACKDATED, CertificateAuthority, Issued};
use super::issuer_name::to_pem;
use super::tls::{CA, CRL, Credentials, Named, Source, TlsError, check_validity, parse_certificates, read};
use super::trust::{NODE_ISSUER_UNIT, is_node_issuer};
use crate::types::{Digest, NodeAddr};

/// How long a certificate is valid. Some HTTPS clients refuse those that last for years.
const VALIDITY: Duration = Duration::from_secs(90 * 86_400);

/// The age at which it is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(30 * 86_400);

const ISSUER: &str = "issuer";
const DEFAULT_CRL: &str = "crl.pem";

/// What a node needs to sign its certificate.
#[derive(Clone, Debug)]
pub(crate) struct IssuerFiles {
    pub(crate) issuer: PathBuf,
    /// While this file exists, its CAs are trusted in place of those in the issuer's file.
    pub(crate) ca: Option<PathBuf>,
    /// Without this, a file [`DEFAULT_CRL`] beside the issuer's counts from when it appears.
    pub(crate) crl: Option<PathBuf>,
    pub(crate) node: NodeAddr,
    /// Further names for the certificate.
    pub(crate) hosts: Vec<String>,
}

/// What a certificate was signed with, and when it needs no renewal.
#[derive(Clone)]
pub(super) struct IssuerSource {
    files: Arc<IssuerFiles>,
    crl: Option<PathBuf>,
    digest: Digest,
    fresh: Range<SystemTime>,
}

/// The content of the files.
struct Pem {
    issuer: Vec<u8>,
    ca: Option<Vec<u8>>,
    crl: Option<(PathBuf, Vec<u8>)>,
}

impl Credentials {
    /// Signs a certificate for a node. [`reload`](Self::reload) renews it when it is due, or when a file has changed.
    pub(crate) fn from_issuer(files: IssuerFiles) -> Result<Self, TlsError> {
        Pem::read(&files, files.crl.as_deref())?.sign(Arc::new(files), SystemTime::now())
    }
}

impl IssuerSource {
    pub(super) fn crl(&self) -> Option<&Path> {
        self.crl.as_deref()
    }

    /// Returns `None` if the current credentials can stay.
    pub(super) fn reload(&self, now: SystemTime) -> Result<Option<Credentials>, TlsError> {
        // A list that vanishes is an error, so its revocations stay.
        let pem = Pem::read(&self.files, self.crl())?;
        if pem.digest() == self.digest && self.fresh.contains(&now) {
            return Ok(None);
        }
        pem.sign(Arc::clone(&self.files), now).map(Some)
    }
}

impl Pem {
    fn read(files: &IssuerFiles, crl: Option<&Path>) -> Result<Self, TlsError> {
        let may_exist = |path: &PathBuf| !matches!(path.try_exists(), Ok(false));
        let crl = crl.map(Path::to_owned).or_else(|| Some(files.issuer.with_file_name(DEFAULT_CRL)).filter(may_exist));
        Ok(Self {
            issuer: read(ISSUER, &files.issuer)?,
            ca: files.ca.as_ref().filter(|path| may_exist(path)).map(|path| read(CA, path)).transpose()?,
            crl: crl.map(|path| read(CRL, &path).map(|pem| (path, pem))).transpose()?,
        })
    }

    fn digest(&self) -> Digest {
        Digest::of(&crate::codec::encode(&(&self.issuer, &self.ca, self.crl.as_ref().map(|(_, pem)| pem))))
    }

    fn sign(&self, files: Arc<IssuerFiles>, now: SystemTime) -> Result<Credentials, TlsError> {
        let what = format!("{ISSUER} {}", files.issuer.display());
        let unusable = |reason: String| TlsError::BadCa { what: what.clone(), reason };
        let (authority, others) = self.authority(&what)?;
        check_validity(authority.certificate(), &what, now)?;

        let hosts: Vec<_> = [files.node.host()].into_iter().chain(files.hosts.iter().map(String::as_str)).collect();
        let issued = authority.issue(&Role::Node(files.node.clone()), &hosts, (now - BACKDATED, now + VALIDITY));
        let Issued { cert_pem, key_pem } = issued.map_err(|error| unusable(error.to_string()))?;
        let chain = cert_pem + &to_pem("CERTIFICATE", authority.certificate());

        let trusted = match files.ca.as_ref().zip(self.ca.as_ref()) {
            Some((path, pem)) => Named { what: format!("{CA} {}", path.display()), pem },
            None if others.is_empty() => return Err(unusable("it holds no CA to trust: append ca.pem".to_owned())),
            None => Named { what: what.clone(), pem: others.as_bytes() },
        };
        let crl = self.crl.as_ref().map(|(path, pem)| Named { what: format!("{CRL} {}", path.display()), pem });
        let [chain, key] = [&chain, &key_pem].map(|pem| Named { what: what.clone(), pem: pem.as_bytes() });
        let credentials = Credentials::parse(&trusted, &chain, &key, crl.as_ref(), now)?;

        // The node's own key does not survive a restart.
        let reset_key = Digest::of(&crate::codec::encode(&(&authority.pem().key_pem, &files.node))).0;
        let source = IssuerSource {
            files,
            crl: self.crl.as_ref().map(|(path, _)| path.clone()),
            digest: self.digest(),
            fresh: now - BACKDATED..now + RENEWAL_AGE,
        };
        Ok(credentials.with_source(Source::Issuer(source), reset_key))
    }

    /// Returns the issuer, and the other certificates of its file as PEM.
    fn authority(&self, what: &str) -> Result<(CertificateAuthority, String), TlsError> {
        let unusable = |reason: String| TlsError::BadCa { what: what.to_owned(), reason };
        let certificates = parse_certificates(&Named { what: what.to_owned(), pem: &self.issuer })?;
        let key = match PrivateKeyDer::from_pem_slice(&self.issuer) {
            Ok(PrivateKeyDer::Pkcs8(key)) => to_pem("PRIVATE KEY", key.secret_pkcs8_der()),
            _ => return Err(unusable("it holds no key in PKCS #8; create it with `zraft cert issuer`".to_owned())),
        };

        let all: String = certificates.iter().map(|der| to_pem("CERTIFICATE", der)).collect();
        let authority = CertificateAuthority::load(&all, &key).map_err(|error| unusable(error.to_string()))?;
        let parsed = x509_parser::parse_x509_certificate(authority.certificate());
        if !parsed.is_ok_and(|(_, certificate)| is_node_issuer(certificate.subject())) {
            return Err(unusable(format!(
                "its subject lacks OU={NODE_ISSUER_UNIT}, so it could sign for administrators too; create it with \
                 `zraft cert issuer`"
            )));
        }

        let others = certificates.iter().filter(|der| *der != authority.certificate());
        let others = others.map(|der| to_pem("CERTIFICATE", der)).collect();
        Ok((authority, others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Setup {
        ca: CertificateAuthority,
        files: IssuerFiles,
        _dir: tempfile::TempDir,
    }

    impl Setup {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let (issuer, node) = (dir.path().join("issuer.pem"), "a:1".parse().unwrap());
            let files = IssuerFiles { issuer, ca: None, crl: None, node, hosts: vec!["all".to_owned()] };
            Self { ca: CertificateAuthority::create_for_issuers("test CA", 400).unwrap(), files, _dir: dir }
        }

        fn write_issuer(&self, name: &str) -> Issued {
            let issued = self.ca.issue_node_issuer(name, 400).unwrap();
            let pem = format!("{}{}{}", issued.cert_pem, issued.key_pem, self.ca.pem().cert_pem);
            std::fs::write(&self.files.issuer, pem).unwrap();
            issued
        }
    }

    #[test]
    fn a_certificate_is_renewed_when_it_is_due_or_the_issuer_changes() {
        let setup = Setup::new();
        setup.write_issuer("first");
        let (now, credentials) = (SystemTime::now(), Credentials::from_issuer(setup.files.clone()).unwrap());
        assert_eq!(credentials.objection(now), None);
        assert!(credentials.reload_at(now + RENEWAL_AGE / 2).unwrap().is_none());

        let later = now + RENEWAL_AGE * 2;
        let renewed = credentials.reload_at(later).unwrap().unwrap();
        assert_eq!(renewed.objection(later + VALIDITY / 2), None);
        assert!(credentials.objection(later + VALIDITY / 2).is_some());
        assert_eq!(renewed.reset_key(), credentials.reset_key());

        setup.write_issuer("second");
        assert_eq!(credentials.reload_at(now).unwrap().unwrap().issuer_name().as_deref(), Some("second"));
    }

    #[test]
    fn a_file_of_cas_counts_from_when_it_appears() {
        let mut setup = Setup::new();
        let ca = setup.files.issuer.with_file_name("ca.pem");
        setup.files.ca = Some(ca.clone());
        setup.write_issuer("issuer");
        let (now, node) = (SystemTime::now(), Credentials::from_issuer(setup.files.clone()).unwrap());

        let other = Setup::new();
        other.write_issuer("other");
        let stranger = Credentials::from_issuer(other.files.clone()).unwrap();
        assert!(node.objection_to(&stranger, now).is_some());

        std::fs::write(ca, format!("{}{}", setup.ca.pem().cert_pem, other.ca.pem().cert_pem)).unwrap();
        assert_eq!(node.reload_at(now).unwrap().unwrap().objection_to(&stranger, now), None);
    }

    #[test]
    fn a_list_beside_the_issuer_cannot_vanish() {
        let setup = Setup::new();
        setup.write_issuer("issuer");
        let (crl, revoked) = (setup.files.issuer.with_file_name(DEFAULT_CRL), setup.ca.issue_client("ann", 1).unwrap());
        std::fs::write(&crl, setup.ca.revoke(&revoked.cert_pem, None).unwrap()).unwrap();
        let node = Credentials::from_issuer(setup.files.clone()).unwrap();

        std::fs::remove_file(crl).unwrap();
        assert!(node.reload_at(SystemTime::now()).is_err());
    }

    #[test]
    fn an_issuer_signs_for_nodes_only() {
        let setup = Setup::new();
        let issuer = setup.write_issuer("issuer");
        let node = Credentials::from_issuer(setup.files.clone()).unwrap();
        let signer = CertificateAuthority::load(&issuer.cert_pem, &issuer.key_pem).unwrap();

        for forged in [signer.issue_admin("ann", 1).unwrap(), signer.issue_client("ann", 1).unwrap()] {
            let chain = forged.cert_pem + &issuer.cert_pem;
            let pem = [&setup.ca.pem().cert_pem, &chain, &forged.key_pem].map(|pem| pem.as_bytes());
            let forged = Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap();
            let objection = node.objection_to(&forged, SystemTime::now()).unwrap();
            assert!(objection.contains("only for nodes"), "{objection}");
        }
    }

    #[test]
    fn the_key_of_the_ca_is_no_issuer() {
        let setup = Setup::new();
        let Issued { cert_pem, key_pem } = setup.ca.pem();
        std::fs::write(&setup.files.issuer, format!("{cert_pem}{key_pem}")).unwrap();
        let error = Credentials::from_issuer(setup.files).unwrap_err().to_string();
        assert!(error.contains("lacks OU="), "{error}");
    }
}
