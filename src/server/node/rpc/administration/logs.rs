//! Serves what a peer's component has logged. A client follows a log by long polling, so a slow one costs no memory,
//! and its access is checked again for each page.

use std::time::Duration;

use crate::protocol::{LogCursor, LogPage, LogScope, MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::event::{ClientEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::server::telemetry::functions::MeteredPeer;

/// How long the first page waits for the peer to catch up, in milliseconds.
const LOGS_BARRIER_TIMEOUT_MS: u64 = 1_000;

impl Listener {
    /// Returns the records after a cursor, and waits up to `wait_ms` if there are none. `client` is `None` for
    /// administrators.
    pub(in crate::server::node::rpc) async fn logs(
        &self,
        peer: String,
        client: Option<String>,
        scope: LogScope,
        after: Option<LogCursor>,
        wait_ms: u64,
    ) -> Result<Reply, RequestError> {
        if after.is_none() {
            // A follower may not have applied a command or an access list that the client knows of. The logs matter
            // most when the cluster is down, so a failure is ignored.
            let timeout_ms = LOGS_BARRIER_TIMEOUT_MS;
            let barrier = self.events.read(peer.clone(), None, HostRead::Barrier, timeout_ms);
            drop(tokio::time::timeout(Duration::from_millis(timeout_ms), barrier).await);
        }
        let MeteredPeer { meter, members, is_current } =
            self.events.ask(|reply| ClientEvent::Meter { peer, client, reply }).await??;
        let log = meter.log(scope);
        if let Some(cursor) = after {
            tokio::select! {
                () = log.changed(cursor) => {}
                () = tokio::time::sleep(Duration::from_millis(wait_ms.min(MAX_REQUEST_TIMEOUT_MS))) => {}
                // A shutdown waits for open requests.
                () = self.drain.closing() => return Err(RequestError::Stopping),
            }
        }
        let read = log.read(after);
        Ok(Reply::Logs(LogPage {
            records: read.records,
            cursor: read.cursor,
            dropped: read.dropped,
            dropped_through: read.dropped_through,
            members,
            is_current,
        }))
    }
}
