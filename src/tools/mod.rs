//! The tools of authors and operators. The command line parses their arguments, and prints their results.

#[cfg(feature = "server")]
pub(crate) mod cert_dir;
#[cfg(feature = "server")]
pub(crate) mod check;
#[cfg(feature = "server")]
pub(crate) mod data;
#[cfg(feature = "server")]
pub(crate) mod history;
pub mod load;
#[cfg(feature = "server")]
pub(crate) mod local;
#[cfg(feature = "server")]
pub(crate) mod project;
