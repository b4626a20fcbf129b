//! Credentials that a node signs for itself, with an *issuer*: an intermediate CA that all nodes can share.
//!
//! The issuer's file holds its certificate, its key and the trusted CAs. The key and the CAs can also be in files
//! beside it, as in a Secret of Kubernetes. The node's own key exists only in memory.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use super::identity::Role;
use super::issue::{BACKDATED, CertificateAuthority, Issued};
use super::issuer_chain::IssuerChain;
use super::issuer_name::to_pem;
use super::private_key::{self, KeyError};
use super::tls::{
    CA, CRL, Credentials, DEFAULT_CRL, Named, PRIVATE_KEY, Source, TlsError, check_validity, parse_certificates, read,
};
use super::trust::{NODE_ISSUER_UNIT, is_node_issuer};
use crate::types::{Digest, NodeAddr};

/// How long a certificate is valid. Some HTTPS clients refuse those that last for years.
const VALIDITY: Duration = Duration::from_secs(90 * 86_400);

/// The age at which it is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(30 * 86_400);

const ISSUER: &str = "issuer";

/// What a node needs to sign its certificate.
#[derive(Clone, Debug)]
pub(crate) struct IssuerFiles {
    pub(crate) issuer: PathBuf,
    /// While this file exists, its CAs are trusted in place of those in or beside the issuer's file.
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
    warnings: Arc<[String]>,
}

/// The content of the files.
struct Pem {
    issuer: PemFile,
    /// Only if the issuer's file has none.
    key: Option<PemFile>,
    ca: Option<PemFile>,
    crl: Option<PemFile>,
}

struct PemFile {
    kind: &'static str,
    path: PathBuf,
    pem: Vec<u8>,
}

impl Credentials {
    /// Signs a certificate for a node. [`reload`](Self::reload) renews it when it is due, or when a file has changed.
    pub(crate) fn from_issuer(files: IssuerFiles) -> Result<Self, TlsError> {
        Pem::read(&files, files.crl.as_deref())?.sign(Arc::new(files), SystemTime::now())
    }
}

impl IssuerFiles {
    /// Where the key and the trusted CAs are if the issuer's file has no key.
    fn separate_key_and_ca(&self) -> (PathBuf, PathBuf) {
        if self.issuer.extension().is_some_and(|extension| extension == "crt") {
            return (self.issuer.with_extension("key"), self.issuer.with_file_name("ca.crt"));
        }
        let mut key = self.issuer.file_stem().unwrap_or_default().to_owned();
        key.push("-key.pem");
        (self.issuer.with_file_name(key), self.issuer.with_file_name("ca.pem"))
    }

    /// The names for the certificate. A single forbidden one would make it invalid for all.
    fn permitted_hosts(&self, chain: &IssuerChain) -> Vec<&str> {
        let others = self.hosts.iter().map(String::as_str).filter(|host| chain.permits(host));
        [self.node.host()].into_iter().chain(others).collect()
    }

    fn warnings(&self, chain: &IssuerChain) -> Vec<String> {
        let mut defects = chain.defects();
        let own = self.node.host();
        if !chain.permits(own) {
            defects.push(format!("name constraints forbid {own}; use an issuer that permits it, or change 'node'"));
        }

        let issuer = self.issuer.display();
        let refused = |defect| format!("clients such as curl refuse a node with the issuer {issuer}: {defect}");
        let mut warnings: Vec<_> = defects.into_iter().map(refused).collect();

        let forbidden: Vec<_> = self.hosts.iter().filter(|host| !chain.permits(host)).collect();
        if !forbidden.is_empty() {
            warnings.push(format!(
                "the node's certificate lacks {forbidden:?}, which the name constraints of the issuer {issuer} forbid: \
                 remove them from 'cert_hosts', or use an issuer that permits them"
            ));
        }
        warnings
    }
}

