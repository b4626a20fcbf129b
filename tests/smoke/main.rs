//! Tests each promise of the README on real nodes. This is the part of their tests that `cargo test` runs, so it must stay
//! quick. The others are in `tests/server`.

mod bad_components;
mod crashes;
mod demo;
mod history;
mod outside;
mod own_backend;
mod reads;
mod security;
mod service_commands;
mod sessions;

mod harness {
    pub use zraft_test_support::launch::free_port;
    pub use zraft_test_support::waiting::{MAX_WAIT, MAX_WORK, runtime, until, until_some};

    zraft_test_support::define_nodes!();
}
