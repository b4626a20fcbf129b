//! What the tests and benchmarks share.
//!
//! This crate must not depend on `zraft`. Cargo builds it for every test, so `cargo test --lib` would compile the
//! library twice, and the simulations would get the engine. A feature of `zraft` cannot switch parts of this crate on
//! either: `cargo install` fails if a feature names a dev-dependency.

pub mod accounts;
pub mod chaos;
pub mod components;
pub mod http;
pub mod judge;
pub mod launch;
pub mod linearizable;
pub mod nodes;
pub mod product;
pub mod shell;
pub mod usage;
pub mod waiting;
