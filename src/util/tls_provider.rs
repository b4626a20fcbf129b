//! The cryptography of every TLS connection.
//!
//! Pass these providers to rustls explicitly. The process-wide default belongs to the application, and might differ.

use std::sync::Arc;

use rustls::crypto::ring::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};

/// For nodes and their clients. It has no key exchange with P-384, because a rustls server picks that whenever both
/// sides have it. Clients then take twice as long to reconnect after a failover. Certificates can still use P-384.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    with_key_exchanges(vec![kx_group::X25519, kx_group::SECP256R1])
}

/// For connections with other programs, which might allow no key exchange but P-384.
#[cfg(feature = "server")]
pub(crate) fn provider_with_p384() -> Arc<CryptoProvider> {
    with_key_exchanges(vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1])
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, but the other provider is far slower to build")]
pub(crate) fn with_key_exchanges(kx_groups: Vec<&'static dyn SupportedKxGroup>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}
