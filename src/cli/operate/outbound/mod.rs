//! The commands for what a cluster sends to endpoints: its [`requests`], its [`push`]es, and the [`pause`] of both.

pub(in crate::cli) mod pause;
pub(in crate::cli) mod push;
pub(in crate::cli) mod requests;
mod target;
