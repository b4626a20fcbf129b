//! Issues certificates: creates a CA, and with it certificates for nodes, clients and admins. Keys are ECDSA P-256.

pub(crate) mod certificate;
pub(crate) mod revocation;

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use self::certificate::Certificate;
use super::identity::Role;
use super::issuer_name::{self, to_pem};
use super::name_constraints::{PermittedHosts, permit_only};
use super::private_key::parse_key_pair;
use super::trust::NODE_ISSUER_UNIT;
use crate::types::NodeAddr;

/// Certificates are valid from this long before their creation, because clocks differ.
pub(super) const BACKDATED: Duration = Duration::from_secs(3600);

/// Maximum validity: a hundred years.
const MAX_DAYS: u32 = 36_525;

const MAX_COMMON_NAME_CHARS: usize = 64;

const NAME_CONSTRAINTS_OID: &[u64] = &[2, 5, 29, 30];

/// Why a certificate could not be issued. All variants except [`IssueError::Crypto`] are caller errors.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The name is not valid for an admin or a client.
    #[error("'{0}' is not a name for a certificate: use 1 to 64 letters, digits, '-', '_' or '.'")]
    Name(String),
    /// Not a DNS name or an IP address.
    #[error("'{0}' is neither a DNS name nor an IP address")]
    Host(String),
    /// The number of days is out of range.
    #[error("a certificate cannot be valid for {0} days: use 1 to {MAX_DAYS}")]
    Days(u32),
    /// The certificate is not a CA certificate, or the key does not match it.
    #[error("cannot issue with this CA: {0}")]
    Ca(String),
    /// A certificate that cannot be revoked, or an unusable revocation list.
    #[error("cannot revoke the certificate: {0}")]
    Revocation(String),
    /// The cryptographic library failed.
    #[error("cannot issue a certificate: {0}")]
    Crypto(String),
}

/// A certificate and its private key, both PEM. Keep the key secret.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// Its key (PKCS #8).
    pub key_pem: String,
}

impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// The CA of a deployment. The holder of its key decides who is a node, admin or client.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    pem: Issued,
}

