//! What both sides do with the TCP connection of a tunnel, apart from its frames.

use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::transport::pki::expiry::{chain_end_s, unix_s};
use crate::transport::quic::keyring::Keyring;

/// How long a side that has finished waits for the other one to close the connection.
pub(super) const TUNNEL_LINGER: Duration = Duration::from_secs(1);

const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Closes a connection without a reset, which unread bytes would cause. A reset can discard the last frames or a TLS
/// alert, and `kubectl port-forward` exits when it gets one from a pod.
pub(super) async fn close(mut stream: TcpStream) {
    let closing = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // The connection is dropped in any case.
    let _ = timeout(TUNNEL_LINGER, closing).await;
}

/// Waits until the other side's certificates expire, or renewed credentials no longer trust them.
pub(super) async fn distrusted(keyring: &Keyring, chain: &[CertificateDer<'_>]) -> io::Error {
    let end_s = chain_end_s(chain, SystemTime::now());
    // The first check covers a renewal during the handshake.
    let mut checked = Weak::new();
    loop {
        sleep(RENEWAL_CHECK_INTERVAL).await;
        let (keys, now) = (keyring.keys(), SystemTime::now());
        if checked.ptr_eq(&Arc::downgrade(&keys)) && !keys.credentials.has_outlived(end_s, now) {
            continue;
        }

        if let Err(error) = keys.verify(chain, unix_s(now)) {
            tracing::warn!(%error, "closed a tunnel that is not trusted any more");
            return io::Error::other(error);
        }
        checked = Arc::downgrade(&keys);
    }
}
