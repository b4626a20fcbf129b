//! Typed handles on top of sessions: for backends, services, locks and streams of events.

pub(super) mod backend;
pub(super) mod coordination;
pub(super) mod doubt;
pub(super) mod events;
mod exact;
pub mod generated;
pub(super) mod kv;
pub(super) mod kv_codec;
pub(super) mod kv_session;
pub(super) mod refusal;
pub(super) mod service;
