//! Identities. A certificate names one as the only URI among its subject alternative names.

use std::fmt;

use x509_parser::extensions::GeneralName;

use crate::access::{ADMIN_PREFIX, ANONYMOUS, CLIENT_PREFIX, NODE_PREFIX, is_name};
use crate::types::NodeAddr;

/// An identity and its permissions. A certificate contains it as the URI that [`Role`] displays.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// `zraft://node/HOST:PORT` (IPv6 in brackets): the node with that advertised address. It may connect to nodes as a
    /// node.
    Node(NodeAddr),
    /// `zraft://admin/NAME`: an administrator, who may do everything that a client may, and administer clusters.
    Admin(String),
    /// `zraft://client/NAME`: a client, which may do what a cluster's access list allows. For the owner of a token,
    /// NAME can be `ISSUER#SUBJECT`, which no certificate can contain.
    Client(String),
}

impl Role {
    /// Parses the URI of a role that a certificate can have.
    ///
    /// # Errors
    /// [`IdentityError::Malformed`] when it is not one.
    pub fn from_uri(uri: &str) -> Result<Self, IdentityError> {
        let malformed = || IdentityError::Malformed(uri.to_owned());
        let named = |prefix| uri.strip_prefix(prefix).filter(|name| is_name(name)).map(str::to_owned);
        if let Some(addr) = uri.strip_prefix(NODE_PREFIX) {
            return addr.parse().map(Self::Node).map_err(|_| malformed());
        }
        let admin = named(ADMIN_PREFIX).map(Self::Admin);
        admin.or_else(|| named(CLIENT_PREFIX).map(Self::Client)).ok_or_else(malformed)
    }

    /// Parses the URI of a caller that a node has authenticated with a certificate or a token, or that is anonymous.
    #[cfg(feature = "server")]
    pub(crate) fn of_caller(uri: &str) -> Result<Self, IdentityError> {
        match uri.strip_prefix(CLIENT_PREFIX) {
            Some(name) if crate::access::is_caller_name(name) => Ok(Self::Client(name.to_owned())),
            _ => Self::from_uri(uri),
        }
    }

    /// The role that a certificate (DER) names. Does not check whether the certificate is valid.
    pub(super) fn of_certificate(der: &[u8]) -> Result<Self, IdentityError> {
        let (_, certificate) =
            x509_parser::parse_x509_certificate(der).map_err(|error| IdentityError::NotX509(error.to_string()))?;
        let names =
            certificate.subject_alternative_name().map_err(|error| IdentityError::NotX509(error.to_string()))?;
        let mut uris = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        match (uris.next(), uris.next()) {
            (None, _) => Err(IdentityError::Missing),
            (Some(_), Some(_)) => Err(IdentityError::Several),
            (Some(uri), None) => Self::from_uri(uri),
        }
    }

    /// The role of all callers that have neither a certificate nor a token.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::Client(ANONYMOUS.to_owned())
    }

    /// Whether this is the role of anonymous callers.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Self::Client(name) if name == ANONYMOUS)
    }

    /// Whether this is a node.
    #[must_use]
    pub fn is_node(&self) -> bool {
        matches!(self, Self::Node(_))
    }

    /// The name of a client, for access lists; `None` for administrators and nodes.
    #[must_use]
    pub fn client(&self) -> Option<String> {
        match self {
            Self::Client(name) => Some(name.clone()),
            Self::Admin(_) | Self::Node(_) => None,
        }
    }

    /// Whether this is an administrator.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        matches!(self, Self::Admin(_))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(addr) => write!(f, "{NODE_PREFIX}{addr}"),
            Self::Admin(name) => write!(f, "{ADMIN_PREFIX}{name}"),
            Self::Client(name) => write!(f, "{CLIENT_PREFIX}{name}"),
        }
    }
}

/// Why a certificate does not name a [`Role`]. The issuer must fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Not an X.509 certificate.
    #[error("it is not an X.509 certificate: {0}")]
    NotX509(String),
    /// The certificate has no URI among its subject alternative names.
    #[error("it has no zraft identity; issue it with `zraft cert`")]
    Missing,
    /// It has more than one URI, so its identity is ambiguous.
    #[error("it has more than one URI among its names, so that its zraft identity is ambiguous")]
    Several,
    /// A URI that is not an identity.
    #[error(
        "'{0}' is not a zraft identity: expected zraft://node/HOST:PORT, zraft://admin/NAME or zraft://client/NAME"
    )]
    Malformed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_written_the_way_it_is_read() {
        for uri in ["zraft://node/10.0.0.1:7400", "zraft://node/[::1]:1", "zraft://admin/ann", "zraft://client/a-1.b_2"]
        {
            assert_eq!(Role::from_uri(uri).unwrap().to_string(), uri);
        }
    }

    #[test]
    fn anything_else_is_refused() {
        let long = format!("zraft://client/{}", "a".repeat(crate::access::AccessList::MAX_NAME_LEN + 1));
        for uri in ["", "zraft://", "zraft://client/", "zraft://root/a", "https://client/a", "zraft://node/a", &long] {
            assert_eq!(Role::from_uri(uri), Err(IdentityError::Malformed(uri.to_owned())));
        }
        assert!(Role::from_uri("zraft://client/a/b").is_err());
        assert!(Role::from_uri("zraft://client/issuer#ann").is_err(), "no certificate names the owner of a token");
        assert!(matches!(Role::of_certificate(b"\x30\x03abc"), Err(IdentityError::NotX509(_))));
    }
}
