//! What a node records about itself for metrics, status and its log.

pub(super) mod architectures;
pub(super) mod functions;
pub(super) mod latencies;
pub(super) mod metrics;
pub(super) mod recent;
pub(super) mod refusals;
pub(super) mod request_trace;
pub(super) mod startup_progress;
