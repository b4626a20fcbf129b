//! Calls to and from the outside.
//!
//! A node's configuration names its [`Endpoints`] and the secrets of its webhooks. The leader of a cluster that can have
//! anything to send runs a [`Sender`]. Nothing else in zraft sends, so replays, canaries and checks cannot.
//!
//! - `config` validates the settings. `secrets` reads their files, and keeps their contents out of the log.
//! - `endpoint` gives clusters their turns and makes one attempt, and `backoff` decides when the next is due.
//! - `request_queue` and `pusher` decide what is sent and committed, and when. They take outcomes and time, and return
//!   actions, which `requests` and `pushes` carry out. `message` is what a push sends.
//! - `sender` follows the machine for both. `leader` is their way back into the log.
//! - `signatures` signs what is sent, and verifies the `webhooks` that arrive.
//! - `secret_watch` warns of secrets that can no longer be read.
//!
//! # Events, requests and webhooks
//!
//! An entry's events are part of its outcome. The machine appends them to *segments*, which a backend keeps in its
//! snapshots and a service in its state (`machine/events`). Retention is a rule of the machine, so all peers have the
//! same events.
//!
//! - **A consumer** polls any peer for the page after its cursor (`feed`). Those of one client share their polls
//!   (`client/shared_polls.rs`).
//! - **A cursor** is an index and a *timeline*, which every restore and forced recovery changes. That also pauses
//!   sending.
//! - **A request** is a row, and a timer for its deadline (`service/outside`). The leader's node sends it (`outbound`),
//!   and proposes the response, which makes the timer due at once. So a handler has the retries and the tools of a
//!   timer, and runs once.
//! - **An attempt** waits for its turn at its endpoint (`outbound/endpoint/queue.rs`), and then for a majority to
//!   confirm the leader. A provider's limits are not replicated, so a new leader learns them again.
//! - **A push** is a consumer on the leader's node, which commits its cursor from time to time.
//! - **A webhook** is verified on the leader's node, and becomes a timer unless the state has its ID.

mod attempt_log;
mod backoff;
mod config;
mod endpoint;
mod leader;
mod message;
mod pusher;
mod pushes;
mod request_queue;
mod requests;
mod secret_watch;
mod secrets;
mod sender;
mod signatures;
#[cfg(test)]
mod tests;
mod webhooks;

pub use config::{Endpoints, EndpointsError};
pub(crate) use config::{OneOrMany, without_values};
pub(crate) use endpoint::EndpointSettings;
pub(crate) use leader::Leader;
pub(crate) use secret_watch::SecretWatch;
pub(crate) use sender::{Sender, SenderHandle, SenderMetrics, read_status};
pub(crate) use webhooks::{Webhook, WebhookSettings};
