//! Reads the certificate that a renewal replaces, so that neither its names nor its role are lost unnoticed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use crate::cli::common::output::{Failure, Output, complain};
use crate::tools::cert_dir::read_pem;
use crate::transport::Role;
use crate::transport::issue::certificate::Certificate;
use crate::types::NodeAddr;

const DAY_S: i64 = 24 * 3600;

/// The contents of a certificate that is about to be replaced. It may have expired, or be from another CA.
#[derive(Default)]
pub(super) struct Previous {
    pub(super) is_admin: bool,
    hosts: BTreeSet<String>,
    lifetime_days: Option<i64>,
}

impl Previous {
    /// Only warns of an unreadable file, since a renewal is the way to repair it.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let file = path.display();
        let pem = read_pem(path);
        if let Some(certificate) = pem.as_deref().ok().and_then(Certificate::first) {
            if certificate.is_ca {
                return Err(Failure::usage(format!("{file} belongs to a CA: choose another name")));
            }
            let hosts = certificate.hosts.iter().map(|host| canonical(host)).collect();
            let is_admin = matches!(certificate.role, Some(Role::Admin(_)));
            let lifetime_days = Some((certificate.end().timestamp() - certificate.start().timestamp()) / DAY_S);
            return Ok(Self { is_admin, hosts, lifetime_days });
        }

        let problem = match pem {
            Ok(pem) if pem.contains(" KEY-----") || pem.contains(" CRL-----") => {
                return Err(Failure::usage(format!("{file} holds a key or a revocation list: choose another name")));
            }
            Ok(_) => format!("{file} is not a certificate"),
            Err(error) => error.to_string(),
        };
        complain(format_args!("warning: {problem}; the new certificate has only the names and the role given now"));
        Ok(Self::default())
    }

    /// Says so if a short-lived certificate is replaced by a much longer one, as with the default of `--days`.
    pub(super) fn note_if_outlasted(&self, days: u32, output: Output) {
        if let Some(earlier) = self.lifetime_days.map(|earlier| earlier.max(1))
            && i64::from(days) > 2 * earlier
        {
            output.say(format_args!("it lasts {days} days; for as long as the earlier one, add --days {earlier}"));
        }
    }

    /// The names of the new certificate, besides the node's own.
    pub(super) fn other_hosts(
        &self,
        node: &NodeAddr,
        added: &[String],
        dropped: &[String],
    ) -> Result<Vec<String>, Failure> {
        let own = canonical(node.host());
        let mut hosts = self.hosts.clone();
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
}

fn canonical(host: &str) -> String {
    host.parse::<IpAddr>().map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string())
}
