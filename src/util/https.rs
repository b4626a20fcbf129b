//! The TLS settings for servers other than nodes: identity providers and object stores.
//!
//! Their HTTP clients differ on purpose. `token` checks each address before it connects and reads one small document,
//! while `archive` pools connections and watches the progress of long transfers.

use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};

/// Loads the system's root certificates, or those in `SSL_CERT_FILE`. Also returns the first error, which can explain
/// why there are none. Blocks on the file system.
pub(crate) fn system_roots() -> (RootCertStore, Option<rustls_native_certs::Error>) {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    (roots, found.errors.into_iter().next())
}

/// The settings of a client that trusts these CAs, and has no certificate of its own.
#[allow(deprecated, reason = "ring has no post-quantum key exchange, but the other provider is far slower to build")]
pub(crate) fn client_config(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}
