//! What a node reports about certificates beyond its own: those of its CAs and clients, and its revocation lists.

use std::time::SystemTime;

use rustls::pki_types::CertificateDer;

use super::expiry::unix_s;
use super::identity::Role;
use super::recent_clients::Presence;
use super::tls::Credentials;
use crate::protocol::RevokedSerials;

impl Credentials {
    /// When the trusted CA that lasts longest expires, in milliseconds since the Unix epoch.
    pub(crate) fn ca_expires_ms(&self) -> u64 {
        to_ms(self.trust().last_ca.until_s)
    }

    /// When the first revocation list is due for its next update.
    pub(crate) fn crl_expires_ms(&self) -> Option<u64> {
        self.trust().revocations.expiries().map(|expiry| to_ms(expiry.until_s)).min()
    }

    pub(crate) fn revoked_serials(&self) -> RevokedSerials {
        self.trust().revoked
    }

    /// Records the chain that the other side has presented in a handshake, unless that is a node. Keep the result
    /// while the connection is open.
    pub(crate) fn client_connected(
        &self,
        identity: &Role,
        chain: &[CertificateDer<'_>],
        now: SystemTime,
    ) -> Option<Presence> {
        if identity.is_node() {
            return None;
        }
        Some(self.recent_clients.connected(self.trust().expiry_of(identity.clone(), chain), unix_s(now)))
    }

    /// Forgets the clients that are not recent any more.
    pub(crate) fn sweep_clients(&self, now: SystemTime) {
        self.recent_clients.sweep(unix_s(now));
    }

    /// When the first certificate of a recent client expires.
    pub(crate) fn client_expires_ms(&self) -> Option<u64> {
        self.recent_clients.until_s().map(to_ms)
    }

    /// Names the recent clients whose certificates expire soon.
    pub(crate) fn client_warnings(&self, now: SystemTime) -> Vec<String> {
        self.recent_clients.warnings(&self.trust().last_ca, unix_s(now))
    }
}

fn to_ms(seconds: u64) -> u64 {
    seconds.saturating_mul(1000)
}
