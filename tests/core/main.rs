//! Tests of the sans-IO layers (`raft`, `machine`, `replica`), of the store on simulated disks, and of the checkers.

mod bounds;
mod chaos;
mod clocks;
#[cfg(feature = "store")]
mod cuts;
mod data_model;
#[cfg(feature = "store")]
mod disk;
mod exhaustive;
mod frozen_leaders;
mod hostile;
mod linearizable;
mod machine;
mod peer;
mod recovery;
mod replica_sim;
mod rollback;
mod sample;
mod script;
mod sim;
mod slow_disks;
mod snapshots;
#[cfg(feature = "store")]
mod states;
mod storage;
mod timeouts;
mod words;

/// With the system's allocator, the simulations spend a tenth of their time there.
#[cfg(feature = "server")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
