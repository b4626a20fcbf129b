//! A real node on a real file system with faults: power cuts, failed syncs, a full disk.
//!
//! ```text
//! cargo test --test disk -- --nocapture                            # a minute
//! DISK_CUTS=200 cargo test --test disk power -- --nocapture        # many power cuts; DISK_SEED=N chooses others
//! ```
//!
//! Needs root on Linux, loop devices, `mkfs.ext4`, `perl` and `strace`, so `cargo test` skips it. Each test mounts its
//! own image below `target/` and removes it afterwards.

mod ext4;
mod full;
mod io_errors;
mod power;
mod room;
mod writers;

mod harness {
    pub use zraft_test_support::waiting::{MAX_WAIT, runtime, until};

    zraft_test_support::define_nodes!();
}

use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};

/// Checks that the tests can run on this machine.
fn require(tools: &[&str]) {
    let is_root = std::fs::metadata("/proc/self").unwrap().uid() == 0;
    assert!(is_root, "these tests mount file systems: run them as root");
    for tool in tools {
        let found = Command::new("which").arg(tool).stdout(Stdio::null()).status();
        assert!(found.is_ok_and(|status| status.success()), "these tests need {tool}: install it");
    }
}
