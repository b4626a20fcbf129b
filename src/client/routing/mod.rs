//! Finds where a cluster is, and which of its peers gets the next request.

pub(super) mod attempts;
pub(super) mod leader_hint;
pub(super) mod locate;
pub(super) mod members;
pub(super) mod peers;
pub(super) mod polled_status;
pub(super) mod retry;
#[cfg(feature = "server")]
pub(crate) mod survey;
#[cfg(all(test, feature = "server"))]
pub(super) mod tests;
