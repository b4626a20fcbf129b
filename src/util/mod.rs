//! Small general-purpose helpers. `tests/tidy` assigns each to its own layer.

#[cfg(feature = "server")]
pub(crate) mod cache;
pub mod fault_injection;
#[cfg(feature = "store")]
pub mod histogram;
#[cfg(feature = "server")]
pub(crate) mod https;
pub(crate) mod id_map;
pub(crate) mod log_rate_limit;
#[cfg(any(feature = "client", feature = "store"))]
pub(crate) mod permission;
#[cfg(feature = "server")]
pub(crate) mod rate_limit;
#[cfg(feature = "server")]
pub(crate) mod task;
#[cfg(feature = "server")]
pub(crate) mod temporary;
pub(crate) mod text;
#[cfg(feature = "client")]
pub(crate) mod text_file;
#[cfg(feature = "client")]
pub(crate) mod tls_provider;
#[cfg(feature = "server")]
pub(crate) mod units;
