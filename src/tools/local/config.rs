//! The settings that all local nodes share.

use std::path::PathBuf;
use std::time::Duration;

use crate::server::node::{NodeOptions, Tuning, possible_connections};
use crate::wasm::Compiler;

/// Everything but a node's addresses and files.
pub(crate) struct LocalConfig {
    pub(crate) http: LocalHttp,
    pub(crate) compiler: Compiler,
    pub(crate) tuning: Tuning,
    pub(crate) options: NodeOptions,
}

/// What each node serves over HTTP. Its TCP port has the same number as its UDP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalHttp {
    Off,
    /// The API, monitoring and the console, plus the files of `page` at `/app/`. That page may call all nodes.
    On {
        page: Option<PathBuf>,
    },
}

impl LocalConfig {
    /// Returns the settings for nodes that share a machine, without HTTP.
    pub(crate) fn new(compiler: Compiler) -> Self {
        let default = Tuning::default();
        let tuning = Tuning {
            guest_threads: 1,
            // All nodes compile a component at the same time on the same CPUs.
            compile_deadline_ms: 3 * default.compile_deadline_ms,
            // The user did not choose this limit, so lower it to fit the open-file limit without a warning.
            http_max_connections: possible_connections(default.http_max_connections),
            ..default
        };
        // No rollout waits for these nodes.
        let options = NodeOptions::default().ready_grace(Duration::ZERO);
        Self { http: LocalHttp::Off, compiler, tuning, options }
    }
}
