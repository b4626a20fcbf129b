//! A node's configuration. `settings` builds it from a file, the environment and flags.

mod archive_targets;
mod issuers;
pub(crate) mod options;
mod origins;
pub(crate) mod settings;
mod written;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use serde::Deserialize;

use crate::feature_level::FeatureLevel;
use crate::machine::BackendFactory;
use crate::server::token::{DEFAULT_ISSUER, TokenKeys, TokenKeysError, TokenRules};
use crate::store::StoreOptions;
use crate::transport::{Credentials, Limits, TlsError};
use crate::types::{Digest, NodeAddr};
use crate::wasm::{CompileLimits, Compiler};

/// The configuration that a node starts with.
pub struct Config {
    /// The advertised address. Other nodes and clients dial it, and the certificate must be issued for it.
    pub node: NodeAddr,
    /// The UDP socket for clients and other nodes.
    pub listen: Listen,
    /// The UDP socket for snapshot transfers.
    pub snapshot_listener: Listen,
    /// The address at which other nodes reach the snapshot socket. Defaults to the host of `node` and the socket's
    /// port.
    pub snapshot_advertised_addr: Option<NodeAddr>,
    /// The HTTP listener, if the node has one.
    pub http: Option<HttpConfig>,
    /// The directory for the logs and components of all peers.
    pub log_dir: PathBuf,
    /// The directory for the snapshots of all peers.
    pub snapshot_dir: PathBuf,
    /// Certificate, key and trusted CAs.
    pub credentials: Credentials,
    /// Timeouts and sizes.
    pub tuning: Tuning,
    /// Compiles the components that clients and other nodes send.
    pub compiler: Compiler,
    /// Native backends that run in place of the components with these digests. They are not sandboxed, and all nodes of
    /// a cluster must have the same ones.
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
    /// A directory to serve at `/app/`, on the loopback interface only. Meant for a web page under development.
    pub page: Option<PathBuf>,
    /// Whether the console shows logs and data without a certificate, over plain HTTP on the loopback interface only.
    pub is_for_development: bool,
}

