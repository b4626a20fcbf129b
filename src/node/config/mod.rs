//! A node's configuration. `settings` makes it from files, environment and flags.

mod issuers;
mod origins;
pub(super) mod settings;
mod written;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use serde::Deserialize;

use crate::feature_level::FeatureLevel;
use crate::machine::BackendFactory;
use crate::store::StoreOptions;
use crate::transport::token::{DEFAULT_ISSUER, TokenKeys, TokenKeysError, TokenRules};
use crate::transport::{Credentials, Limits, TlsError};
use crate::types::{Digest, NodeAddr};
use crate::wasm::{CompileLimits, Compiler};

/// What a node is started with.
pub struct Config {
    /// The advertised address: other nodes and clients dial it, and the certificate must be for it.
    pub node: NodeAddr,
    /// The UDP socket for clients and other nodes.
    pub listen: Listen,
    /// The UDP socket for snapshot transfers.
    pub snapshot_listener: Listen,
    /// Where other nodes reach that socket. By default on the host of `node`, at the socket's port.
    pub snapshot_advertised_addr: Option<NodeAddr>,
    /// Where and how the node serves HTTP, if it does.
    pub http: Option<HttpConfig>,
    /// The folder for the log of all peers, and for their components.
    pub log_dir: PathBuf,
    /// The folder for the snapshots of all peers.
    pub snapshot_dir: PathBuf,
    /// Certificate, key and trusted CAs.
    pub credentials: Credentials,
    /// Timeouts and sizes.
    pub tuning: Tuning,
    /// Compiles the components that clients and other nodes send.
    pub compiler: Compiler,
    /// Native backends that run in place of the components with these digests. Nothing limits what they do, and all
    /// nodes of a cluster must have the same. Benchmarks use them to measure what a component costs.
    pub native: BTreeMap<Digest, Arc<dyn BackendFactory>>,
}

/// Where a node listens.
pub enum Listen {
    /// On this address.
    Address(SocketAddr),
    /// On a socket that is already bound.
    Socket(UdpSocket),
}

/// How a node serves HTTP.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The TCP address.
    pub listen: SocketAddr,
    /// When to use TLS.
    pub tls: HttpTls,
    /// The issuers of clients' bearer tokens, with their keys. Without them, clients need certificates.
    pub tokens: Option<TokenKeys>,
    /// The origins whose pages may call services, such as `https://app.example`.
    pub origins: Vec<String>,
    /// A folder whose files are served at `/app/`, on the loopback interface only: a page that is being developed.
    pub page: Option<PathBuf>,
}

impl HttpConfig {
    /// Only clients with certificates may call services, and no pages of other origins.
    #[must_use]
    pub fn new(listen: SocketAddr, tls: HttpTls) -> Self {
        Self { listen, tls, tokens: None, origins: Vec::new(), page: None }
    }

    /// Whether the listener uses TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        match self.tls {
            HttpTls::Auto => !self.listen.ip().to_canonical().is_loopback(),
            HttpTls::On => true,
            HttpTls::Proxy => false,
        }
    }
}

/// The lines of a configuration file with these values.
impl fmt::Display for HttpConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = match self.tls {
            HttpTls::Auto => "auto",
            HttpTls::On => "on",
            HttpTls::Proxy => "proxy",
        };
        write!(f, "http_addr = \"{}\"\nhttp_tls = \"{tls}\"", self.listen)?;
        let rules = self.tokens.as_ref().map(TokenKeys::rules).filter(|rules| **rules != TokenRules::default());
        if let Some(TokenRules { keys, issuer, audience }) = rules {
            write!(f, "\nhttp_token_keys = \"{}\"", keys.display())?;
            issuer.iter().try_for_each(|issuer| write!(f, "\nhttp_token_issuer = \"{issuer}\""))?;
            audience.iter().try_for_each(|audience| write!(f, "\nhttp_token_audience = \"{audience}\""))?;
        }
        let mut issuers = self.tokens.iter().flat_map(TokenKeys::issuers);
        issuers.try_for_each(|issuer| match rules {
            Some(_) if issuer.name == DEFAULT_ISSUER => Ok(()),
            _ => write!(f, "\n{issuer}"),
        })?;
        if !self.origins.is_empty() {
            write!(f, "\nhttp_origins = \"{}\"", self.origins.join(" "))?;
        }
        Ok(())
    }
}

/// When HTTP is served over TLS, by the node's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpTls {
    /// Except on loopback addresses.
    #[default]
    Auto,
    /// Always.
    On,
    /// Never: a proxy stands before the node, and nobody else reaches the address.
    Proxy,
}

