//! Tests the replicated machine with an in-process backend, using golden scripts and random histories that are compared
//! with a simple model.

mod heritage;
mod impossible;
mod keys;
mod model;
mod property;
mod replica;
mod script;

use zraft::protocol::{CommandError, CommandReply};

/// The reply to a session's write that was dropped.
pub fn dropped_reply() -> CommandReply {
    let reason = "the cluster could not have answered the write in time (overloaded); it was not applied";
    Err(CommandError::Refused(reason.to_owned()))
}
