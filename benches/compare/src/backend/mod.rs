//! Measures the main path: the serde backend `tests/guests/transfers`, through `zraft::connect`.

pub mod cluster;
pub mod enums;
mod peers;
mod sandbox;
pub mod sizes;
mod slow_commands;
mod transactions;
#[path = "../../../../tests/guests/transfers/src/lib.rs"]
mod transfers;

use std::path::Path;

use clap::ValueEnum;

use crate::Arguments;
use crate::processes::RunDir;

/// The share of reads in a mixed load.
pub const READS_PERCENT: u8 = 10;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Part {
    /// Transfers and balances, beside ra and etcd.
    Peers,
    /// The cost of the same requests with states from 1 to 300 MiB.
    Sizes,
    /// Commands of 0.1 ms among reads, beside `isolation = "shared"`.
    SlowCommands,
    /// The backend's code in a node, and in this process.
    Sandbox,
}

pub fn compare(arguments: &Arguments, binary: &Path) {
    for part in &arguments.parts {
        match part {
            Part::Peers => peers::compare(arguments, &RunDir::new(), binary),
            Part::Sizes => sizes::compare(arguments, &RunDir::new(), binary),
            Part::SlowCommands => slow_commands::compare(arguments, binary),
            Part::Sandbox => sandbox::compare(arguments, &RunDir::new(), binary),
        }
    }
}

/// Chooses another account than `payer`, from the random bytes that the load generator puts first in a value.
fn payee(payer: u64, value: &[u8], accounts: u64) -> u64 {
    let random = u64::from_le_bytes(*value.first_chunk().expect("a value has eight bytes"));
    (payer + 1 + random % (accounts - 1)) % accounts
}
