//! Fails the waiting requests of a stream as soon as its node's process has ended.
//!
//! Of all streams that wait for a node, one at a time watches it, and tells the others. So thousands of waiting connections
//! need one timer and one probe.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::client::connection::multiplexed::StreamInner;
use crate::client::connection::node_activity::ExitWatch;
use crate::transport::{ConnectionLost, ProcessWatch};

/// How long a node may take to acknowledge a packet (RFC 9000, section 18.2).
const MAX_ACK_DELAY: Duration = Duration::from_millis(25);

/// Makes sure that the first probe is sent, however short the round trip is.
const MIN_TRIAL: Duration = Duration::from_millis(10);

/// Ends the stream once its node's process has ended. Probes only while something waits for a node that is silent, and for
/// a round trip at the start, which shows whether probes mean anything on this network.
pub(super) async fn watch(stream: Arc<StreamInner>) {
    let mut process = ProcessWatch::new(&stream.connection);
    // Later estimates include the queue of this connection, which must not delay the watch for others.
    let rtt = stream.connection.rtt();
    stream.asked.notified().await;
    let trial_ends = Instant::now() + 2 * stream.connection.rtt() + MIN_TRIAL;
    let mut has_ended = process.probe_while(|| Instant::now() < trial_ends).await;

    let shared = stream.drain.node().exit_watch(stream.connection.remote());
    while !has_ended && process.is_reliable() {
        while !stream.state().is_waiting() {
            stream.asked.notified().await;
        }
        has_ended = tokio::select! {
            biased;
            // Idle streams find out later, so that their clients do not all reconnect at the same moment.
            () = shared.ended.notified() => stream.state().is_waiting(),
            has_ended = take_turn(&stream, &mut process, &shared, rtt) => has_ended,
        };
    }
    if has_ended {
        stream.state().abort(ConnectionLost::process_ended().into());
    }
}

/// Watches for all streams, for as long as this one waits. Returns whether the process has ended.
async fn take_turn(stream: &StreamInner, process: &mut ProcessWatch, shared: &ExitWatch, rtt: Duration) -> bool {
    let node = stream.drain.node();
    let mut since = Instant::now();
    let _turn = shared.turn.acquire().await;

    while stream.state().is_waiting() && process.is_reliable() {
        let received = stream.connection.received_datagrams();
        sleep_until(since + MAX_ACK_DELAY + 2 * rtt.min(stream.connection.rtt())).await;

        let is_heard = || node.was_heard_since(since) || stream.connection.received_datagrams() != received;
        if process.probe_while(|| stream.state().is_waiting() && !is_heard()).await {
            // Otherwise some streams might already lead to the node's next process.
            if !node.was_heard_since(since) {
                shared.ended.notify_waiters();
            }
            return true;
        }
        since = node.heard_at().filter(|heard_at| *heard_at > since).unwrap_or_else(Instant::now);
    }
    false
}