impl IssuerSource {
    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn crl(&self) -> Option<&Path> {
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
        let issuer = PemFile::read(ISSUER, files.issuer.clone())?;
        let crl = crl.map(Path::to_owned).or_else(|| Some(files.issuer.with_file_name(DEFAULT_CRL)).filter(may_exist));
        let mut ca = files.ca.clone().filter(may_exist);

        let mut key = None;
        if matches!(private_key::parse(&issuer.pem), Err(KeyError::Missing)) {
            let (separate_key, separate_ca) = files.separate_key_and_ca();
            if !may_exist(&separate_key) {
                return Err(issuer.unusable(format!(
                    "it holds no private key in PEM, and there is no {}; add the key, or run `zraft cert issuer`",
                    separate_key.display()
                )));
            }
            key = Some(PemFile::read(PRIVATE_KEY, separate_key)?);
            ca = ca.or_else(|| Some(separate_ca).filter(may_exist));
        }

        let ca = ca.map(|path| PemFile::read(CA, path)).transpose()?;
        let crl = crl.map(|path| PemFile::read(CRL, path)).transpose()?;
        Ok(Self { issuer, key, ca, crl })
    }

    fn digest(&self) -> Digest {
        let others = [&self.key, &self.ca, &self.crl].map(|file| file.as_ref().map(|file| &file.pem));
        Digest::of(&crate::codec::encode(&(&self.issuer.pem, others)))
    }

    fn sign(&self, files: Arc<IssuerFiles>, now: SystemTime) -> Result<Credentials, TlsError> {
        let what = self.issuer.named().what;
        let (authority, others) = self.authority()?;
        check_validity(authority.certificate(), &what, now)?;

        let others_pem = certificates_pem(&others);
        let trusted = match &self.ca {
            Some(ca) => ca.named(),
            None if others.is_empty() => {
                return Err(self.issuer.unusable("it holds no CA to trust: append ca.pem, or set 'ca'"));
            }
            None => Named { what: what.clone(), pem: others_pem.as_bytes() },
        };
        let known = [others, parse_certificates(&trusted)?].concat();
        let chain = IssuerChain::new(authority.certificate(), &known);

        let hosts = files.permitted_hosts(&chain);
        let issued = authority.issue(&Role::Node(files.node.clone()), &hosts, (now - BACKDATED, now + VALIDITY));
        let Issued { cert_pem, key_pem } = issued.map_err(|error| self.issuer.unusable(error))?;
        let cert_pem = cert_pem + &chain.presented_pem();

        let crl = self.crl.as_ref().map(PemFile::named);
        let [cert, key] = [&cert_pem, &key_pem].map(|pem| Named { what: what.clone(), pem: pem.as_bytes() });
        let credentials = Credentials::parse(&trusted, &cert, &key, crl.as_ref(), now)?;

        // The node's own key does not survive a restart.
        let reset_key = Digest::of(&crate::codec::encode(&(&authority.pem().key_pem, &files.node))).0;
        let source = IssuerSource {
            warnings: files.warnings(&chain).into(),
            files,
            crl: self.crl.as_ref().map(|crl| crl.path.clone()),
            digest: self.digest(),
            fresh: now - BACKDATED..now + RENEWAL_AGE,
        };
        Ok(credentials.with_source(Source::Issuer(source), reset_key))
    }

    /// Returns the issuer, and the other certificates of its file.
    fn authority(&self) -> Result<(CertificateAuthority, Vec<CertificateDer<'static>>), TlsError> {
        let key_file = self.key.as_ref().unwrap_or(&self.issuer);
        let key = private_key::parse_key_pair(&key_file.pem).map_err(|error| key_file.unusable(error))?;
        let mut certificates = parse_certificates(&self.issuer.named())?;
        let authority = CertificateAuthority::load(&certificates_pem(&certificates), &key.serialize_pem());
        let authority = authority.map_err(|error| self.issuer.unusable(error))?;

        let parsed = x509_parser::parse_x509_certificate(authority.certificate());
        if !parsed.is_ok_and(|(_, certificate)| is_node_issuer(certificate.subject())) {
            return Err(self.issuer.unusable(format!(
                "its subject lacks OU={NODE_ISSUER_UNIT}, so it could sign for administrators too; add that, or \
                 create it with `zraft cert issuer`"
            )));
        }

        certificates.retain(|der| der != authority.certificate());
        Ok((authority, certificates))
    }
}

impl PemFile {
    fn read(kind: &'static str, path: PathBuf) -> Result<Self, TlsError> {
        Ok(Self { kind, pem: read(kind, &path)?, path })
    }

    fn named(&self) -> Named<'_> {
        Named { what: format!("{} {}", self.kind, self.path.display()), pem: &self.pem }
    }

    fn unusable(&self, reason: impl ToString) -> TlsError {
        TlsError::BadCa { what: self.named().what, reason: reason.to_string() }
    }
}

fn certificates_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|der| to_pem("CERTIFICATE", der)).collect()
}
