//! The command line. Each family of commands has its own file. `main` parses the arguments, runs one command and exits.

mod access;
mod backend;
mod backup;
mod bench;
mod call;
mod cert;
mod command_line;
mod compile;
mod completions;
mod component_file;
mod config;
mod connect;
mod create;
mod data;
mod demo;
mod dev;
mod generate;
mod health;
mod input;
mod kv;
mod lifecycle;
mod local;
mod logging;
mod man;
mod members;
mod output;
mod printable;
mod progress;
mod replace;
mod runtime;
mod serve;
mod session;
mod settings;
mod signals;
mod status;
mod store;
mod timers;
mod token;
mod units;
mod upgrade;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::wasm::COMPILE_COMMAND;
use output::Output;

/// Replicates any WebAssembly component: upload a state machine, get a linearizable, fault-tolerant service.
///
/// Exit codes: 0 success; 1 failed, nothing was changed; 2 invalid usage or configuration; 3 outcome unknown, or a
/// change is still in progress; 4 no node could be reached; 5 not found.
#[derive(Debug, Parser)]
#[command(name = "zraft", version, max_term_width = 110)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Print results as JSON, one object per line.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Take a guided tour on three nodes in this process.
    Demo(demo::Demo),
    /// Run a local cluster of the kv backend, with certificates, until Ctrl-C.
    Dev(dev::Dev),
    /// Run a node.
    Serve(Box<serve::Serve>),
    /// Check a node's settings, or print an example configuration.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create a certificate authority (CA) and certificates for nodes and clients.
    #[command(subcommand)]
    Cert(cert::Cert),
    /// Sign a bearer token for a client that calls services over HTTP.
    Token(token::Token),
    /// Create, build, inspect and check your own backend.
    #[command(subcommand)]
    Backend(backend::Backend),
    /// Write a typed client for a service, or its OpenAPI document.
    Generate(generate::Generate),
    /// Create a cluster from a backend, or from a backup.
    Create(create::Create),
    /// Save all that a cluster is in one file, or check such a file.
    Backup(backup::Backup),
    /// Show the status of nodes and their peers.
    Status(status::Status),
    /// Answer a probe by the exit code: whether a node answers, or whether a cluster serves.
    Health(health::Health),
    /// Show or change the peers of a cluster.
    Members(members::Members),
    /// Show or change the access list of a cluster.
    Access(access::AccessCommand),
    /// Show or change the settings of a cluster: quota, fuel, snapshots, sessions, request IDs.
    Settings(settings::SettingsCommand),
    /// List the timers of a service, or run or drop one.
    Timers(timers::Timers),
    /// List the clusters on nodes.
    List(lifecycle::List),
    /// Upgrade a running cluster to another backend, or try that out.
    Upgrade(upgrade::Upgrade),
    /// Transfer leadership of a cluster to another peer.
    Transfer(lifecycle::Transfer),
    /// Delete a cluster with all its data.
    Delete(lifecycle::Delete),
    /// Replace the peers of a node that has lost its files, or that is gone, in all their clusters.
    Replace(replace::Replace),
    /// Send a command to a cluster.
    Write(data::Write),
    /// Call a function of a service.
    Call(call::Call),
    /// Send a query to a cluster: the name of a service's function with its arguments, or bytes for a backend.
    Query(data::Query),
    /// Open an interactive session: writes that run exactly once, ephemeral data, triggers.
    Session(session::Session),
    /// Read and write keys of a cluster with the bundled kv backend.
    #[command(subcommand)]
    Kv(kv::Kv),
    /// Measure the throughput and latency of a cluster.
    Bench(bench::Bench),
    /// Check the files of a stopped node, print its log, or change them after a disaster.
    #[command(subcommand)]
    Store(store::Store),
    /// Print a script with which a shell completes zraft's commands.
    Completions(completions::Completions),
    /// Write the manual pages, for packages.
    #[command(hide = true)]
    Man(man::Man),
    /// Compile a component for the node that started this process.
    #[command(name = COMPILE_COMMAND, hide = true)]
    Compile(compile::Compile),
}

impl Arguments {
    /// Whether the command runs nodes until it is stopped.
    #[must_use]
    pub fn runs_nodes(&self) -> bool {
        matches!(self.command, Command::Dev(_) | Command::Serve(_))
    }
}

/// Runs the command.
#[must_use]
pub fn run(arguments: Arguments) -> ExitCode {
    let output = Output::new(arguments.json);
    let result = match arguments.command {
        Command::Demo(demo) => demo.run(output),
        Command::Dev(dev) => dev.run(output),
        Command::Serve(serve) => serve.run(),
        Command::Config(config) => config.run(output),
        Command::Cert(cert) => cert.run(output),
        Command::Token(token) => token.run(output),
        Command::Backend(backend) => backend.run(output),
        Command::Generate(generate) => generate.run(output),
        Command::Create(create) => create.run(output),
        Command::Backup(backup) => backup.run(output),
        Command::Status(status) => status.run(output),
        Command::Health(health) => health.run(output),
        Command::Members(members) => members.run(output),
        Command::Access(access) => access.run(output),
        Command::Settings(settings) => settings.run(output),
        Command::Timers(timers) => timers.run(output),
        Command::List(list) => list.run(output),
        Command::Upgrade(upgrade) => upgrade.run(output),
        Command::Transfer(transfer) => transfer.run(output),
        Command::Delete(delete) => delete.run(output),
        Command::Replace(replace) => replace.run(output),
        Command::Write(write) => write.run(output),
        Command::Call(call) => call.run(output),
        Command::Query(query) => query.run(output),
        Command::Session(session) => session.run(output),
        Command::Kv(kv) => kv.run(output),
        Command::Bench(bench) => bench.run(output),
        Command::Store(store) => store.run(output),
        Command::Completions(completions) => completions.run(&Arguments::command(), output),
        Command::Man(man) => man.run(Arguments::command()),
        Command::Compile(compile) => compile.run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(output),
    }
}