impl HttpConfig {
    /// Returns a configuration that accepts calls only from clients with certificates, and no cross-origin requests.
    #[must_use]
    pub fn new(listen: SocketAddr, tls: HttpTls) -> Self {
        Self { listen, tls, tokens: None, origins: Vec::new(), page: None, is_for_development: false }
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

/// Formats the values as lines of a configuration file.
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
            if let Some(issuer) = issuer {
                write!(f, "\nhttp_token_issuer = \"{issuer}\"")?;
            }
            if let Some(audience) = audience {
                write!(f, "\nhttp_token_audience = \"{audience}\"")?;
            }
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

/// When HTTP is served over TLS, using the node's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpTls {
    /// Always, except on loopback addresses.
    #[default]
    Auto,
    /// Always.
    On,
    /// Never. The node is behind a proxy, and only the proxy can reach the address.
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

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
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
    /// The election timeout, in milliseconds: the longest that a follower waits for a silent leader before it considers
    /// the leader lost. It waits less if heartbeats have been arriving regularly. Candidates, and followers that know
    /// no leader, wait a random time between one and two election timeouts. A leader sends five heartbeats per timeout.
    pub election_timeout_ms: u64,
    /// Number of worker threads that run components. A few spare threads stand in for those that are busy with a long
    /// call.
    pub guest_threads: usize,
    /// Whether a backend's queries and snapshots run on separate instances. Services ignore this setting.
    pub isolation: Isolation,
    /// The highest feature level that the node supports.
    pub feature_level: FeatureLevel,
    /// Whether idle clusters become quiescent. A cluster only does so if all of its nodes enable this.
    pub quiesce: bool,
    /// How long a cluster stays quiescent before its component instances are unloaded, in milliseconds; 0 for never.
    /// The next request restores them.
    pub drop_idle_after_ms: u64,
    /// Whether the node polls briefly before it sleeps, while single requests arrive in quick succession. This trades
    /// CPU time for lower latency.
    pub busy_poll: bool,
    /// Whether the instances of services are rolled back after a call and reused. Otherwise each call gets a fresh one,
    /// which is slower and has the same results.
    pub rollback: bool,
    /// Size of the database cache, in bytes.
    pub cache_bytes: usize,
    /// Maximum size of one commit batch of the log, across all peers, in bytes.
    pub max_segment_size: usize,
    /// The node refuses writes when the log's disk has less free space than this, in bytes.
    pub min_free_bytes: u64,
    /// Combined rate limit of all outgoing snapshot transfers, in bytes per second; 0 for no limit.
    pub snapshot_bytes_per_second: u64,
    /// Whether each snapshot is also copied to `archive` in the snapshot directory.
    pub snapshot_backup: bool,
    /// How many of those copies are kept for each peer.
    pub snapshot_backup_count: usize,
    /// Maximum number of connections from all clients together.
    pub max_connections: usize,
    /// Maximum number of connections per client identity. Processes that use the same certificate share this limit.
    pub max_connections_per_client: usize,
    /// Maximum number of open HTTP connections. The process's open file limit can lower it.
    pub http_max_connections: usize,
    /// Address space limit of the child process that compiles a component, in bytes.
    pub compile_memory_bytes: u64,
    /// Time limit for compiling a component, in milliseconds.
    pub compile_deadline_ms: u64,
}

impl Tuning {
    const MIN_ELECTION_TIMEOUT_MS: u64 = 50;
    const MAX_ELECTION_TIMEOUT_MS: u64 = 60_000;
    /// A lower limit would leave no connections to reserve for short requests and probes.
    const MIN_HTTP_CONNECTIONS: usize = 16;

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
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
            let (value, min) = (self.compile_memory_bytes.to_string(), CompileLimits::MIN_MEMORY_BYTES);
            let reason = format!("it must be at least {min} bytes");
            return Err(ConfigError::Invalid { setting: "compile_memory_bytes", value, reason });
        }
        for (setting, value, min) in [
            ("guest_threads", self.guest_threads, 1),
            ("max_segment_size", self.max_segment_size, 1),
            ("snapshot_backup_count", self.snapshot_backup_count, 1),
            ("max_connections", self.max_connections, 1),
            ("max_connections_per_client", self.max_connections_per_client, 1),
            ("http_max_connections", self.http_max_connections, Self::MIN_HTTP_CONNECTIONS),
        ] {
            if value < min {
                let reason = format!("it must be at least {min}");
                return Err(ConfigError::Invalid { setting, value: value.to_string(), reason });
            }
        }
        Ok(())
    }
}

/// Formats the values as lines of a configuration file.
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
            rollback,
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
             isolation = \"{isolation}\"\nrollback = {rollback}\nfeature_level = {feature_level}\n\
             cache_bytes = {cache_bytes}\nmax_segment_size = {max_segment_size}\nmin_free_bytes = {min_free_bytes}\n\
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
            rollback: true,
            cache_bytes: 16 << 20,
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

/// Whether a backend's queries and snapshots run on separate instances. Services ignore this setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// One instance applies commands, another answers queries, and a third writes snapshots in the background. A query
    /// that modifies its instance affects neither commands nor snapshots.
    #[default]
    Separate,
    /// One instance does everything. This saves memory, but the backend must be trusted: a query that changes the state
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
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not a valid configuration.
    #[error("{path} is not a configuration: {reason}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        reason: String,
    },
    /// The file has a key that is not a setting.
    #[error(
        "{path} has a key '{key}', which is not a setting{}", match suggestion {
            Some(suggestion) => format!(": did you mean '{suggestion}'?"),
            None => "; `zraft config example` shows all settings".to_owned(),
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
    /// The certificate, key or CA cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The keys for verifying bearer tokens cannot be used.
    #[error("'http_token_keys': {0}")]
    TokenKeys(#[from] TokenKeysError),
}

/// Why settings give no configuration. [`ConfigError`] is released, so it cannot get a variant for the network.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    /// The operator must change something.
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    /// A route or a DNS answer is missing, as on a machine that boots before its network. A later start can succeed.
    #[error(transparent)]
    Network(ConfigError),
}

impl From<SettingsError> for ConfigError {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Invalid(error) | SettingsError::Network(error) => error,
        }
    }
}

/// Returns the snapshot directory to use if the settings name none.
#[must_use]
pub fn default_snapshot_dir(log_dir: &Path) -> PathBuf {
    log_dir.join("snapshots")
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
