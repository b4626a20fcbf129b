//! Replaces connections before their certificates end or their CA is retired, when either side would close them under pending requests.
//!
//! The new connection is opened first, and takes all new requests. Sessions and live queries follow a moment later. The
//! old connection closes once nothing uses it, and stays in use for as long as no new one can be opened.

use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Dialer, Slot};
use crate::client::connection::node_connection::{Handshake, NodeConnection};
use crate::client::credentials::{Renewal, warn};
use crate::transport::{Backoff, ConnectError};

/// Nodes renew their certificates too, but a connection is judged by the one from its handshake. It would be closed when
/// that one's issuer or CA is retired, and would outlast a revocation of the node's current one.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(24 * 3600);

/// The pauses between two searches for outdated connections, from a renewal on.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// How long requests have to finish before the old connection is drained, which ends those that can be retried.
const RETIRE_AFTER: Duration = Duration::from_secs(1);

/// Runs until the pool is dropped.
pub(super) async fn run(dialer: Dialer, renewal: Arc<Renewal>) {
    loop {
        tokio::select! {
            biased;
            () = renewal.renewed() => {}
            () = keep_replacing(&dialer) => {}
        }
    }
}

async fn keep_replacing(dialer: &Dialer) {
    let mut backoff = BACKOFF;
    let mut has_warned = false;
    loop {
        let results = join_all(outdated(dialer).into_iter().map(|old| replace(dialer, old))).await;

        let mut errors = results.into_iter().filter_map(Result::err);
        let is_about_certificate = |error: &ConnectError| {
            matches!(error, ConnectError::RefusedByServer { .. } | ConnectError::ServerNotTrusted { .. })
        };
        if !has_warned && let Some(error) = errors.find(is_about_certificate) {
            warn(&format!("the client keeps an old connection, because it cannot open a new one: {error}"));
            has_warned = true;
        }
        sleep(backoff.next_pause()).await;
    }
}

fn outdated(dialer: &Dialer) -> Vec<Arc<NodeConnection>> {
    let Some(slots) = dialer.slots.upgrade() else { return Vec::new() };
    let slots = slots.lock().unwrap_or_else(PoisonError::into_inner);
    slots.values().filter_map(Slot::available).filter(|connection| is_outdated(dialer, connection)).collect()
}

fn is_outdated(dialer: &Dialer, connection: &NodeConnection) -> bool {
    let (then, now) = (connection.handshake, Handshake::now(&dialer.endpoint.credentials()));
    (then.certificate, then.cas) != (now.certificate, now.cas) || then.at.elapsed() > MAX_CONNECTION_AGE
}

async fn replace(dialer: &Dialer, old: Arc<NodeConnection>) -> Result<(), ConnectError> {
    let mut outcome = dialer.start_opening(&old.node, None);
    let opened = outcome.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
    // Without either, the runtime is shutting down or the client was dropped.
    let (Some(opened), Some(slots)) = (opened, dialer.slots.upgrade()) else { return Ok(()) };
    let new = opened.map_err(|failure| failure.error)?;
    if is_outdated(dialer, &new) {
        // It leads through a relay whose own connection must be replaced first.
        return Ok(());
    }

    let mut slots = slots.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(slot) = slots.get_mut(&old.node)
        && slot.established().is_some_and(|current| Arc::ptr_eq(&current, &old))
    {
        slot.outcome = outcome;
        tokio::spawn(retire(Arc::downgrade(&old)));
    }
    Ok(())
}

/// Moves what still uses a replaced connection to its successor.
pub(super) async fn retire(old: Weak<NodeConnection>) {
    sleep(RETIRE_AFTER).await;
    if let Some(old) = old.upgrade() {
        old.retire();
    }
}
