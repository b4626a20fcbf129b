//! The bindings of the contract, which `guests/build` generates in zraft's repository. Not part of the API.
#![allow(missing_docs, clippy::all)]

#[rustfmt::skip]
pub(crate) mod imports;
#[rustfmt::skip]
pub mod machine;
#[cfg(target_os = "unknown")]
#[rustfmt::skip]
pub(crate) mod panics;
#[rustfmt::skip]
pub(crate) mod program;
#[rustfmt::skip]
pub mod single_command;
#[rustfmt::skip]
pub mod streams;
#[rustfmt::skip]
pub mod timers;
