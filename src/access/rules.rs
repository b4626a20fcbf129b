//! Who may call each function of a service. These rules come from the service's description, and apply after the
//! cluster's access list.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

/// The part of a service's description that its clients may know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The rule of each function.
    pub functions: BTreeMap<String, FunctionRule>,
    /// The claims that the service uses. Nodes drop all others.
    pub claims: BTreeSet<String>,
}

/// How a function can be called.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionRule {
    /// Whether it writes.
    pub kind: FunctionKind,
    /// Who may call it.
    pub callers: Callers,
    /// Whether it takes ephemeral calls.
    pub ephemeral: bool,
}

/// Whether a function writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FunctionKind {
    /// It can write, and runs on every replica.
    Command,
    /// It only reads.
    Query,
}

/// Who may call a function. Administrators may call every function that is not for the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Callers {
    /// Users and anonymous callers.
    Anybody,
    /// Any client with a certificate or a token.
    Users,
    /// Users whose token has a claim.
    Claim {
        /// The claim's name.
        name: String,
        /// The claim must have one of these values. If there are none, any value will do.
        #[serde(default)]
        values: Vec<String>,
    },
    /// Only the owners of admin certificates.
    Admins,
    /// No client: only the service's own timers, events and migrations.
    Host,
}

impl fmt::Display for FunctionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Command => "command",
            Self::Query => "query",
        })
    }
}

/// Completes "the function is for …". Refusals contain this text, so rewording it needs a feature level.
impl fmt::Display for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anybody => f.write_str("anybody"),
            Self::Users => f.write_str("users"),
            Self::Claim { name, values } if values.is_empty() => write!(f, "users with the claim {name}"),
            Self::Claim { name, values } => write!(f, "users whose claim {name} is {}", values.join(" or ")),
            Self::Admins => f.write_str("administrators"),
            Self::Host => f.write_str("the service itself"),
        }
    }
}
