//! The command line: it parses arguments, calls the other modules, and prints. The commands are in the groups of the
//! help, with a file for each family. `common` has what they share.

mod allocator;
mod command_line;
mod common;
mod compile;
mod develop;
mod help;
mod history;
mod man;
mod operate;
mod repair;
#[cfg(test)]
mod tests;
mod using;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::client::Client;
use crate::tools::project::FileName;
use crate::types::NodeAddr;
use crate::wasm::COMPILE_COMMAND;
use common::output::Output;

pub use allocator::allocate_for_nodes;
#[doc(hidden)]
pub use operate::status::status_for_tests;

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(name = "zraft", version, max_term_width = 110)]
#[command(about = help::ABOUT, long_about = help::LONG_ABOUT, after_long_help = help::EXIT_CODES)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Print results as JSON, one object per line.
    #[arg(long, global = true)]
    json: bool,
    /// Reach all nodes through this TCP address, which leads to the `tunnel_listen` of one of them.
    #[arg(long, global = true, env = Client::TUNNEL_VARIABLE, value_name = "HOST:PORT")]
    tunnel: Option<NodeAddr>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Take a guided tour of a three-node cluster.
    Demo(develop::demo::Demo),
    /// Run local nodes with your project or components, and show what they print.
    Dev(develop::dev::Dev),
    /// Run a node.
    Serve(Box<operate::node::serve::Serve>),
    /// Validate a node's settings, or print an example configuration.
    #[command(subcommand)]
    Config(operate::node::config::ConfigCommand),
    /// Create a certificate authority (CA) and certificates for nodes and clients.
    #[command(subcommand)]
    Cert(operate::node::cert::Cert),
    /// Sign a bearer token for a client that calls services over HTTP.
    Token(operate::node::token::Token),
    /// Create, build, inspect and check a service or a backend.
    #[command(subcommand)]
    Component(develop::component::Component),
    /// The former name of `component`.
    #[command(subcommand, hide = true)]
    Backend(develop::component::Component),
    /// Generate a typed client for a service, or its OpenAPI document.
    Generate(develop::generate::Generate),
    /// Create a cluster from a component, a backup or an archive.
    Create(Box<operate::create::Create>),
    /// Back up a cluster to a file, or verify a backup.
    Backup(operate::backup::Backup),
    /// Restore all clusters of a fleet from their archives or backups.
    Restore(operate::restore::RestoreCommand),
    /// Keep a continuous backup of a cluster, or list and verify one.
    #[command(subcommand)]
    Archive(history::archive::ArchiveCommand),
    /// List past calls, ask the state of a past moment, or run past calls against a new build.
    Replay(Box<history::ReplayCommand>),
    /// Find the entry at which the answer of a query changed, or a script began to fail.
    Bisect(Box<history::Bisect>),
    /// Show the status of nodes and their peers.
    Status(operate::status::Status),
    /// Show what a service or a backend logs, and why its calls fail.
    Logs(operate::logs::Logs),
    /// Check the health of a node or a cluster, and report it in the exit code.
    Health(operate::health::Health),
    /// Show or change the peers of a cluster.
    Members(operate::members::Members),
    /// Show or change the access list of a cluster.
    Access(operate::access::AccessCommand),
    /// Show or change the settings of a cluster: quota, fuel, snapshots, sessions, request IDs, timers, events.
    Settings(operate::settings::SettingsCommand),
    /// Move a backend's state to a fresh instance, which frees the memory that it no longer uses.
    HandOver(operate::hand_over::HandOverCommand),
    /// Replace the secret seed of a cluster's random numbers.
    RotateSeed(operate::rotate_seed::RotateSeed),
    /// Remove deleted data from a cluster's logs and snapshots, and list where it remains.
    Erase(operate::erase::Erase),
    /// Show, export or import a service's data, or export a backend's state.
    #[command(subcommand)]
    Data(using::data::Data),
    /// List the streams of a cluster, or print or follow the events of one.
    Events(using::events::Events),
    /// List the pending requests of a service to endpoints, or retry or drop them.
    Requests(operate::outbound::requests::Requests),
    /// Push streams of events to endpoints.
    #[command(subcommand)]
    Push(operate::outbound::push::Push),
    /// Show whether a cluster sends its requests and pushes, or pause or resume that.
    Outbound(operate::outbound::pause::Outbound),
    /// List the timers of a service, or run or drop one.
    Timers(using::timers::Timers),
    /// List the clusters that nodes host.
    List(operate::list::List),
    /// List the nodes of a fleet, by zone.
    Nodes(operate::fleet::nodes::ListNodes),
    /// Move all peers away from nodes, which then get no new ones.
    Drain(operate::fleet::moves::Drain),
    /// Spread the peers of all clusters evenly over the nodes and zones.
    Rebalance(operate::fleet::moves::Rebalance),
    /// Take drained and stopped nodes off the list of their fleet.
    Forget(operate::fleet::nodes::Forget),
    /// Upgrade a running cluster to another component, or test the upgrade.
    Upgrade(operate::upgrade::Upgrade),
    /// Transfer leadership of a cluster to another peer.
    Transfer(operate::lifecycle::Transfer),
    /// Delete a cluster with all its data.
    Delete(operate::lifecycle::Delete),
    /// Replace all peers of a node that is gone or has lost its files.
    Replace(repair::replace::Replace),
    /// Send a command to a backend.
    Write(using::raw::Write),
    /// Call a function of a service.
    Call(using::call::Call),
    /// Query a service or a backend, or follow a live query.
    Query(using::raw::Query),
    /// Open an interactive session with a backend: exactly-once writes, ephemeral data, triggers.
    Session(using::session::Session),
    /// Read and write keys in a cluster of the bundled kv backend.
    #[command(subcommand)]
    Kv(using::kv::Kv),
    /// Measure the throughput and latency of a cluster.
    Bench(using::bench::Bench),
    /// Verify, dump, back up or recover the files of a stopped node.
    #[command(subcommand)]
    Store(repair::store::Store),
    /// Print a shell completion script.
    Completions(develop::completions::Completions),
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
pub fn run(arguments: Arguments) -> ExitCode {
    if let Some(address) = arguments.tunnel {
        common::tunnel::remember(address);
    }

    let output = Output::new(arguments.json);
    let result = match arguments.command {
        Command::Demo(demo) => demo.run(output),
        Command::Dev(dev) => dev.run(output),
        Command::Serve(serve) => serve.run(),
        Command::Config(config) => config.run(output),
        Command::Cert(cert) => cert.run(output),
        Command::Token(token) => token.run(output),
        Command::Component(component) => component.run(FileName::ByKind, output),
        Command::Backend(component) => component.run(FileName::Backend, output),
        Command::Generate(generate) => generate.run(output),
        Command::Create(create) => create.run(output),
        Command::Backup(backup) => backup.run(output),
        Command::Restore(restore) => restore.run(output),
        Command::Archive(archive) => archive.run(output),
        Command::Replay(replay) => replay.run(output),
        Command::Bisect(bisect) => bisect.run(output),
        Command::Status(status) => status.run(output),
        Command::Logs(logs) => logs.run(output),
        Command::Health(health) => health.run(output),
        Command::Members(members) => members.run(output),
        Command::Access(access) => access.run(output),
        Command::Settings(settings) => settings.run(output),
        Command::HandOver(hand_over) => hand_over.run(output),
        Command::RotateSeed(rotate) => rotate.run(output),
        Command::Erase(erase) => erase.run(output),
        Command::Data(data) => data.run(output),
        Command::Events(events) => events.run(output),
        Command::Requests(requests) => requests.run(output),
        Command::Push(push) => push.run(output),
        Command::Outbound(outbound) => outbound.run(output),
        Command::Timers(timers) => timers.run(output),
        Command::List(list) => list.run(output),
        Command::Nodes(nodes) => nodes.run(output),
        Command::Drain(drain) => drain.run(output),
        Command::Rebalance(rebalance) => rebalance.run(output),
        Command::Forget(forget) => forget.run(output),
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
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => common::bare_name::explain(failure).report(output),
    };
    common::logging::finish();
    code
}
