//! Access control: what each client may do on a cluster. The list is part of the machine's state; components do not see
//! it.
//!
//! A client's name has one of two forms. A *plain name* comes from a certificate. A *qualified name*, `ISSUER#SUBJECT`,
//! comes from a token. Neither a plain name nor an issuer's name can contain `#`, so a subject cannot impersonate the
//! owner of a certificate or a subject of another issuer.

mod claims;
mod rules;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::feature_level::FeatureLevel;
use crate::types::Index;

#[cfg(feature = "server")]
pub(crate) use claims::SCOPE_CLAIMS;
pub use claims::{Claims, SharedClaims};
pub use rules::{Callers, FunctionKind, FunctionRule, Rules};

/// The prefix of a client's identity; the client's name follows.
pub const CLIENT_PREFIX: &str = "zraft://client/";
/// The prefix of an administrator's identity.
pub const ADMIN_PREFIX: &str = "zraft://admin/";
/// The prefix of a node's identity.
pub const NODE_PREFIX: &str = "zraft://node/";

/// The client name of all callers that have neither a certificate nor a token. No other client can have it.
pub const ANONYMOUS: &str = "#anonymous";

/// Separates the issuer from the subject in a qualified name.
pub(crate) const ISSUER_SEPARATOR: char = '#';

/// Maximum length of a token's subject, in bytes (OpenID Connect Core, section 2).
pub const MAX_SUBJECT_BYTES: usize = 255;

/// Whether this is a valid plain name, as used for clients and administrators in certificates, and for token issuers.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    (1..=AccessList::MAX_NAME_LEN).contains(&name.len()) && name.bytes().all(allowed)
}

/// Whether this is a valid token subject: a printable string of 1 to [`MAX_SUBJECT_BYTES`] bytes.
#[must_use]
pub fn is_subject(subject: &str) -> bool {
    // Control characters, and characters that hide or reorder text. This list affects replicated decisions, so it must
    // not depend on the Unicode version.
    let is_unprintable = |c| {
        matches!(c, '\0'..='\x1f' | '\x7f'..='\u{9f}' | '\u{ad}' | '\u{61c}' | '\u{feff}')
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
    };
    (1..=MAX_SUBJECT_BYTES).contains(&subject.len()) && !subject.contains(is_unprintable)
}

/// Whether this is a valid client name: a plain name, or `ISSUER#SUBJECT`.
#[must_use]
pub fn is_client_name(name: &str) -> bool {
    match name.split_once(ISSUER_SEPARATOR) {
        Some((issuer, subject)) => is_name(issuer) && is_subject(subject),
        None => is_name(name),
    }
}

/// Whether this can be the name of a caller: a valid client name, or [`ANONYMOUS`].
pub(crate) fn is_caller_name(name: &str) -> bool {
    name == ANONYMOUS || is_client_name(name)
}

/// The feature level that a cluster needs to support a caller with this name, which must be valid.
pub(crate) fn level_of_client(name: &str) -> FeatureLevel {
    match name {
        ANONYMOUS => FeatureLevel::DESCRIPTIONS,
        _ if name.contains(ISSUER_SEPARATOR) => FeatureLevel::TOKEN_SUBJECTS,
        _ => FeatureLevel::FIRST,
    }
}

/// Returns the client's name in access lists, or `None` for nodes and administrators, which have unrestricted access. A
/// malformed identity is returned unchanged; no list can contain such a name.
#[must_use]
pub fn client_of(identity: &str) -> Option<&str> {
    let may_do_everything = identity.starts_with(ADMIN_PREFIX) || identity.starts_with(NODE_PREFIX);
    (!may_do_everything).then(|| identity.strip_prefix(CLIENT_PREFIX).unwrap_or(identity))
}

/// The access levels; each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Access {
    /// Run queries, and open sessions for them.
    Read,
    /// Run commands.
    Write,
    /// Administer the cluster: change its peers, leader and access list, and delete it.
    Admin,
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// The string is not an access level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not an access level: write read, write or admin")]
pub struct AccessParseError(String);

impl FromStr for Access {
    type Err = AccessParseError;

    fn from_str(text: &str) -> Result<Self, AccessParseError> {
        match text {
            "read" => Ok(Self::Read),
            "write" => Ok(Self::Write),
            "admin" => Ok(Self::Admin),
            _ => Err(AccessParseError(text.to_owned())),
        }
    }
}

/// The access of clients to a cluster. It does not apply to nodes and administrators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessList {
    /// The access of clients that are not named: none, read or write. It does not apply to anonymous callers.
    pub default: Option<Access>,
    /// The access of named clients, by the name in their certificate or as `ISSUER#SUBJECT`. The name [`ANONYMOUS`]
    /// can have read or write access.
    pub named: BTreeMap<String, Access>,
}

impl Default for AccessList {
    /// Every client may read and write.
    fn default() -> Self {
        Self { default: Some(Access::Write), named: BTreeMap::new() }
    }
}

