//! The certificates that are revoked: by any of the lists in the file, or by one that this process has read earlier.
//!
//! webpki consults only the first list of each CA. And a newer file can lack a revocation by mistake, for example if
//! it comes from a backup or from a second copy of the CA's directory.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::revocation_list::CertificateRevocationList;

use super::expiry::{Expiry, Kind};
use crate::transport::printable::printable;

/// Maximum number of earlier lists whose dropped serials are kept. The oldest ones are forgotten first.
const MAX_EARLIER_LISTS: usize = 64;

/// Maximum number of serials in a warning.
const MAX_NAMED_SERIALS: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct Revocations {
    lists: Vec<RevocationList>,
    /// Earlier lists, the newest first, each with only the serials that no later one has.
    dropped: Vec<RevocationList>,
}

#[derive(Clone, Debug)]
pub(super) struct RevocationList {
    /// The name of its CA, as DER.
    pub(super) issuer: Vec<u8>,
    pub(super) issuer_name: String,
    /// The trusted CA that has signed it, which tells CAs of the same name apart. `None` for an intermediate CA.
    pub(super) signer: Option<CertificateDer<'static>>,
    serials: BTreeSet<Vec<u8>>,
    /// `None` if it announces no next update.
    expiry: Option<Expiry>,
}

impl RevocationList {
    pub(super) fn new(list: &CertificateRevocationList<'_>, signer: Option<CertificateDer<'static>>) -> Self {
        let issuer_name = printable(list.issuer().to_string().as_bytes());
        let expiry = |until| Expiry::new(Kind::List, issuer_name.clone(), list.last_update(), until);
        let expiry = list.next_update().map(expiry);
        let serials = list.iter_revoked_certificates().map(|entry| unpadded(entry.raw_serial()).to_vec()).collect();
        Self { issuer: list.issuer().as_raw().to_vec(), issuer_name, signer, serials, expiry }
    }

    fn has(&self, issuer: &[u8], serial: &[u8]) -> bool {
        self.issuer == issuer && self.serials.contains(serial)
    }

    fn revokes(&self, certificate: &X509Certificate<'_>) -> bool {
        self.has(certificate.issuer().as_raw(), unpadded(certificate.raw_serial()))
            && self.signer.as_ref().is_none_or(|signer| may_have_signed(signer, certificate))
    }
}

impl Revocations {
    pub(super) fn new(lists: Vec<RevocationList>) -> Self {
        Self { lists, dropped: Vec::new() }
    }

    pub(super) fn revokes(&self, der: &[u8]) -> bool {
        if self.lists.is_empty() && self.dropped.is_empty() {
            return false;
        }
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return false };
        self.lists.iter().chain(&self.dropped).any(|list| list.revokes(&certificate))
    }

    /// Keeps what `earlier` has revoked and these lists lack, from the lists that still matter.
    pub(super) fn remember(&mut self, earlier: &Self, matters: impl Fn(&RevocationList) -> bool) {
        for list in earlier.lists.iter().chain(&earlier.dropped).filter(|list| matters(list)) {
            let mut rest = list.clone();
            let later = || self.lists.iter().chain(&self.dropped);
            rest.serials.retain(|serial| !later().any(|later| later.has(&list.issuer, serial)));
            if !rest.serials.is_empty() && self.dropped.len() < MAX_EARLIER_LISTS {
                self.dropped.push(rest);
            }
        }
    }

    /// The warning that the file has lost revocations.
    pub(super) fn loss_warning(&self) -> Option<String> {
        let serials = || self.dropped.iter().flat_map(|list| &list.serials);
        let named = serials().take(MAX_NAMED_SERIALS).map(|serial| format!("0x{}", HEXLOWER.encode(serial)));
        let named: Vec<_> = named.collect();
        let example = named.first()?;
        Some(format!(
            "the revocation list has lost {} of its serials ({}), which this process refuses only until it restarts: \
             unless they have expired, append the earlier list to the file, or revoke each again, as in \
             `zraft cert revoke {example}`",
            serials().count(),
            named.join(", ")
        ))
    }

    /// The expiry of the newest list of each CA.
    pub(super) fn expiries(&self) -> impl Iterator<Item = &Expiry> {
        let mut newest = BTreeMap::new();
        for list in &self.lists {
            let Some(expiry) = &list.expiry else { continue };
            let known = newest.entry((&list.issuer, list.signer.as_deref())).or_insert(expiry);
            if expiry.until_s > known.until_s {
                *known = expiry;
            }
        }
        newest.into_values()
    }

    /// What the file revokes, however its lists are dated, ordered or divided.
    #[cfg(feature = "server")]
    pub(super) fn summary(&self) -> crate::protocol::RevokedSerials {
        let mut revoked = BTreeSet::new();
        for list in &self.lists {
            revoked.extend(list.serials.iter().map(|serial| (&list.issuer, serial)));
        }
        let digest = crate::types::Digest::of(&crate::codec::encode(&revoked));
        crate::protocol::RevokedSerials { count: revoked.len() as u64, digest }
    }
}

/// Some CAs issue negative or padded serials (RFC 5280, section 4.1.2.2), which lists have as plain positive numbers.
fn unpadded(mut serial: &[u8]) -> &[u8] {
    while let [0, _, ..] = serial {
        serial = &serial[1..];
    }
    serial
}

/// Tells CAs of the same name apart, so a signature of an unknown algorithm passes.
pub(super) fn may_have_signed(ca: &[u8], certificate: &X509Certificate<'_>) -> bool {
    x509_parser::parse_x509_certificate(ca).is_ok_and(|(_, ca)| {
        certificate.verify_signature(Some(ca.public_key())) != Err(X509Error::SignatureVerificationError)
    })
}
