//! Measures zraft without other systems.

pub mod builds;
mod connections;
mod events;
mod front;
mod pairs;
mod threads;

use std::path::Path;

use clap::ValueEnum;

use crate::Arguments;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Section {
    /// The CPU time of a request on each thread of the leader, with eight I/O threads.
    Threads,
    /// 10,000 sessions with a connection each: their cost when idle, and a killed leader. Needs `ulimit -n 20000`.
    Connections,
    /// Commands that emit one event each, compared with the same commands without it.
    Events,
    /// The writes of a `zraft::Cluster` over three minutes, compared with those of a plain session.
    Front,
}

impl Section {
    pub fn measure(self, arguments: &Arguments, binary: &Path) {
        match self {
            Self::Threads => threads::measure(arguments, binary),
            Self::Connections => connections::measure(binary),
            Self::Front => front::measure(arguments, binary),
            Self::Events => events::measure(arguments, binary),
        }
    }
}
