//! Runs the past of a cluster again, without a node.
//!
//! - [`Source`]: an archive or a backup, and the part of it that a command needs ([`Span`]).
//! - [`Replay`]: a machine that applies the entries of a span, and must reach the hash chains that were recorded.
//!   No result may leave a command before [`Replay::check`].
//! - [`Engine`]: compiles the components, and has the directory for states that do not fit in memory. A
//!   [`Workspace`] is an engine with the temporary files of one command.
//! - [`Step`]: one applied entry, as a call with its outcome and its changed rows. A [`Filter`] selects among them.
//! - [`DeletedItems`]: what the selected calls have deleted, for an export. [`export_service`] and [`export_backend`]
//!   export a whole state.
//! - [`Candidate`]: another build, which runs each call on the same state.
//! - [`bisect()`]: a binary search over the entries, whose test can be a [`Script`].
//!
//! All of it blocks, and needs a thread with a stack for guests.

mod bisect;
mod candidate;
mod deleted;
mod engine;
mod error;
mod export;
mod filter;
mod lookahead;
mod point;
mod replay;
mod script;
mod source;
mod step;
mod upgrades;
mod workspace;

pub(crate) use crate::comparison::{Change, Effect, Invocation, ItemId};
pub(crate) use bisect::{Bisection, bisect};
pub(crate) use candidate::{Candidate, FunctionSummary};
pub(crate) use deleted::{DeletedItems, ItemGroup, Omissions, Unsaved};
pub(crate) use engine::Engine;
pub(crate) use error::HistoryError;
pub(crate) use export::{export_backend, export_service};
pub(crate) use filter::{Filter, Keys, caller_kind};
pub(crate) use point::Point;
pub(crate) use replay::{LaterRequest, LaterRequests, Replay};
pub(crate) use script::Script;
pub(crate) use source::{Source, Span};
pub(crate) use step::Step;
pub(crate) use upgrades::last_upgrade;
pub(crate) use workspace::Workspace;