impl FromStr for HttpTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "on" => Ok(Self::On),
            "proxy" => Ok(Self::Proxy),
            _ => Err(format!("'{text}' is neither \"auto\" nor \"on\" nor \"proxy\"")),
        }
    }
}

/// How the log's lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("'{text}' is neither \"text\" nor \"json\"")),
        }
    }
}

/// Timeouts, sizes and switches of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The shortest time that a follower waits for its leader before an election, in milliseconds. Each wait is random,
    /// up to twice as long. A leader sends five heartbeats in this time.
    pub election_timeout_ms: u64,
    /// How many wasm workers run components. A few more replace those that a long call occupies.
    pub guest_threads: usize,
    /// Whether queries and snapshots have component instances of their own.
    pub isolation: Isolation,
    /// The highest feature level that the node supports.
    pub feature_level: FeatureLevel,
    /// Whether unused clusters become quiescent. All nodes of a cluster must agree, or it never does.
    pub quiesce: bool,
    /// How long a cluster is quiescent before its component instances are dropped from memory, in milliseconds; 0 for
    /// never. The next request restores them.
    pub drop_idle_after_ms: u64,
    /// Whether the node polls for a moment before it sleeps, while single requests follow each other closely. They are
    /// answered sooner, for more processor time.
    pub busy_poll: bool,
    /// Memory for the database's cache, in bytes.
    pub cache_bytes: usize,
    /// The largest commit batch of the log, over all peers, in bytes.
    pub max_segment_size: usize,
    /// With less free space than this on the log's disk, in bytes, the node refuses writes.
    pub min_free_bytes: u64,
    /// Rate of all snapshot transfers to other nodes together, in bytes per second; 0 for no limit.
    pub snapshot_bytes_per_second: u64,
    /// Whether each snapshot is also copied to `archive` in the snapshot folder.
    pub snapshot_backup: bool,
    /// How many snapshots of each peer the archive keeps.
    pub snapshot_backup_count: usize,
    /// Connections of all clients together that the node accepts.
    pub max_connections: usize,
    /// Connections of one client identity that the node accepts. Processes with the same certificate share them.
    pub max_connections_per_client: usize,
    /// HTTP connections that the node keeps open, if the process may open so many files.
    pub http_max_connections: usize,
    /// Address space of the child process that compiles a component, in bytes.
    pub compile_memory_bytes: u64,
    /// How long that process may take, in milliseconds.
    pub compile_deadline_ms: u64,
}

impl Tuning {
    const MIN_ELECTION_TIMEOUT_MS: u64 = 50;
    const MAX_ELECTION_TIMEOUT_MS: u64 = 60_000;
    /// With fewer, no connections could be set aside for short requests and for probes.
    const MIN_HTTP_CONNECTIONS: usize = 16;

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let election_timeouts = Self::MIN_ELECTION_TIMEOUT_MS..=Self::MAX_ELECTION_TIMEOUT_MS;
        for (setting, value, allowed) in [
            ("election_timeout_ms", self.election_timeout_ms, election_timeouts),
            ("compile_deadline_ms", self.compile_deadline_ms, 1..=CompileLimits::MAX_DEADLINE_MS),
        ] {
            if !allowed.contains(&value) {
                let reason = format!("it must be between {} and {} milliseconds", allowed.start(), allowed.end());
                return Err(ConfigError::Invalid { setting, value: value.to_string(), reason });
            }
        }
        let levels = FeatureLevel::FIRST..=FeatureLevel::NEWEST;
        if !levels.contains(&self.feature_level) {
            let reason = format!("this version of zraft supports levels {} to {}", levels.start(), levels.end());
            return Err(ConfigError::Invalid {
                setting: "feature_level",
                value: self.feature_level.to_string(),
                reason,
            });
        }
        if self.compile_memory_bytes < CompileLimits::MIN_MEMORY_BYTES {
            let (value, least) = (self.compile_memory_bytes.to_string(), CompileLimits::MIN_MEMORY_BYTES);
            let reason = format!("it must be at least {least} bytes");
            return Err(ConfigError::Invalid { setting: "compile_memory_bytes", value, reason });
        }
        for (setting, value, least) in [
            ("guest_threads", self.guest_threads, 1),
            ("max_segment_size", self.max_segment_size, 1),
            ("snapshot_backup_count", self.snapshot_backup_count, 1),
            ("max_connections", self.max_connections, 1),
            ("max_connections_per_client", self.max_connections_per_client, 1),
            ("http_max_connections", self.http_max_connections, Self::MIN_HTTP_CONNECTIONS),
        ] {
            if value < least {
                let reason = format!("it must be at least {least}");
                return Err(ConfigError::Invalid { setting, value: value.to_string(), reason });
            }
        }
        Ok(())
    }
}

