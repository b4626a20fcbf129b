//! Fails the waiting requests of a stream as soon as its node's process has ended.
//!
//! Of all streams that wait for the same node, only one at a time probes the node's process, and notifies the others if
//! the process has ended. So thousands of waiting connections need only one timer and one probe.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::client::connection::multiplexed::StreamInner;
use crate::client::connection::node_activity::ExitWatch;
use crate::transport::{ConnectionLost, ProcessWatch};

/// How long a node may take to acknowledge a packet (RFC 9000, section 18.2).
const MAX_ACK_DELAY: Duration = Duration::from_millis(25);

/// Added to the initial period of probing, so that at least one probe is sent, however short the round trip is.
const MIN_TRIAL: Duration = Duration::from_millis(10);

/// Ends the stream once its node's process has ended. Probes are sent while the stream waits for a silent node. They
/// are also sent briefly after the stream's first request, to test whether ICMP errors can be trusted on this network.
pub(super) async fn watch(stream: Arc<StreamInner>) {
    let mut process = ProcessWatch::new(&stream.connection);
    // Keep the initial RTT. Later estimates include this connection's queueing delay, which must not slow down the
    // probing that this stream does on behalf of other streams.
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
            // A stream that has become idle ignores the notification, and finds out at its next request. That way, the
            // clients do not all reconnect at the same moment.
            () = shared.ended.notified() => stream.state().is_waiting(),
            has_ended = take_turn(&stream, &mut process, &shared, rtt) => has_ended,
        };
    }
    if has_ended {
        stream.state().abort(ConnectionLost::process_ended().into());
    }
}

/// Waits for this stream's turn, and then watches the node's process on behalf of all streams, for as long as this
/// stream waits for the node. Returns whether the process has ended.
async fn take_turn(stream: &StreamInner, process: &mut ProcessWatch, shared: &ExitWatch, rtt: Duration) -> bool {
    let node = stream.drain.node();
    let mut since = Instant::now();
    let _turn = shared.turn.acquire().await;

    while stream.state().is_waiting() && process.is_reliable() {
        let received = stream.connection.received_datagrams();
        sleep_until(since + MAX_ACK_DELAY + 2 * rtt.min(stream.connection.rtt())).await;

        let is_heard = || node.was_heard_since(since) || stream.connection.received_datagrams() != received;
        if process.probe_while(|| stream.state().is_waiting() && !is_heard()).await {
            // If the node was heard meanwhile, it may have restarted, and other streams may already be connected to its
            // new process. Those streams must not be ended.
            if !node.was_heard_since(since) {
                shared.ended.notify_waiters();
            }
            return true;
        }
        since = node.heard_at().filter(|heard_at| *heard_at > since).unwrap_or_else(Instant::now);
    }
    false
}
