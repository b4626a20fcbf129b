//! When certificates and revocation lists expire, from when that is announced, and what the operator is told to do.

use std::time::SystemTime;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use super::identity::Role;

pub(super) const DAY_S: u64 = 24 * 3600;

/// The end of a certificate or a revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) kind: Kind,
    /// The name of the certificate, or of the list's CA.
    pub(super) name: String,
    lifetime_s: u64,
    /// The last second of its validity, since the Unix epoch.
    pub(super) until_s: u64,
}

/// What expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The certificate of a node, a client or an administrator.
    Leaf,
    /// An intermediate CA that signs only for nodes.
    Issuer,
    /// Any other intermediate CA.
    Intermediate,
    /// The trusted CA at which a chain ends.
    Root,
    /// The trusted CA that lasts longest.
    LastCa,
    List,
}

/// The expiries of a certificate and of the CAs above it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChainExpiry {
    pub(super) identity: Role,
    pub(super) links: Vec<Expiry>,
}

impl Expiry {
    pub(super) fn new(kind: Kind, name: String, from: ASN1Time, until: ASN1Time) -> Self {
        let until_s = seconds(until);
        Self { kind, name, lifetime_s: until_s.saturating_sub(seconds(from)), until_s }
    }

    pub(super) fn of_certificate(kind: Kind, name: String, certificate: &X509Certificate<'_>) -> Self {
        Self::new(kind, name, certificate.validity().not_before, certificate.validity().not_after)
    }

    pub(super) fn with_kind(&self, kind: Kind) -> Self {
        Self { kind, ..self.clone() }
    }

    /// How long before the end the warning begins. A CA is replaced in two steps, each on all nodes and clients: they
    /// first trust the new one, and then get certificates from it.
    pub(super) fn notice_s(&self) -> u64 {
        let (days, share) = match self.kind {
            Kind::LastCa => (180, 3),
            Kind::Root => (60, 6),
            Kind::Leaf | Kind::Issuer | Kind::Intermediate | Kind::List => (30, 3),
        };
        (days * DAY_S).min(self.lifetime_s.div_ceil(share))
    }

    fn is_due(&self, now_s: u64) -> bool {
        self.until_s.saturating_sub(now_s) <= self.notice_s()
    }

    /// The warning for the CA that lasts longest, if it is due.
    pub(super) fn ca_warning(&self, now_s: u64) -> Option<String> {
        self.is_due(now_s).then(|| {
            format!(
                "the CA {} {}: run `zraft cert ca --replace` once, and copy ca.pem to all nodes and clients, and any \
                 issuer.pem to the nodes, before you replace their certificates",
                self.name,
                self.ending(now_s)
            )
        })
    }

    /// The warning for a revocation list, if it is due.
    pub(super) fn list_warning(&self, now_s: u64) -> Option<String> {
        self.is_due(now_s).then(|| {
            format!(
                "the revocation list of {} {}, and might lack later revocations: run `zraft cert crl`, and copy \
                 crl.pem to all nodes and clients",
                self.name,
                self.ending(now_s)
            )
        })
    }

    fn ending(&self, now_s: u64) -> String {
        let time = i64::try_from(self.until_s).ok().and_then(|until_s| ASN1Time::from_timestamp(until_s).ok());
        let date = time.map(|time| time.to_datetime().date().to_string()).unwrap_or_default();
        match self.until_s.checked_sub(now_s) {
            Some(left_s) => {
                format!("expires in {} days and {} hours, on {date}", left_s / DAY_S, left_s % DAY_S / 3600)
            }
            None => format!("has expired, on {date}"),
        }
    }
}

impl ChainExpiry {
    /// When the first link ends.
    pub(super) fn until_s(&self) -> u64 {
        self.links.iter().map(|link| link.until_s).min().unwrap_or(u64::MAX)
    }

    /// Whether verifiers refuse the chain as expired. They ignore the dates of a root.
    pub(super) fn has_expired(&self, now_s: u64) -> bool {
        self.links.iter().any(|link| link.kind != Kind::Root && link.until_s < now_s)
    }

    /// The warning for the link that ends first, of those that are due. A new certificate cannot help against the end
    /// of the root until there is a later CA.
    pub(super) fn warning(&self, last_ca: &Expiry, now_s: u64) -> Option<String> {
        let can_be_replaced = |link: &&Expiry| link.kind != Kind::Root || link.until_s < last_ca.until_s;
        let due = self.links.iter().filter(can_be_replaced).filter(|link| link.is_due(now_s));
        let first = due.min_by_key(|link| link.until_s)?;

        let (name, identity) = (&first.name, &self.identity);
        let what = match first.kind {
            Kind::Leaf => format!("the certificate of {identity}"),
            Kind::Issuer => format!("the issuer {name} of {identity}"),
            Kind::Intermediate => format!("the intermediate CA {name} of {identity}"),
            Kind::Root | Kind::LastCa | Kind::List => format!("the earlier CA {name}, on which {identity} depends,"),
        };
        // A client that has missed the new CA would refuse its own new certificate, and soon those of the nodes.
        let also = if first.kind == Kind::Root { "; copy ca.pem too, if it is outdated there" } else { "" };
        Some(format!("{what} {}: {}{also}", first.ending(now_s), self.advice()))
    }

    fn advice(&self) -> String {
        if self.links.iter().any(|link| link.kind == Kind::Issuer) {
            return "run `zraft cert issuer --replace` once, and copy issuer.pem to all nodes".to_owned();
        }
        let command = renewal_command(&self.identity);
        let holder = if self.identity.is_node() { "node" } else { "client" };
        format!("run `{command}`, and copy the new certificate and its key over the files of that {holder}")
    }
}

/// The command that gives an identity a new certificate.
pub(crate) fn renewal_command(role: &Role) -> String {
    match role {
        Role::Node(node) => format!("zraft cert node {node} --replace"),
        Role::Admin(name) => format!("zraft cert client {name} --admin --replace"),
        Role::Client(name) => format!("zraft cert client {name} --replace"),
    }
}

/// The last second in which a chain is valid that was accepted at `now`. Certificates that had expired by then were
/// not needed, unless it is the first one.
pub(crate) fn chain_end_s(chain: &[CertificateDer<'_>], now: SystemTime) -> u64 {
    let parsed = chain.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
    let mut ends = parsed.map(|(_, certificate)| seconds(certificate.validity().not_after));
    let of_leaf = ends.next().unwrap_or(u64::MAX);
    ends.filter(|end_s| *end_s >= unix_s(now)).fold(of_leaf, u64::min)
}

pub(in crate::transport) fn unix_s(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}