/// The lines of a configuration file with these values.
impl fmt::Display for Tuning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            election_timeout_ms,
            guest_threads,
            isolation,
            feature_level,
            quiesce,
            drop_idle_after_ms,
            busy_poll,
            cache_bytes,
            max_segment_size,
            min_free_bytes,
            snapshot_bytes_per_second,
            snapshot_backup,
            snapshot_backup_count,
            max_connections,
            max_connections_per_client,
            http_max_connections,
            compile_memory_bytes,
            compile_deadline_ms,
        } = self;
        let isolation = match isolation {
            Isolation::Separate => "separate",
            Isolation::Shared => "shared",
        };
        write!(
            f,
            "election_timeout_ms = {election_timeout_ms}\nquiesce = {quiesce}\n\
             drop_idle_after_ms = {drop_idle_after_ms}\nbusy_poll = {busy_poll}\nguest_threads = {guest_threads}\n\
             isolation = \"{isolation}\"\nfeature_level = {feature_level}\ncache_bytes = {cache_bytes}\n\
             max_segment_size = {max_segment_size}\nmin_free_bytes = {min_free_bytes}\n\
             snapshot_bytes_per_second = {snapshot_bytes_per_second}\nsnapshot_backup = {snapshot_backup}\n\
             snapshot_backup_count = {snapshot_backup_count}\nmax_connections = {max_connections}\n\
             max_connections_per_client = {max_connections_per_client}\nhttp_max_connections = {http_max_connections}\n\
             compile_memory_bytes = {compile_memory_bytes}\ncompile_deadline_ms = {compile_deadline_ms}"
        )
    }
}

impl Default for Tuning {
    fn default() -> Self {
        let CompileLimits { memory_bytes: compile_memory_bytes, deadline_ms: compile_deadline_ms } =
            CompileLimits::default();
        let connections = Limits::default();
        Self {
            election_timeout_ms: 500,
            guest_threads: std::thread::available_parallelism().map_or(2, usize::from),
            isolation: Isolation::default(),
            feature_level: FeatureLevel::NEWEST,
            quiesce: true,
            drop_idle_after_ms: 600_000,
            busy_poll: true,
            cache_bytes: 64 << 20,
            max_segment_size: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
            min_free_bytes: 64 << 20,
            snapshot_bytes_per_second: 32 << 20,
            snapshot_backup: false,
            snapshot_backup_count: 10,
            max_connections: connections.clients,
            max_connections_per_client: connections.per_client,
            http_max_connections: 20_000,
            compile_memory_bytes,
            compile_deadline_ms,
        }
    }
}

/// Whether queries and snapshots have component instances of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// One instance applies commands, another answers queries, and a third writes snapshots in the background. What a
    /// query does to its instance affects neither commands nor snapshots.
    #[default]
    Separate,
    /// One instance does everything. It saves memory where the component is trusted: a query that changes the state
    /// makes the replica diverge. Commands wait while a snapshot is written.
    Shared,
}

/// What is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is not a configuration.
    #[error("{path} is not a configuration: {reason}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        reason: String,
    },
    /// The file has a key that is no setting.
    #[error(
        "{path} has a key '{key}', which is no setting{}", match suggestion {
            Some(suggestion) => format!(": is '{suggestion}' meant?"),
            None => "; `zraft config example` shows all".to_owned(),
        }
    )]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The key.
        key: String,
        /// The most similar setting, if any is similar.
        suggestion: Option<String>,
    },
    /// A required setting is missing.
    #[error("'{0}' is not set: give it in the configuration file, as --{flag}, or as {env}", flag = .0.replace('_', "-"), env = format_args!("ZRAFT_{}", .0.to_uppercase()))]
    Missing(&'static str),
    /// A setting has a value that is not allowed.
    #[error("'{setting}' cannot be {value}: {reason}")]
    Invalid {
        /// The setting.
        setting: &'static str,
        /// Its value.
        value: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Certificate, key or CA cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The keys of bearer tokens cannot be used.
    #[error("'http_token_keys': {0}")]
    TokenKeys(#[from] TokenKeysError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_is_plain_on_loopback_or_behind_a_proxy_only() {
        let has_tls =
            |listen: &str, tls: &str| HttpConfig::new(listen.parse().unwrap(), tls.parse().unwrap()).has_tls();
        for (listen, with_auto) in [
            ("127.0.0.1:1", false),
            ("[::1]:1", false),
            ("[::ffff:127.0.0.1]:1", false),
            ("0.0.0.0:1", true),
            ("10.0.0.1:1", true),
        ] {
            assert_eq!(
                [has_tls(listen, "auto"), has_tls(listen, "on"), has_tls(listen, "Proxy")],
                [with_auto, true, false]
            );
        }
        assert!("off".parse::<HttpTls>().is_err());
    }
}
