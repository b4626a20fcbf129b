//! Compares two builds of a component, for canaries, `zraft component check --from` and `zraft replay --with`.
//!
//! The new build is a [`Fork`] of the old build's machine, and both apply each entry. While they agree, their states
//! correspond. After a difference the new build is forked again, so the next call runs on the old build's state, and one
//! difference does not cause thousands.
//!
//! A service reports all its writes, so a difference is found at its own entry. The host cannot see into a backend, so
//! there it is found at the first entry whose reply, changed keys or events show it.
//!
//! - [`Invocation`] is what an entry asks for, and [`Effect`] what a build has made of it.
//! - [`Comparison`] compares two effects, by their `answers`, `writes`, `requests` and `events`.
//! - [`Lockstep`] runs both builds in turn. A replay runs them on two threads instead.
//! - `json` converts calls between signatures, and `text` formats bounded, printable reports.

mod answers;
mod effect;
mod entries;
mod events;
mod fork;
mod invocation;
mod json;
mod lagging_view;
mod lockstep;
mod requests;
#[cfg(test)]
pub(crate) mod tests;
mod text;
mod writes;

pub(crate) use answers::{Answer, Answers};
pub(crate) use effect::{Change, Effect, ItemId, reply_of};
pub(crate) use entries::{Compared, Comparison};
pub(crate) use fork::{ComparisonError, Fork, NewBuild};
pub(crate) use invocation::{Invocation, call_of, interface_of};
pub(crate) use json::{JsonAnswer, JsonCall, translate};
pub(crate) use lockstep::Lockstep;