impl AccessList {
    /// Maximum number of clients that a list can name.
    pub const MAX_NAMED: usize = 1_000;
    /// Maximum length of a client's plain name, in bytes.
    pub const MAX_NAME_LEN: usize = 64;

    /// Checks whether the list is valid.
    ///
    /// # Errors
    /// [`AccessListError`] if it is not.
    pub fn check(&self) -> Result<(), AccessListError> {
        self.check_at(FeatureLevel::NEWEST)
    }

    /// Checks whether the list is valid for a cluster at this feature level.
    pub(crate) fn check_at(&self, level: FeatureLevel) -> Result<(), AccessListError> {
        if self.named.len() > Self::MAX_NAMED {
            return Err(AccessListError::TooMany { count: self.named.len() });
        }
        if self.default == Some(Access::Admin) {
            return Err(AccessListError::AllAreAdmins);
        }
        match self.named.keys().find(|name| !is_caller_name(name) || level_of_client(name) > level) {
            Some(name) => Err(AccessListError::Name(name.chars().take(Self::MAX_NAME_LEN).collect())),
            None if self.of(ANONYMOUS) == Some(Access::Admin) => Err(AccessListError::AllAreAdmins),
            None => Ok(()),
        }
    }

    /// The feature level that a cluster needs for this list.
    #[cfg(feature = "server")]
    pub(crate) fn level(&self) -> FeatureLevel {
        self.named.keys().map(|name| level_of_client(name)).max().unwrap_or(FeatureLevel::FIRST)
    }

    /// The access of a client.
    #[must_use]
    pub fn of(&self, client: &str) -> Option<Access> {
        self.named.get(client).copied().or(self.default.filter(|_| client != ANONYMOUS))
    }

    /// Checks whether a client has this access.
    ///
    /// # Errors
    /// [`AccessDenied`] if not.
    pub fn check_client(&self, client: &str, needed: Access) -> Result<(), AccessDenied> {
        if self.of(client) >= Some(needed) {
            return Ok(());
        }
        Err(AccessDenied { client: client.to_owned(), needed })
    }

    /// Whether all clients have this access. That says nothing about anonymous callers.
    #[must_use]
    pub fn lets_all(&self, needed: Access) -> bool {
        self.named.is_empty() && self.default >= Some(needed)
    }

    /// Checks whether the owner of an identity has this access.
    ///
    /// # Errors
    /// [`AccessDenied`] if not.
    pub fn check_identity(&self, identity: &str, needed: Access) -> Result<(), AccessDenied> {
        client_of(identity).map_or(Ok(()), |client| self.check_client(client, needed))
    }
}

/// A cluster's access list, and the entry that set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessControl {
    /// The list.
    pub list: AccessList,
    /// The entry that set it; zero if none did.
    pub set_at: Index,
}

/// A client lacks the access for its request. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct AccessDenied {
    /// The client, by its name in access lists.
    pub client: String,
    /// The access that the request needs.
    pub needed: Access,
}

impl fmt::Display for AccessDenied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, needed } = self;
        write!(f, "this needs {needed} access to the cluster, which ")?;
        match (client.as_str(), needed) {
            (ANONYMOUS, Access::Admin) => f.write_str("anonymous callers never have"),
            (ANONYMOUS, _) => {
                write!(
                    f,
                    "anonymous callers do not have; an admin can give it by `zraft access PEER --anonymous {needed}`"
                )
            }
            _ => write!(
                f,
                "client '{client}' does not have; an admin can give it by `zraft access PEER --grant {}={needed}`",
                shell_word(client)
            ),
        }
    }
}

/// Quotes a client's name for a shell. Administrators copy it from error messages, and a subject is untrusted input.
fn shell_word(name: &str) -> String {
    if is_name(name) { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
}

/// Why an access list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessListError {
    /// It names too many clients.
    #[error("an access list names at most {max} clients, not {count}; give what most may do as the default",
        max = AccessList::MAX_NAMED)]
    TooMany {
        /// How many it names.
        count: usize,
    },
    /// It contains an invalid name.
    #[error(
        "'{name}' is not the name of a client: use 1 to {max} letters, digits, '-', '_' or '.', or ISSUER#SUBJECT for the \
         owner of a token, where ISSUER is a name in the setting `http_issuers`, or `default` for `http_token_keys`",
        name = .0.escape_debug(), max = AccessList::MAX_NAME_LEN
    )]
    Name(String),
    /// The default access, or that of anonymous callers, is admin.
    #[error("the default access is none, read or write: admins are named")]
    AllAreAdmins,
}

