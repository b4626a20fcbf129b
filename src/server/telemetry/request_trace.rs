//! Traces writes in the log output of the leader's node.
//!
//! With `ZRAFT_LOG=zraft::request=debug`, each step of a write is logged with the same request ID: received, proposed,
//! committed, applied and answered. Otherwise tracing costs one comparison per write. The replica is unaware of traces:
//! the event loop inspects it after each round.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tracing::{Level, Span};

use crate::replica::{Replica, SessionStreamId, Ticket};
use crate::types::{Incarnation, Index, LogPosition};

const TARGET: &str = "zraft::request";

/// Maximum number of writes traced at a time, since each round scans all of them. For further writes, only the first
/// step is logged.
const MAX_TRACES: usize = 1024;

/// The progress of one write.
pub(crate) struct RequestTrace {
    span: Span,
    received_at: Instant,
    /// The position of its entry, once it is proposed.
    position: Option<LogPosition>,
    is_committed: bool,
    /// Whether the last step has been logged.
    is_over: bool,
}

impl RequestTrace {
    /// Starts tracing a write, if tracing is enabled.
    pub(crate) fn begin(identity: &dyn Display, to: &dyn Display, data: &[u8]) -> Option<Box<Self>> {
        /// IDs are unique within the process.
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        if !tracing::enabled!(target: TARGET, Level::DEBUG) {
            return None;
        }
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let span = tracing::debug_span!(target: TARGET, "request", id);
        span.in_scope(|| tracing::debug!(target: TARGET, %identity, %to, size_bytes = data.len(), "received"));
        Some(Box::new(Self { span, received_at: Instant::now(), position: None, is_committed: false, is_over: false }))
    }

    /// Logs the write's progress in its replica.
    fn update(&mut self, key: TraceKey, replica: &Replica) {
        if self.is_committed {
            return;
        }
        let _entered = self.span.enter();
        if self.position.is_none() {
            self.position = key.position(replica);
            if let Some(LogPosition { term, index }) = self.position {
                tracing::debug!(target: TARGET, %index, %term, "proposed");
            }
        }
        // As long as the proposing leader still leads, no other entry can be at that index.
        let raft = replica.raft();
        if self.position.is_some_and(|at| raft.is_leader() && raft.term() == at.term && raft.commit() >= at.index) {
            self.is_committed = true;
            tracing::debug!(target: TARGET, "committed");
        }
    }
}

impl Drop for RequestTrace {
    fn drop(&mut self) {
        if !self.is_over {
            self.span.in_scope(|| tracing::debug!(target: TARGET, "refused or given up"));
        }
    }
}

/// Identifies a write in its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TraceKey {
    /// A write without a session.
    Client(Ticket),
    /// A session's write, by its session stream and its number.
    Session(SessionStreamId, u64),
}

impl TraceKey {
    fn position(self, replica: &Replica) -> Option<LogPosition> {
        match self {
            Self::Client(ticket) => replica.position_of_write(ticket),
            Self::Session(stream, seq) => replica.position_of_session_write(stream, seq),
        }
    }
}

/// The traced writes of all peers.
#[derive(Default)]
pub(crate) struct RequestTraces(BTreeMap<(Incarnation, TraceKey), Box<RequestTrace>>);

impl RequestTraces {
    /// Tracks a write that was passed to its replica.
    pub(crate) fn add(&mut self, peer: Incarnation, key: TraceKey, trace: Option<Box<RequestTrace>>) {
        let Some(mut trace) = trace else { return };
        if self.0.len() < MAX_TRACES {
            self.0.insert((peer, key), trace);
        } else {
            trace.is_over = true;
            trace.span.in_scope(|| tracing::debug!(target: TARGET, "not traced: too many writes are being traced"));
        }
    }

    /// Logs the progress of a peer's writes.
    pub(crate) fn update(&mut self, peer: Incarnation, replica: &Replica) {
        for ((_, key), trace) in self.0.iter_mut().filter(|((of, _), _)| *of == peer) {
            trace.update(*key, replica);
        }
    }

    /// Ends a write's trace with the index of its entry, or an error.
    pub(crate) fn end<E: Display>(&mut self, peer: Incarnation, key: TraceKey, result: Result<Index, &E>) {
        let Some(mut trace) = self.0.remove(&(peer, key)) else { return };
        trace.is_over = true;
        let latency_us = u64::try_from(trace.received_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        trace.span.in_scope(|| match result {
            Ok(index) => tracing::debug!(target: TARGET, %index, latency_us, "applied and answered"),
            Err(error) => tracing::debug!(target: TARGET, %error, latency_us, "answered with an error"),
        });
    }

    /// Drops the traces of a session stream that has ended.
    pub(crate) fn forget_stream(&mut self, stream: SessionStreamId) {
        self.0.retain(|(_, key), _| !matches!(key, TraceKey::Session(of, _) if *of == stream));
    }

    /// Drops the traces of a peer that was removed or has stopped.
    pub(crate) fn forget_peer(&mut self, peer: Incarnation) {
        self.0.retain(|(of, _), _| *of != peer);
    }
}
