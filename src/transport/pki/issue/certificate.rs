//! What the owner of a CA needs to know about a certificate, which may have expired or be from another CA.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use data_encoding::HEXLOWER_PERMISSIVE;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::time::ASN1Time;

use crate::transport::pki::identity::Role;
use crate::transport::pki::issuer_name::to_pem;
use crate::transport::pki::trust::is_node_issuer;

const DAY_S: i64 = 24 * 3600;

/// RFC 5280, section 4.1.2.2.
const MAX_SERIAL_BYTES: usize = 20;

/// Fewer hexadecimal digits than this can be a mistyped name.
const MIN_BARE_SERIAL_DIGITS: usize = 16;

/// A parsed certificate. Nothing about it has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    der: CertificateDer<'static>,
    pub(crate) role: Option<Role>,
    pub(crate) serial: Serial,
    /// Its DNS names and IP addresses.
    pub(crate) hosts: Vec<String>,
    pub(crate) is_ca: bool,
    /// Whether it is a CA with which nodes sign their own certificates.
    pub(crate) is_issuer: bool,
    validity: RangeInclusive<ASN1Time>,
}

impl Certificate {
    /// The first certificate of a file.
    pub(crate) fn first(pem: &str) -> Option<Self> {
        Self::from_der(CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }

    /// All certificates of a file, or `None` if one is damaged.
    pub(crate) fn all(pem: &str) -> Option<Vec<Self>> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| Self::from_der(der.ok()?)).collect()
    }

    pub(super) fn from_der(der: CertificateDer<'static>) -> Option<Self> {
        let (_, x509) = x509_parser::parse_x509_certificate(&der).ok()?;
        let extension = x509.subject_alternative_name().ok().flatten();
        let names = extension.map_or(&[][..], |extension| &extension.value.general_names);
        Some(Self {
            der: der.clone(),
            role: Role::of_certificate(&der).ok(),
            serial: Serial::new(x509.raw_serial()),
            hosts: names.iter().filter_map(host_of).collect(),
            is_ca: x509.is_ca(),
            is_issuer: x509.is_ca() && is_node_issuer(x509.subject()),
            validity: x509.validity().not_before..=x509.validity().not_after,
        })
    }

    pub(crate) fn pem(&self) -> String {
        to_pem("CERTIFICATE", &self.der)
    }

    /// The name of its client or administrator, or the address of its node.
    pub(crate) fn owner(&self) -> Option<&str> {
        match self.role.as_ref()? {
            Role::Node(node) => Some(node.as_str()),
            Role::Admin(name) | Role::Client(name) => Some(name),
        }
    }

    pub(crate) fn start(&self) -> ASN1Time {
        *self.validity.start()
    }

    pub(crate) fn end(&self) -> ASN1Time {
        *self.validity.end()
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.end() < ASN1Time::now()
    }

    /// Whether it is valid now, and for this many days.
    pub(crate) fn lasts(&self, days: u32) -> bool {
        let now = ASN1Time::now();
        self.start() <= now && self.end().timestamp() - now.timestamp() >= i64::from(days) * DAY_S
    }

    pub(crate) fn is_signed_by(&self, ca: &Self) -> bool {
        self.x509().verify_signature(Some(ca.x509().public_key())).is_ok()
    }

    pub(crate) fn is_root(&self) -> bool {
        let x509 = self.x509();
        self.is_ca && x509.subject().as_raw() == x509.issuer().as_raw()
    }

    pub(crate) fn has_name_prefix(&self, prefix: &str) -> bool {
        self.x509().subject().iter_common_name().any(|name| name.as_str().is_ok_and(|name| name.starts_with(prefix)))
    }

    /// The value of the extension, as DER.
    pub(crate) fn name_constraints(&self) -> Option<Vec<u8>> {
        let x509 = self.x509();
        let extension = x509.extensions().iter().find(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS);
        extension.map(|extension| extension.value.to_vec())
    }

    pub(super) fn x509(&self) -> X509Certificate<'_> {
        x509_parser::parse_x509_certificate(&self.der).expect("it was parsed before").1
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}

/// A serial number: big-endian, without leading zeros.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Serial(pub(super) Vec<u8>);

impl Serial {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self(bytes.iter().copied().skip_while(|byte| *byte == 0).collect())
    }

    /// Parses hexadecimal digits, with or without colons. A short serial needs the prefix `0x`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let prefixed = text.strip_prefix("0x");
        let mut digits = prefixed.unwrap_or(text).replace(':', "");
        if digits.is_empty() || (prefixed.is_none() && digits.len() < MIN_BARE_SERIAL_DIGITS) {
            return None;
        }

        if !digits.len().is_multiple_of(2) {
            digits.insert(0, '0');
        }
        let serial = Self::new(&HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?);
        (serial.0.len() <= MAX_SERIAL_BYTES).then_some(serial)
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:0>2}", HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serials_are_read_as_tools_print_them_and_names_are_not() {
        let serial = Serial::new(&[0, 0x0a, 0xbc, 2, 3, 4, 5, 6, 7, 8]);
        for text in ["0ABC02030405060708", "00:0a:bc:02:03:04:05:06:07:08", "abc02030405060708", &serial.to_string()] {
            assert_eq!(Serial::parse(text).as_ref(), Some(&serial), "{text}");
        }
        assert_eq!(Serial::parse("0x1"), Some(Serial::new(&[1])));

        for text in ["", "0x", "abe", "db:7400", "a-name-of-many-letters", &"1".repeat(41)] {
            assert_eq!(Serial::parse(text), None, "{text}");
        }
    }
}
