//! End-to-end tests of the binary. They run processes with real certificates, files and sockets, and kill and restart
//! them.

mod access;
mod api;
mod backend;
mod backend_check;
mod backup;
mod bench;
mod bundled;
mod callers;
mod canary;
mod catching_up;
mod certificates;
#[path = "../chaos/parts/mod.rs"]
mod chaos;
mod commands;
mod compile;
mod config;
mod copies;
mod crashes;
mod creation;
mod damage;
mod demo;
mod dev_output;
mod disaster;
mod event_streams;
mod faults;
mod full_disk;
mod gaps;
mod graceful_shutdown;
mod harness;
mod hostile;
mod hostile_clients;
mod hostile_http;
mod hostile_peers;
mod hostile_snapshots;
mod http;
mod idle;
mod lifecycle;
mod load;
mod logs;
mod membership;
mod memory_budget;
mod poison;
mod quiescence;
mod request_trace;
mod rolled_back;
mod security;
mod service_commands;
mod service_data;
mod service_state;
mod services;
mod sessions;
mod settings;
mod sockets;
mod status;
mod store_command;
mod timers;
mod tokens;
mod upgrade;
mod upgrade_files;
mod upgrade_kills;

// The files of the chaos harness import each other through these paths.
use chaos::{check, history, shell, timeline};
