//! The databases that hold the states of services, one for each peer.

pub(super) mod compaction;
pub(super) mod damage;
pub(super) mod database;
pub(super) mod open;
pub(super) mod request_ids;
pub(super) mod scratch;
pub(super) mod scrub;