impl CertificateAuthority {
    /// Creates a new CA called `name`.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn create(name: &str, validity_days: u32) -> Result<Self, IssueError> {
        Self::self_signed(ca_params(name, validity_days, 0)?)
    }

    /// Like [`create`](Self::create), for a CA that can have [issuers](Self::issue_node_issuer) below it.
    pub(crate) fn create_for_issuers(name: &str, validity_days: u32) -> Result<Self, IssueError> {
        Self::self_signed(ca_params(name, validity_days, 1)?)
    }

    fn self_signed(params: CertificateParams) -> Result<Self, IssueError> {
        let key = new_key()?;
        let certificate = params.self_signed(&key).map_err(crypto)?;
        let pem = Issued { cert_pem: certificate.pem(), key_pem: key.serialize_pem() };
        Ok(Self { issuer: Issuer::new(params, key), certificate: certificate.der().clone(), pem })
    }

    /// Loads a CA from its certificate and key. `ca_pem` may hold the certificates of several CAs, as it does while a
    /// CA is being replaced: the key decides which one issues. The key can be in PKCS #8, PKCS #1 or SEC1.
    ///
    /// # Errors
    /// [`IssueError::Ca`] if the certificate is not a CA certificate or the key does not match it.
    pub fn load(ca_pem: &str, ca_key_pem: &str) -> Result<Self, IssueError> {
        let ca = |error: &dyn std::fmt::Display| IssueError::Ca(error.to_string());
        let key = KeyPair::from_pem(ca_key_pem).or_else(|_| parse_key_pair(ca_key_pem.as_bytes()));
        let key = key.map_err(|error| ca(&error))?;
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(ca_pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| ca(&format!("its certificate is not PEM: {error}")))?;
        for der in &certificates {
            let (_, certificate) =
                x509_parser::parse_x509_certificate(der).map_err(|error| ca(&format!("its certificate: {error}")))?;
            if certificate.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
                continue;
            }
            if !certificate.is_ca() {
                return Err(ca(&"its certificate is not a CA's"));
            }
            let pem = Issued { cert_pem: ca_pem.to_owned(), key_pem: key.serialize_pem() };
            let issuer = Issuer::from_ca_cert_der(der, key).map_err(|error| ca(&error))?;
            return Ok(Self { issuer, certificate: der.clone(), pem });
        }
        Err(ca(&if certificates.is_empty() {
            "there is no certificate"
        } else {
            "its key does not belong to its certificate"
        }))
    }

    /// The CA's certificate, which all nodes and clients need, and its key, which only the CA's owner may have.
    #[must_use]
    pub fn pem(&self) -> &Issued {
        &self.pem
    }

    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The certificate that belongs to the CA's key.
    pub(crate) fn parsed(&self) -> Certificate {
        Certificate::from_der(self.certificate.clone()).expect("it was parsed or created before")
    }

    /// Whether verifiers that check the constraints of a root accept an intermediate CA below this one.
    pub(crate) fn allows_intermediates(&self) -> bool {
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(&self.certificate) else { return false };
        certificate.basic_constraints().ok().flatten().is_none_or(|it| it.value.path_len_constraint != Some(0))
    }

    /// Issues an intermediate CA from which verifiers accept only the certificates of nodes. Without `hosts`, it can
    /// sign for any host.
    pub(crate) fn issue_node_issuer(
        &self,
        name: &str,
        hosts: &[PermittedHosts],
        days: u32,
    ) -> Result<Issued, IssueError> {
        let mut params = issuer_params(name, days)?;
        params.name_constraints = permit_only(hosts);
        self.sign(params)
    }

    /// Like [`issue_node_issuer`](Self::issue_node_issuer), with the [constraints](Certificate::name_constraints) of
    /// an earlier issuer.
    pub(crate) fn renew_node_issuer(&self, name: &str, constraints: Vec<u8>, days: u32) -> Result<Issued, IssueError> {
        let mut extension = CustomExtension::from_oid_content(NAME_CONSTRAINTS_OID, constraints);
        extension.set_criticality(true);
        let mut params = issuer_params(name, days)?;
        params.custom_extensions.push(extension);
        self.sign(params)
    }

    /// Issues the certificate of a node, for its advertised address and for other hosts under which it can be reached.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn issue_node(&self, node: &NodeAddr, extra_hosts: &[String], days: u32) -> Result<Issued, IssueError> {
        let hosts = std::iter::once(node.host()).chain(extra_hosts.iter().map(String::as_str));
        let hosts: Vec<&str> = hosts.collect();
        self.issue(&Role::Node(node.clone()), &hosts, validity(days)?)
    }

    /// Issues the certificate of a client.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn issue_client(&self, name: &str, days: u32) -> Result<Issued, IssueError> {
        self.issue(&named("client", name)?, &[], validity(days)?)
    }

    /// Issues the certificate of an administrator.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn issue_admin(&self, name: &str, days: u32) -> Result<Issued, IssueError> {
        self.issue(&named("admin", name)?, &[], validity(days)?)
    }

    /// Issues a certificate for `role` and `hosts`. `validity` holds the start and the end of its validity period.
    pub(in crate::transport) fn issue(
        &self,
        role: &Role,
        hosts: &[&str],
        validity: (SystemTime, SystemTime),
    ) -> Result<Issued, IssueError> {
        let uri = role.to_string();
        let mut params = params(&uri, validity);
        params.subject_alt_names = vec![SanType::URI(uri.try_into().map_err(crypto)?)];
        for host in hosts {
            params.subject_alt_names.push(host_name(host)?);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match role {
            Role::Node(_) => vec![Purpose::ServerAuth, Purpose::ClientAuth],
            Role::Admin(_) | Role::Client(_) => vec![Purpose::ClientAuth],
        };
        self.sign(params)
    }

    /// Creates a key, and signs a certificate for it.
    fn sign(&self, mut params: CertificateParams) -> Result<Issued, IssueError> {
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(crypto)?;
        let parse =
            |der| x509_parser::parse_x509_certificate(der).map_err(|error| IssueError::Crypto(error.to_string()));
        let ((_, written), (_, ca)) = (parse(certificate.der())?, parse(&self.certificate)?);
        let name = (written.issuer().as_raw(), ca.subject().as_raw());
        let certificate = issuer_name::replace(certificate.der(), name.0, name.1, self.issuer.key()).map_err(crypto)?;
        Ok(Issued { cert_pem: to_pem("CERTIFICATE", &certificate), key_pem: key.serialize_pem() })
    }
}

fn new_key() -> Result<KeyPair, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(crypto)
}

fn crypto(error: rcgen::Error) -> IssueError {
    IssueError::Crypto(error.to_string())
}

fn named(kind: &str, name: &str) -> Result<Role, IssueError> {
    Role::from_uri(&format!("zraft://{kind}/{name}")).map_err(|_| IssueError::Name(name.to_owned()))
}

fn host_name(host: &str) -> Result<SanType, IssueError> {
    let bad = || IssueError::Host(host.to_owned());
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    rustls::pki_types::DnsName::try_from(host).map_err(|_| bad())?;
    Ok(SanType::DnsName(host.try_into().map_err(|_| bad())?))
}

fn validity(days: u32) -> Result<(SystemTime, SystemTime), IssueError> {
    if !(1..=MAX_DAYS).contains(&days) {
        return Err(IssueError::Days(days));
    }
    let now = SystemTime::now();
    Ok((now - BACKDATED, now + Duration::from_secs(u64::from(days) * 24 * 3600)))
}

/// The parameters of a CA that can have this many levels of CAs below it.
fn ca_params(name: &str, days: u32, levels: u8) -> Result<CertificateParams, IssueError> {
    let mut params = params(name, validity(days)?);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(levels));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn issuer_params(name: &str, days: u32) -> Result<CertificateParams, IssueError> {
    let mut params = ca_params(name, days, 0)?;
    params.distinguished_name.push(DnType::OrganizationalUnitName, NODE_ISSUER_UNIT);
    Ok(params)
}

fn params(common_name: &str, (from, until): (SystemTime, SystemTime)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = from.into();
    params.not_after = until.into();
    params.distinguished_name = DistinguishedName::new();
    // The common name is only for human readers. X.520 limits its length.
    let common_name: String = common_name.chars().take(MAX_COMMON_NAME_CHARS).collect();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}
