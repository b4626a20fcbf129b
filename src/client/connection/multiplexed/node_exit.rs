//! Fails the waiting requests of a stream as soon as its node's process has ended.
//!
//! In this file, a *probe* is a small datagram to the node's port. Once the process has ended, the node's host answers
//! probes with an ICMP error.
//!
//! Streams that wait for the same node take turns, so only one stream sends probes at a time. If that stream finds that
//! the process has ended, it notifies the other streams. So thousands of waiting connections share one timer and one
//! series of probes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::client::connection::multiplexed::StreamInner;
use crate::client::connection::node_activity::ExitWatch;
use crate::transport::{ConnectionLost, ProcessWatch};

/// How long a node may take to acknowledge a packet (RFC 9000, section 18.2).
const MAX_ACK_DELAY: Duration = Duration::from_millis(25);

/// `watch` first tests whether ICMP errors can be trusted. That test lasts two round trips plus this time, so that it
/// sends at least one probe even if a round trip is very short.
const MIN_TRIAL: Duration = Duration::from_millis(10);

/// Ends the stream once the node's process has ended. To find out, sends *probes* while the stream awaits an answer and
/// the node sends nothing. A probe is a datagram to the node's port, and causes an ICMP error if that port is closed.
///
/// ICMP errors can be false alarms, for example from a firewall. To test for that, this function also probes briefly
/// after the stream's first request. The node is presumably alive just after the stream has opened. So an error that
/// comes that early counts as a false alarm, and the stream never probes again.
pub(super) async fn watch(stream: Arc<StreamInner>) {
    let mut process = ProcessWatch::new(&stream.connection);
    // `take_turn` waits about two round trips before it probes, and all streams to the node depend on those probes.
    // Queued data can inflate this connection's round-trip time later, which would delay them all. So save the initial
    // value as an upper bound.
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
            // Another stream has found that the process has ended. End this stream too, but only if it still waits for
            // the node. An idle stream stays open until its next request, so that the clients do not all reconnect at
            // the same moment.
            () = shared.ended.notified() => stream.state().is_waiting(),
            has_ended = take_turn(&stream, &mut process, &shared, rtt) => has_ended,
        };
    }
    if has_ended {
        stream.state().abort(ConnectionLost::process_ended().into());
    }
}

/// Waits until no other stream watches the node's process, and then watches the process on behalf of all streams to
/// that node. Stops when this stream no longer waits for the node, or when ICMP errors prove to be false alarms.
/// Returns whether the process has ended.
async fn take_turn(stream: &StreamInner, process: &mut ProcessWatch, shared: &ExitWatch, rtt: Duration) -> bool {
    let node = stream.drain.node();
    let mut since = Instant::now();
    let _turn = shared.turn.acquire().await;

    while stream.state().is_waiting() && process.is_reliable() {
        let received = stream.connection.received_datagrams();
        sleep_until(since + MAX_ACK_DELAY + 2 * rtt.min(stream.connection.rtt())).await;

        let is_heard = || node.was_heard_since(since) || stream.connection.received_datagrams() != received;
        if process.probe_while(|| stream.state().is_waiting() && !is_heard()).await {
            // The process behind this connection has ended. Notify the other streams, unless any connection has heard
            // from the node meanwhile. In that case the node may have restarted, and the notification would wrongly end
            // the streams to the new process.
            if !node.was_heard_since(since) {
                shared.ended.notify_waiters();
            }
            return true;
        }
        since = node.heard_at().filter(|heard_at| *heard_at > since).unwrap_or_else(Instant::now);
    }
    false
}
