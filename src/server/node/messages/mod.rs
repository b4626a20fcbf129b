//! What the parts of a node send to each other, and to other nodes. These files import no handler.

pub(super) mod drain;
pub(super) mod event;
pub(super) mod loop_handle;
pub(super) mod out_of_band;
pub(super) mod plan;
pub(super) mod replies;
pub(super) mod session_events;
pub(super) mod wire;
