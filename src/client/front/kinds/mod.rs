//! The calls that the handles have for each [kind of component](super::api).

mod calls;
mod kv;
mod leases;
mod service;

pub use calls::{Call, CallError};
