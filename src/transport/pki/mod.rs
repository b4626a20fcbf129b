//! Certificates: the identities that they name, how they are issued and verified, and the TLS configurations that use
//! them.

pub(super) mod expiry;
#[cfg(feature = "server")]
pub(super) mod https;
pub(super) mod identity;
#[cfg(feature = "server")]
pub mod issue;
#[cfg(feature = "server")]
mod issuer_chain;
#[cfg(feature = "server")]
pub(super) mod issuer_name;
#[cfg(feature = "server")]
pub(super) mod name_constraints;
#[cfg(feature = "server")]
pub(super) mod node_issuer;
#[cfg(feature = "server")]
mod node_report;
mod private_key;
#[cfg(feature = "server")]
pub(super) mod recent_clients;
mod revocations;
pub(super) mod tls;
pub(super) mod trust;
pub(super) mod verify;
