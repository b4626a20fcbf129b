//! Reads the state of a backend that describes itself, as the Rust SDK writes it: a prefix, and one value in the
//! encoding of rows. Such a state can be far larger than a row, so it is only ever streamed.
//!
//! - `tokens` splits a state into the parts of its values.
//! - [`Outline`] lists its fields, to find those that a hand-over loses. `scan` builds it.
//! - An [`Edit`] changes it, to see what a build reads.
//! - [`write_json`] converts it to JSON.

mod edit;
mod json;
mod outline;
#[path = "../description/row_format.rs"]
#[allow(dead_code, clippy::duplicate_mod, reason = "the SDKs share this file, which shows its tags only to its parent")]
mod row_format;
mod scan;
mod tokens;

pub(crate) use edit::Edit;
pub(crate) use json::write_json;
pub(crate) use outline::{Outline, Place, PlaceId, Route, Routes};
pub(crate) use tokens::{StateError, check_described};
