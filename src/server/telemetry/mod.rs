//! What a node records about itself for metrics, status and its log.

pub(crate) mod architectures;
pub(crate) mod functions;
pub(crate) mod latencies;
pub(crate) mod metrics;
pub(crate) mod recent;
pub(crate) mod refusals;
pub(crate) mod request_trace;
pub(crate) mod revocation_lists;
pub(crate) mod startup_progress;
pub(crate) mod threads;