/// Why the access list of a cluster was not set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessRefusal {
    /// The list has changed since the caller read it.
    #[error("the access list was not changed: somebody else has changed it meanwhile; look at it and try again")]
    Changed {
        /// The entry that set the current list; zero if none did.
        now: Index,
    },
    /// The list is invalid.
    #[error("the access list was not changed: {0}")]
    Invalid(AccessListError),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(default: Option<Access>, named: &[(&str, Access)]) -> AccessList {
        AccessList { default, named: named.iter().map(|(name, access)| ((*name).to_owned(), *access)).collect() }
    }

    #[test]
    fn each_access_includes_lower_ones_and_names_override_the_default() {
        let list = list(Some(Access::Write), &[("alice", Access::Admin), ("bob", Access::Read)]);
        let may = |client: &str| {
            let all = [Access::Read, Access::Write, Access::Admin];
            all.map(|needed| list.check_client(client, needed).is_ok())
        };
        assert_eq!(may("alice"), [true, true, true]);
        assert_eq!(may("bob"), [true, false, false], "less than the default is possible");
        assert_eq!(may("carol"), [true, true, false]);
        assert!(AccessList { default: None, ..list.clone() }.check_client("carol", Access::Read).is_err());
    }

    #[test]
    fn nodes_and_administrators_may_do_everything_and_malformed_identities_may_not() {
        let closed = list(None, &[("alice", Access::Read)]);
        for identity in ["zraft://node/h:1", "zraft://admin/alice", "zraft://client/alice"] {
            assert_eq!(closed.check_identity(identity, Access::Read), Ok(()), "{identity}");
        }
        assert_eq!(closed.check_identity("zraft://admin/bob", Access::Admin), Ok(()));
        for identity in ["zraft://client/bob", "", "admin", "zraft://root/x", "zraft://client/zraft://admin/bob"] {
            let denied = closed.check_identity(identity, Access::Read).unwrap_err();
            assert_eq!(denied.needed, Access::Read, "{identity}");
        }
    }

    #[test]
    fn invalid_lists_are_refused_with_the_reason() {
        let many = |count: usize| AccessList {
            named: (0..count).map(|number| (number.to_string(), Access::Read)).collect(),
            ..AccessList::default()
        };
        assert_eq!(many(AccessList::MAX_NAMED).check(), Ok(()));
        let count = AccessList::MAX_NAMED + 1;
        assert_eq!(many(count).check(), Err(AccessListError::TooMany { count }));
        assert_eq!(list(Some(Access::Admin), &[]).check(), Err(AccessListError::AllAreAdmins));
        for name in ["", "a/b", "a b", &"a".repeat(AccessList::MAX_NAME_LEN + 1)] {
            let refused = list(None, &[(name, Access::Read)]).check();
            assert!(matches!(refused, Err(AccessListError::Name(_))), "{name}: {refused:?}");
        }
    }

    #[test]
    fn lists_name_any_printable_subject_with_its_issuer() {
        let longest = format!("{}#{}", "i".repeat(AccessList::MAX_NAME_LEN), "s".repeat(MAX_SUBJECT_BYTES));
        for name in ["auth0#auth0|6553", "ci#repo:a/b:ref:x=y", "a#b#c", "a# ", "a#m\u{fc}ller@example.com", &longest] {
            let list = list(None, &[(name, Access::Read)]);
            assert_eq!(list.check(), Ok(()), "{name}");
            assert!(list.check_at(FeatureLevel::SERVICES).is_err(), "{name}");
        }
        for name in ["auth0|6553", "#a", "a#", "a b#c", "a#b\n", "a#\x1b[0m", "a#\u{202e}b", &(longest + "s")] {
            let refused = list(None, &[(name, Access::Read)]).check().unwrap_err().to_string();
            assert!(refused.contains("ISSUER#SUBJECT") && refused.is_ascii() && !refused.contains(['\n', '\x1b']));
        }
    }

    #[test]
    fn a_subject_has_only_the_access_of_its_own_name() {
        let list = list(None, &[("alice", Access::Admin), ("one#alice", Access::Read)]);
        let may_read = |name: &str| list.check_identity(&format!("{CLIENT_PREFIX}{name}"), Access::Read).is_ok();
        assert!(may_read("one#alice") && list.of("one#alice") == Some(Access::Read));
        for name in ["two#alice", "two#one#alice", "one#zraft://admin/alice", "one#zraft://node/h:1"] {
            assert!(!may_read(name), "{name}");
        }
    }

    #[test]
    fn the_command_in_a_denial_is_safe_to_copy_into_a_shell() {
        let denial = |client: &str| list(None, &[]).check_client(client, Access::Read).unwrap_err().to_string();
        assert!(denial("alice").ends_with("--grant alice=read`"));
        assert!(denial("a#it's $HOME|x").ends_with(r"--grant 'a#it'\''s $HOME|x'=read`"));
    }

    #[test]
    fn access_levels_round_trip_through_text() {
        for access in [Access::Read, Access::Write, Access::Admin] {
            assert_eq!(access.to_string().parse(), Ok(access));
        }
        assert!("none".parse::<Access>().is_err());
    }
}
