//! Runs the past of a cluster again, without a node.
//!
//! - [`Source`]: an archive or a backup, and the part of it that a command needs ([`Span`]).
//! - [`Replay`]: a machine that applies the entries of a span, and must reach the hash chains that were recorded.
//! - [`Engine`]: compiles the components, and has the directory for states that do not fit in memory.
//! - [`Step`]: one applied entry, as a call with its outcome and its changed rows.
//! - [`Candidate`]: another build, which runs each call on the same state.
//! - [`bisect()`]: a binary search over the entries.
//!
//! All of it blocks, and needs a thread with a stack for guests.

mod bisect;
mod candidate;
pub(crate) mod deleted;
mod engine;
mod error;
pub(crate) mod filter;
mod lookahead;
mod point;
mod replay;
pub(crate) mod script;
mod source;
mod step;
mod upgrades;

pub(crate) use crate::comparison::{Change, Effect, Invocation, ItemId};
pub(crate) use bisect::{Bisection, bisect};
pub(crate) use candidate::{Candidate, FunctionSummary};
pub(crate) use engine::Engine;
pub(crate) use error::HistoryError;
pub(crate) use point::Point;
pub(crate) use replay::Replay;
pub(crate) use source::{Source, Span};
pub(crate) use step::Step;
pub(crate) use upgrades::last_upgrade;
