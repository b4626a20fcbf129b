//! Runs services that were written with the SDKs of all languages, and holds them to the same answers and bytes.
//!
//! A component in Python is too large to commit, so those tests are ignored by default. `tests/languages/run` builds
//! the examples of `guests/sdks/python`, names their directory in `ZRAFT_PYTHON_SERVICES`, and runs them.

mod engine;
#[path = "../support/src/nodes.rs"]
#[expect(dead_code, reason = "only the tests of the server use all of it")]
mod harness;
mod imports;
mod languages;
mod replica;
mod unruly;
mod upgrades;
mod vectors;
