//! `zraft config`: checks a node's settings without starting it, or prints an example.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::SystemTime;

use clap::Subcommand;
use serde_json::json;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::compile;
use crate::server::memory::limit::Limit;
use crate::server::node::{AllSettings, Config, ConfigError, Node, path_parser};
use crate::transport::TransportError;

/// An example with every setting.
const EXAMPLE: &str = include_str!("../../../../docs/zraft.toml");

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ConfigCommand {
    /// Validate a node's settings, and test what `zraft serve` would need: certificates, secrets, directories,
    /// addresses and memory.
    Check {
        /// TOML file with the settings.
        #[arg(value_name = "FILE", env = "ZRAFT_CONFIG", value_parser = path_parser())]
        config: PathBuf,
        #[command(flatten)]
        settings: Box<AllSettings>,
    },
    /// Print an example configuration with every setting and its default.
    Example,
}

impl ConfigCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Check { config: path, settings } => {
                let settings = settings.or(AllSettings::load(&path)?);
                let options = settings.options()?;
                let mut warnings = settings.warnings.clone();
                let config = settings.into_config(compile::compiler()?).map_err(ConfigError::from)?;
                if let Some(objection) = config.credentials.objection(SystemTime::now()) {
                    return Err(Failure::usage(format!("others would refuse connections with this node: {objection}")));
                }
                // A node starts without these files, but refuses the tokens that need them.
                if let Some(tokens) = config.http.as_ref().and_then(|http| http.tokens.as_ref()) {
                    tokens.check_files().map_err(Failure::usage)?;
                    warnings.extend(tokens.warnings());
                }
                let is_running = Node::check(&config).map_err(|error| Failure::usage(error.to_string()))?;
                if let Some(address) = options.tunnel_listen {
                    check_tunnel_port(address, &config, is_running)?;
                }
                warnings.extend(config.credentials.warnings(SystemTime::now()));
                warnings.extend(options.warning(&config.node).map(str::to_owned));
                warnings.extend(options.target_warnings());
                warnings.extend(options.endpoints.warnings());
                warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
                let Config { node, http, log_dir, snapshot_dir, tuning, .. } = config;
                let target = |(name, location)| format!("archive_targets.{name} = \"{location}\"\n");
                let targets: String = options.archive_targets.into_iter().map(target).collect();
                let endpoints = options.endpoints.summary();
                let limit = match Limit::find(options.memory_limit_bytes) {
                    Some(limit) => format!("memory_limit_bytes = {} # from the {}\n", limit.bytes, limit.source.name()),
                    None => "memory_limit_bytes = 0 # no limit\n".to_owned(),
                };
                let tunnel = options.tunnel_listen.map(|address| format!("tunnel_listen = \"{address}\"\n"));
                let tunnel = tunnel.unwrap_or_default();
                let added = format!(
                    "seed_nodes = {}\nzone = {}\nready_grace_ms = {}\nio_threads = {}\ninstance_cache_bytes = {}\nstate_cache_bytes = {}\n",
                    json!(options.seed_nodes),
                    json!(options.zone.unwrap_or_default()),
                    options.ready_grace.as_millis(),
                    options.io_threads,
                    options.instance_cache_bytes,
                    options.state_cache_bytes,
                );
                let running = if is_running { "\nthe node runs now, so its log was not checked" } else { "" };
                let http = http.map(|http| format!("{http}\n")).unwrap_or_default();
                let text = format!(
                    "{} is valid for node {node}{running}\nlog_dir = \"{}\"\nsnapshot_dir = \"{}\"\n{added}{limit}{tunnel}{targets}{endpoints}\n{http}{tuning}",
                    path.display(),
                    log_dir.display(),
                    snapshot_dir.display(),
                );
                output.result(
                    text,
                    &json!({
                        "node": node.as_str(), "valid": true, "running": is_running, "warnings": warnings,
                    }),
                );
            }
            Self::Example => output.result(EXAMPLE.trim_end(), &json!({ "example": EXAMPLE })),
        }
        Ok(())
    }
}

/// Binds the port together with that of HTTP, as the node does.
fn check_tunnel_port(address: SocketAddr, config: &Config, is_running: bool) -> Result<(), Failure> {
    let http = config.http.as_ref().map(|http| http.listen);
    let _http_port = http.map(TcpListener::bind);
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        // A running node already holds the address.
        Err(error) if is_running && error.kind() == ErrorKind::AddrInUse && http != Some(address) => Ok(()),
        Err(error) => Err(Failure::usage(TransportError::of_tunnel_port(address, error).to_string())),
    }
}
