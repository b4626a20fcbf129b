//! What a service exchanges with the world beyond its clients.
//!
//! - `emitted` collects the events of an entry, including the changes of tables. `segments` keeps them.
//! - `requests` and `webhooks` turn responses and deliveries into timers.

pub(super) mod emitted;
pub(super) mod requests;
mod segments;
mod webhooks;
