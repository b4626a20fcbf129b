//! End-to-end tests of the binary. They run processes with real certificates, files and sockets, and kill and restart
//! them. They take minutes, so they run by name: `cargo test --test server`.

mod access;
mod api;
mod archive;
mod archive_requests;
mod backend;
mod backend_check;
mod backend_sdk;
mod backend_states;
mod backup;
mod bench;
mod bundled;
mod busy_leader;
mod callers;
mod canary;
mod catching_up;
mod cert_commands;
mod certificates;
mod chaos;
mod client_certificates;
mod commands;
mod compile;
mod config;
mod copies;
mod creation;
mod damage;
mod dev_output;
mod disaster;
#[cfg(target_os = "linux")]
mod engines;
mod erasure;
mod event_streams;
mod events_cli;
mod faults;
mod fleet;
mod former_members;
mod front;
mod full_disk;
#[cfg(target_os = "linux")]
mod full_memory;
mod gaps;
mod graceful_shutdown;
mod hostile;
mod hostile_clients;
mod hostile_http;
mod hostile_peers;
mod hostile_snapshots;
mod http;
mod idle;
mod io_threads;
mod keyless;
mod leases;
mod lifecycle;
mod load;
mod logs;
mod membership;
mod memory_budget;
#[cfg(target_os = "linux")]
mod memory_limit;
mod mock_store;
mod moves;
mod names;
mod object_store;
#[cfg(target_os = "linux")]
mod other_systems;
mod out_of_fuel;
mod outcomes;
mod outside;
mod overload;
mod poison;
mod probes;
mod quiescence;
mod replay;
mod replay_check;
mod request_memory;
mod request_trace;
mod rolled_back;
mod rollouts;
mod send_futures;
mod service_data;
mod service_state;
mod services;
mod session_ends;
mod sessions;
mod settings;
mod sizes;
#[cfg(target_os = "linux")]
mod slow_disks;
mod snapshots;
#[cfg(target_os = "linux")]
mod soak;
mod sockets;
mod stalled_stderr;
mod status;
mod store_command;
mod stored_replays;
mod test_nodes;
mod thin_link;
mod timers;
mod tokens;
mod tunnels;
mod typed_clients;
mod unasked_trials;
mod unused_builds;
mod upgrade;
mod upgrade_files;
mod upgrade_kills;
mod upgrade_trials;
mod values;
mod wrong_clocks;
mod years;

mod harness {
    pub use zraft_test_support::components::{KV, bulky};
    pub use zraft_test_support::launch::free_port;
    pub use zraft_test_support::waiting::{MAX_WAIT, MAX_WORK, runtime, until, until_some};

    zraft_test_support::define_nodes!();
}
