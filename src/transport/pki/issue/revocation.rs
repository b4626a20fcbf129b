//! Writes revocation lists. Each CA whose key is at hand gets one list, with the serials of all its earlier ones.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::num_bigint::BigUint;
use x509_parser::revocation_list::CertificateRevocationList;

use super::certificate::{Certificate, Serial};
use super::{CertificateAuthority, IssueError, MAX_DAYS, crypto};
use crate::transport::pki::issuer_name::{self, to_pem};

const CRL_LABEL: &str = "X509 CRL";

impl CertificateAuthority {
    /// Revokes a certificate: adds it to the CA's revocation list, or to a new one, and returns the lists as PEM.
    /// `lists_pem` may hold the lists of other CAs too, which stay as they are.
    ///
    /// # Errors
    /// [`IssueError::Revocation`] when the certificate or the list cannot be read, or when another CA issued the
    /// certificate.
    pub fn revoke(&self, cert_pem: &str, lists_pem: Option<&str>) -> Result<String, IssueError> {
        let certificate = Certificate::first(cert_pem);
        let certificate = certificate.ok_or_else(|| IssueError::Revocation("it is not a certificate".to_owned()))?;
        let mut lists = RevocationLists::parse(lists_pem.unwrap_or_default(), std::slice::from_ref(self))?;
        lists.add(&certificate)?;
        lists.sign()
    }
}

/// The lists of one file.
pub(crate) struct RevocationLists<'a> {
    own: Vec<List<'a>>,
    /// The lists of CAs without a key here, as PEM. They stay as they are.
    foreign: Vec<String>,
}

struct List<'a> {
    authority: &'a CertificateAuthority,
    ca: Certificate,
    revoked: BTreeMap<Serial, SystemTime>,
    /// The highest number among the merged lists.
    number: Option<BigUint>,
}

impl<'a> RevocationLists<'a> {
    pub(crate) fn parse(pem: &str, authorities: &'a [CertificateAuthority]) -> Result<Self, IssueError> {
        let empty = |authority: &'a CertificateAuthority| List {
            authority,
            ca: authority.parsed(),
            revoked: BTreeMap::new(),
            number: None,
        };
        let mut lists = Self { own: authorities.iter().map(empty).collect(), foreign: Vec::new() };

        for der in CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()) {
            let der = der.map_err(unusable)?;
            let (_, list) = x509_parser::parse_x509_crl(&der).map_err(unusable)?;
            let pem = to_pem(CRL_LABEL, &der);
            if let Some(own) = lists.own.iter_mut().find(|own| own.has_signed(&list)) {
                own.merge(&list);
            } else if !lists.foreign.contains(&pem) {
                lists.foreign.push(pem);
            }
        }
        Ok(lists)
    }

    /// Fails if the key of the certificate's CA is missing.
    pub(crate) fn add(&mut self, certificate: &Certificate) -> Result<(), IssueError> {
        let list = self.own.iter_mut().find(|list| certificate.is_signed_by(&list.ca));
        let list = list.ok_or_else(|| IssueError::Revocation("the certificate was issued by another CA".to_owned()))?;
        list.add(&certificate.serial);
        Ok(())
    }

    /// Adds a serial whose CA is unknown to the lists of all CAs.
    pub(crate) fn add_serial(&mut self, serial: &Serial) {
        self.own.iter_mut().for_each(|list| list.add(serial));
    }

    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        self.own.iter().any(|list| list.revoked.contains_key(&certificate.serial) && certificate.is_signed_by(&list.ca))
    }

    pub(crate) fn has_foreign(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// Signs the lists with new dates, and returns the file. The first CA gets a list even if it has revoked nothing.
    pub(crate) fn sign(&self) -> Result<String, IssueError> {
        let earlier = self.own.iter().skip(1).filter(|list| list.number.is_some() || !list.revoked.is_empty());
        let own: String = self.own.iter().take(1).chain(earlier).map(List::sign).collect::<Result<_, _>>()?;
        Ok(own + &self.foreign.concat())
    }
}

impl List<'_> {
    fn has_signed(&self, list: &CertificateRevocationList<'_>) -> bool {
        list.verify_signature(self.ca.x509().public_key()).is_ok()
    }

    fn merge(&mut self, list: &CertificateRevocationList<'_>) {
        self.number = self.number.take().max(list.crl_number().cloned());
        for entry in list.iter_revoked_certificates() {
            let since_s = u64::try_from(entry.revocation_date.timestamp()).unwrap_or(0);
            let since = SystemTime::UNIX_EPOCH + Duration::from_secs(since_s);
            self.revoked.entry(Serial::new(entry.raw_serial())).or_insert(since);
        }
    }

    fn add(&mut self, serial: &Serial) {
        self.revoked.entry(serial.clone()).or_insert_with(SystemTime::now);
    }

    fn sign(&self) -> Result<String, IssueError> {
        let now = SystemTime::now();
        let number = self.number.clone().unwrap_or_default() + 1_u32;
        let revoked = self.revoked.iter().map(|(serial, since)| RevokedCertParams {
            serial_number: SerialNumber::from(serial.0.clone()),
            revocation_time: (*since).into(),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + Duration::from_secs(u64::from(MAX_DAYS) * 24 * 3600)).into(),
            crl_number: SerialNumber::from(number.to_bytes_be()),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };

        let issuer = &self.authority.issuer;
        let list = params.signed_by(issuer).map_err(crypto)?;
        let (_, written) = x509_parser::parse_x509_crl(list.der()).map_err(unusable)?;
        let ca = self.ca.x509();
        let der = issuer_name::replace(list.der(), written.issuer().as_raw(), ca.subject().as_raw(), issuer.key());
        Ok(to_pem(CRL_LABEL, &der.map_err(crypto)?))
    }
}

fn unusable(error: impl Display) -> IssueError {
    IssueError::Revocation(format!("the list: {error}"))
}
