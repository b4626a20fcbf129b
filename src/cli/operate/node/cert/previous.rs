//! Reads the certificate that a renewal replaces, so that neither its names nor its role are lost unnoticed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::extensions::GeneralName;

use crate::access::ADMIN_PREFIX;
use crate::cli::common::output::{Failure, complain};
use crate::tools::cert_dir::read_pem;
use crate::types::NodeAddr;

/// The contents of a certificate that is about to be replaced. It may have expired, or be from another CA.
#[derive(Default)]
pub(super) struct Previous {
    pub(super) is_admin: bool,
    is_ca: bool,
    hosts: BTreeSet<String>,
}

impl Previous {
    /// Only warns of an unreadable file, since a renewal is the way to repair it.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let file = path.display();
        let malformed = || Failure::usage(format!("{file} is not a certificate"));
        match read_pem(path).map_err(Failure::from).and_then(|pem| Self::parse(&pem).ok_or_else(malformed)) {
            Ok(Self { is_ca: true, .. }) => Err(Failure::usage(format!("{file} belongs to a CA: choose another name"))),
            Ok(previous) => Ok(previous),
            Err(error) => {
                complain(format_args!(
                    "warning: {error}; the new certificate has only the names and the role given now"
                ));
                Ok(Self::default())
            }
        }
    }

    /// The names of the new certificate, besides the node's own.
    pub(super) fn other_hosts(
        self,
        node: &NodeAddr,
        added: &[String],
        dropped: &[String],
    ) -> Result<Vec<String>, Failure> {
        let own = canonical(node.host());
        let mut hosts = self.hosts;
        hosts.extend(added.iter().map(|host| canonical(host)));
        hosts.remove(&own);

        for host in dropped.iter().map(|host| canonical(host)) {
            if host == own {
                return Err(Failure::usage(format!("cannot drop {host}: it is the node's advertised host")));
            }
            if !hosts.remove(&host) {
                complain(format_args!("warning: the certificate has no name {host} to drop"));
            }
        }
        Ok(hosts.into_iter().collect())
    }

    fn parse(pem: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        let extension = certificate.subject_alternative_name().ok()?;
        let names = extension.map_or(&[][..], |extension| &extension.value.general_names);
        Some(Self {
            is_admin: names.iter().any(|name| matches!(name, GeneralName::URI(uri) if uri.starts_with(ADMIN_PREFIX))),
            is_ca: certificate.is_ca(),
            hosts: names.iter().filter_map(host_of).collect(),
        })
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(canonical(name)),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}

fn canonical(host: &str) -> String {
    host.parse::<IpAddr>().map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string())
}
