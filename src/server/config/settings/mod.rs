//! A node's settings as an operator provides them: flags, environment variables and a TOML file, in that order of
//! precedence. [`Settings::into_config`] validates them and builds a [`Config`].
//!
//! New settings go into `extended`, and into `docs/reference/settings.md` and `docs/zraft.toml`; a test checks both.

pub(crate) mod extended;
mod misplaced;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::feature_level::FeatureLevel;
pub use crate::server::config::archive_targets::{ArchiveTargets, TargetLocations};
use crate::server::config::default_snapshot_dir;
pub use crate::server::config::issuers::Issuers;
pub use crate::server::config::origins::Origins;
use crate::server::config::written::{self, in_file};
pub(crate) use crate::server::config::written::{
    duration as parse_millis, path_parser, size as parse_size, switch as parse_switch,
};
use crate::server::config::{
    Config, ConfigError, HttpConfig, HttpTls, Isolation, Listen, LogFormat, SettingsError, Tuning,
};
use crate::server::outbound::without_values;
use crate::server::token::TokenRules;
use crate::transport::{Credentials, IssuerFiles, TlsFiles};
use crate::types::NodeAddr;
use crate::util::permission;
use crate::util::text_file;
use crate::wasm::Compiler;

/// Minimum similarity, from 0 to 1, at which an unknown key counts as a misspelled setting.
const MIN_SIMILARITY: f64 = 0.6;

/// The lowest default of `max_connections_per_client`. Up to version 0.2.0, it was the only one.
const MIN_SHARE_OF_CONNECTIONS: usize = 256;

/// The settings of a node, all optional at this stage. `docs/reference/settings.md` explains them, with units and
/// defaults. A field's name is its key in the file, and also determines its flag and its `ZRAFT_` environment variable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, clap::Args)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// The advertised address: other nodes and clients dial it, and the certificate must be issued for it.
    #[arg(long, env = "ZRAFT_NODE", value_name = "HOST:PORT", value_parser = written::parsed::<NodeAddr>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub node: Option<NodeAddr>,
    /// The address to listen on [default: the advertised one].
    #[arg(long, env = "ZRAFT_LISTEN", value_name = "IP:PORT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub listen: Option<String>,
    /// The directory for the log and components.
    #[arg(long, env = "ZRAFT_LOG_DIR", value_name = "DIR", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub log_dir: Option<PathBuf>,
    /// The directory for snapshots [default: `snapshots` in the log directory].
    #[arg(long, env = "ZRAFT_SNAPSHOT_DIR", value_name = "DIR", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub snapshot_dir: Option<PathBuf>,
    /// The places where clusters can keep their archives, as NAME=DIRECTORY, NAME=s3://BUCKET/PREFIX, or a TOML table of
    /// several. All nodes of a cluster need the same [default: none].
    #[arg(long, env = "ZRAFT_ARCHIVE_TARGETS", value_name = "TARGETS", value_parser = written::parsed::<ArchiveTargets>)]
    pub archive_targets: Option<ArchiveTargets>,
    /// The address to listen on for snapshot transfers [default: the IP of `listen`, any port].
    #[arg(long, env = "ZRAFT_SNAPSHOT_LISTENER_ADDR", value_name = "IP:PORT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub snapshot_listener_addr: Option<String>,
    /// The address at which other nodes reach the snapshot listener, if it is not on the advertised host.
    #[arg(long, env = "ZRAFT_SNAPSHOT_ADVERTISED_ADDR", value_name = "HOST:PORT",
        value_parser = written::parsed::<NodeAddr>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub snapshot_advertised_addr: Option<NodeAddr>,
    /// The TCP address for HTTP: service calls, probes, metrics and the console [default: none].
    #[arg(long, env = "ZRAFT_HTTP_ADDR", value_name = "IP:PORT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub http_addr: Option<String>,
    /// When HTTP uses TLS: `auto` (except on loopback), `on` (always) or `proxy` (never, for a node behind a proxy)
    /// [default: auto].
    #[arg(long, env = "ZRAFT_HTTP_TLS", value_name = "WHEN", value_parser = written::parsed::<HttpTls>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub http_tls: Option<HttpTls>,
    /// The public keys that verify bearer tokens for HTTP, as a JSON Web Key Set or PEM [default: none].
    #[arg(long, env = "ZRAFT_HTTP_TOKEN_KEYS", value_name = "FILE", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub http_token_keys: Option<PathBuf>,
    /// The issuer that bearer tokens must have [default: any].
    #[arg(long, env = "ZRAFT_HTTP_TOKEN_ISSUER", value_name = "TEXT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub http_token_issuer: Option<String>,
    /// The audience that bearer tokens must have [default: none].
    #[arg(long, env = "ZRAFT_HTTP_TOKEN_AUDIENCE", value_name = "TEXT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub http_token_audience: Option<String>,
    /// Additional token issuers, such as identity providers, as a TOML table keyed by name:
    /// `{ login = { issuer = "https://login.example", audiences = ["zraft"] } }` [default: none].
    #[arg(long, env = "ZRAFT_HTTP_ISSUERS", value_name = "TABLE", value_parser = written::parsed::<Issuers>)]
    pub http_issuers: Option<Issuers>,
    /// Space-separated origins whose pages may call services, such as `https://app.example` [default: none].
    #[arg(long, env = "ZRAFT_HTTP_ORIGINS", value_name = "ORIGINS", value_parser = written::parsed::<Origins>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub http_origins: Option<Origins>,
    /// Maximum number of open HTTP connections; the open file limit can lower it [default: 20000].
    #[arg(long, env = "ZRAFT_HTTP_MAX_CONNECTIONS", value_name = "N", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    pub http_max_connections: Option<usize>,
    /// The format of log lines, `text` or `json` [default: text].
    #[arg(long, env = "ZRAFT_LOG_FORMAT", value_name = "FORMAT", value_parser = written::parsed::<LogFormat>)]
    #[serde(deserialize_with = "in_file::parsed")]
    pub log_format: Option<LogFormat>,
    /// The PEM file with the trusted CAs of nodes and clients.
    #[arg(long, env = "ZRAFT_CA", value_name = "FILE", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub ca: Option<PathBuf>,
    /// The PEM file with the node's certificate.
    #[arg(long, env = "ZRAFT_CERT", value_name = "FILE", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub cert: Option<PathBuf>,
    /// The PEM file with the node's private key.
    #[arg(long, env = "ZRAFT_KEY", value_name = "FILE", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub key: Option<PathBuf>,
    /// The PEM file with revoked certificates [default: any crl.pem beside the issuer or the CA].
    #[arg(long, env = "ZRAFT_CRL", value_name = "FILE", value_parser = path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    pub crl: Option<PathBuf>,
    /// The longest that a follower waits for a silent leader before it considers the leader lost [default: 500].
    #[arg(long, env = "ZRAFT_ELECTION_TIMEOUT_MS", value_name = "MS", value_parser = written::millis::<u64>)]
    #[serde(deserialize_with = "in_file::millis")]
    pub election_timeout_ms: Option<u64>,
    /// Whether idle clusters become quiescent [default: true].
    #[arg(long, env = "ZRAFT_QUIESCE", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true",
        value_parser = written::switch)]
    #[serde(deserialize_with = "in_file::switch")]
    pub quiesce: Option<bool>,
    /// How long a cluster stays quiescent before its component is unloaded, 0 for never [default: 600000].
    #[arg(long, env = "ZRAFT_DROP_IDLE_AFTER_MS", value_name = "MS", value_parser = written::millis::<u64>)]
    #[serde(deserialize_with = "in_file::millis")]
    pub drop_idle_after_ms: Option<u64>,
    /// Whether the node spends CPU time to lower the latency of sequential requests [default: true].
    #[arg(long, env = "ZRAFT_BUSY_POLL", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true",
        value_parser = written::switch)]
    #[serde(deserialize_with = "in_file::switch")]
    pub busy_poll: Option<bool>,
    /// How many threads run components [default: the number of CPUs].
    #[arg(long, env = "ZRAFT_GUEST_THREADS", value_name = "N", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    pub guest_threads: Option<usize>,
    /// Whether a backend's queries and snapshots run on separate instances; services ignore it [default: separate].
    #[arg(long, env = "ZRAFT_ISOLATION", value_name = "HOW", value_parser = written::isolation)]
    #[serde(deserialize_with = "in_file::isolation")]
    pub isolation: Option<Isolation>,
    /// Whether the instances of services are rolled back and reused, which is faster than fresh ones [default: true].
    #[arg(long, env = "ZRAFT_ROLLBACK", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true",
        value_parser = written::switch)]
    #[serde(deserialize_with = "in_file::switch")]
    pub rollback: Option<bool>,
    /// The highest feature level that the node supports. Keep it low while a downgrade must stay possible [default: the
    /// newest of this version].
    #[arg(long, env = "ZRAFT_FEATURE_LEVEL", value_name = "LEVEL", value_parser = written::number::<u16>)]
    #[serde(deserialize_with = "in_file::number")]
    pub feature_level: Option<u16>,
    /// Size of the database cache, in bytes [default: 16777216].
    #[arg(long, env = "ZRAFT_CACHE_BYTES", value_name = "BYTES", value_parser = written::size::<usize>)]
    #[serde(deserialize_with = "in_file::size")]
    pub cache_bytes: Option<usize>,
    /// Maximum size of one commit batch of the log, in bytes [default: 4190208].
    #[arg(long, env = "ZRAFT_MAX_SEGMENT_SIZE", value_name = "BYTES", value_parser = written::size::<usize>)]
    #[serde(deserialize_with = "in_file::size")]
    pub max_segment_size: Option<usize>,
    /// The node refuses writes when the log's disk has less free space than this, in bytes [default: 67108864].
    #[arg(long, env = "ZRAFT_MIN_FREE_BYTES", value_name = "BYTES", value_parser = written::size::<u64>)]
    #[serde(deserialize_with = "in_file::size")]
    pub min_free_bytes: Option<u64>,
    /// Combined rate limit of outgoing snapshot transfers, in bytes per second, 0 for no limit [default: 33554432].
    #[arg(long, env = "ZRAFT_SNAPSHOT_BYTES_PER_SECOND", value_name = "BYTES", value_parser = written::size::<u64>)]
    #[serde(deserialize_with = "in_file::size")]
    pub snapshot_bytes_per_second: Option<u64>,
    /// Whether each snapshot is also copied to `archive` in the snapshot directory [default: false].
    #[arg(long, env = "ZRAFT_SNAPSHOT_BACKUP", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true",
        value_parser = written::switch)]
    #[serde(deserialize_with = "in_file::switch")]
    pub snapshot_backup: Option<bool>,
    /// How many of those copies are kept for each peer [default: 10].
    #[arg(long, env = "ZRAFT_SNAPSHOT_BACKUP_COUNT", value_name = "N", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    pub snapshot_backup_count: Option<usize>,
    /// Maximum number of connections from all clients together [default: 4096].
    #[arg(long, env = "ZRAFT_MAX_CONNECTIONS", value_name = "N", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    pub max_connections: Option<usize>,
    /// Maximum number of connections per client, identified by the name in its certificate [default: half of
    /// all connections, and at least 256].
    #[arg(long, env = "ZRAFT_MAX_CONNECTIONS_PER_CLIENT", value_name = "N", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    pub max_connections_per_client: Option<usize>,
    /// Address space limit of the process that compiles a component, in bytes [default: 2147483648].
    #[arg(long, env = "ZRAFT_COMPILE_MEMORY_BYTES", value_name = "BYTES", value_parser = written::size::<u64>)]
    #[serde(deserialize_with = "in_file::size")]
    pub compile_memory_bytes: Option<u64>,
    /// Time limit for compiling a component, in milliseconds [default: 120000].
    #[arg(long, env = "ZRAFT_COMPILE_DEADLINE_MS", value_name = "MS", value_parser = written::millis::<u64>)]
    #[serde(deserialize_with = "in_file::millis")]
    pub compile_deadline_ms: Option<u64>,
}

impl Settings {
    /// Reads a TOML file. Relative paths in it are resolved against its directory.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read, is not valid TOML, or has a key that is not a field of this type.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_beside(path, &[]).map(|(settings, IgnoredAny, _)| settings)
    }

    /// Reads a file that can also have the keys of another type. Also returns warnings about it.
    fn load_beside<T: DeserializeOwned>(
        path: &Path,
        other_keys: &[String],
    ) -> Result<(Self, T, Vec<String>), ConfigError> {
        let unreadable =
            |source| ConfigError::Read { path: path.to_owned(), source: permission::explain(path, source) };
        let bytes = std::fs::read(path).map_err(unreadable)?;
        let invalid = |reason: String| ConfigError::Parse { path: path.to_owned(), reason };
        let text = text_file::decode(&bytes).map_err(|reason| invalid(reason.to_owned()))?;
        let known = [&Self::keys(), other_keys].concat();
        let discreet =
            |error: &toml::de::Error| may_quote_secret(error, &text).then(|| invalid(without_values(error, &text)));
        let parse_error = |error: toml::de::Error| {
            let correction =
                error.span().and_then(|span| suggest_correction(&text, span.start, &known)).unwrap_or_default();
            discreet(&error).unwrap_or_else(|| invalid(format!("{}{correction}", error.to_string().trim_end())))
        };
        let table: toml::Table = toml::from_str(&text).map_err(parse_error)?;
        if let Some(key) = table.keys().find(|key| !known.contains(key)) {
            let (path, key) = (path.to_owned(), key.clone());
            return Err(ConfigError::UnknownKey { path, suggestion: most_similar(&key, known), key });
        }
        if let Some(reason) = misplaced::find(&table, &known) {
            return Err(invalid(reason));
        }

        // Parse the text again instead of converting the table, so that errors have line numbers.
        let wrong_value = |mut error: toml::de::Error| {
            error.set_input(Some(&text));
            discreet(&error).unwrap_or_else(|| invalid(error.to_string().trim_end().to_owned()))
        };
        let others = toml::from_str(&text).map_err(wrong_value)?;
        let mut own = toml::de::DeTable::parse(&text).map_err(wrong_value)?;
        for key in other_keys {
            own.get_mut().remove(key.as_str());
        }
        let mut settings = Self::deserialize(toml::de::Deserializer::from(own)).map_err(wrong_value)?;

        let dir = path.parent().unwrap_or(Path::new(""));
        let paths = [
            ("log_dir", &mut settings.log_dir),
            ("snapshot_dir", &mut settings.snapshot_dir),
            ("ca", &mut settings.ca),
            ("cert", &mut settings.cert),
            ("key", &mut settings.key),
            ("crl", &mut settings.crl),
            ("http_token_keys", &mut settings.http_token_keys),
        ];
        for (key, path) in paths {
            if let Some(path) = path {
                *path = written::path_in(dir, path).map_err(|reason| invalid(format!("{key}: {reason}")))?;
            }
        }
        if let Some(issuers) = &mut settings.http_issuers {
            issuers.resolve_paths(dir).map_err(|reason| invalid(format!("http_issuers: {reason}")))?;
        }
        if let Some(targets) = &mut settings.archive_targets {
            targets.resolve_paths(dir).map_err(|reason| invalid(format!("archive_targets: {reason}")))?;
        }
        Ok((settings, others, misplaced::warnings(&table)))
    }

    /// The keys of all settings, in the order of the fields.
    #[must_use]
    pub fn keys() -> Vec<String> {
        keys_of::<Self>()
    }

    /// Fills in the settings that are not set from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            node: self.node.or(fallback.node),
            listen: self.listen.or(fallback.listen),
            log_dir: self.log_dir.or(fallback.log_dir),
            snapshot_dir: self.snapshot_dir.or(fallback.snapshot_dir),
            archive_targets: self.archive_targets.or(fallback.archive_targets),
            snapshot_listener_addr: self.snapshot_listener_addr.or(fallback.snapshot_listener_addr),
            snapshot_advertised_addr: self.snapshot_advertised_addr.or(fallback.snapshot_advertised_addr),
            http_addr: self.http_addr.or(fallback.http_addr),
            http_tls: self.http_tls.or(fallback.http_tls),
            http_token_keys: self.http_token_keys.or(fallback.http_token_keys),
            http_token_issuer: self.http_token_issuer.or(fallback.http_token_issuer),
            http_token_audience: self.http_token_audience.or(fallback.http_token_audience),
            http_issuers: self.http_issuers.or(fallback.http_issuers),
            http_origins: self.http_origins.or(fallback.http_origins),
            http_max_connections: self.http_max_connections.or(fallback.http_max_connections),
            log_format: self.log_format.or(fallback.log_format),
            ca: self.ca.or(fallback.ca),
            cert: self.cert.or(fallback.cert),
            key: self.key.or(fallback.key),
            crl: self.crl.or(fallback.crl),
            election_timeout_ms: self.election_timeout_ms.or(fallback.election_timeout_ms),
            quiesce: self.quiesce.or(fallback.quiesce),
            drop_idle_after_ms: self.drop_idle_after_ms.or(fallback.drop_idle_after_ms),
            busy_poll: self.busy_poll.or(fallback.busy_poll),
            rollback: self.rollback.or(fallback.rollback),
            guest_threads: self.guest_threads.or(fallback.guest_threads),
            isolation: self.isolation.or(fallback.isolation),
            feature_level: self.feature_level.or(fallback.feature_level),
            cache_bytes: self.cache_bytes.or(fallback.cache_bytes),
            max_segment_size: self.max_segment_size.or(fallback.max_segment_size),
            min_free_bytes: self.min_free_bytes.or(fallback.min_free_bytes),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second.or(fallback.snapshot_bytes_per_second),
            snapshot_backup: self.snapshot_backup.or(fallback.snapshot_backup),
            snapshot_backup_count: self.snapshot_backup_count.or(fallback.snapshot_backup_count),
            max_connections: self.max_connections.or(fallback.max_connections),
            max_connections_per_client: self.max_connections_per_client.or(fallback.max_connections_per_client),
            compile_memory_bytes: self.compile_memory_bytes.or(fallback.compile_memory_bytes),
            compile_deadline_ms: self.compile_deadline_ms.or(fallback.compile_deadline_ms),
        }
    }

    /// Validates the archive targets, for [`NodeOptions`](crate::server::node::NodeOptions).
    ///
    /// # Errors
    /// [`ConfigError`] names the target that is wrong.
    pub fn target_locations(&self) -> Result<TargetLocations, ConfigError> {
        self.archive_targets.clone().unwrap_or_default().into_locations()
    }

    /// Validates the other settings and builds a configuration from them. `compiler` compiles the node's components.
    ///
    /// # Errors
    /// [`ConfigError`] names the setting that is missing or wrong.
    pub fn into_config(self, compiler: Compiler) -> Result<Config, ConfigError> {
        self.into_config_with(compiler, None).map_err(ConfigError::from)
    }

    /// Like [`into_config`](Self::into_config). With an `issuer`, the node needs no files of its own.
    fn into_config_with(self, compiler: Compiler, issuer: Option<IssuerFiles>) -> Result<Config, SettingsError> {
        let node = self.node.ok_or(ConfigError::Missing("node"))?;
        let listen = match self.listen.as_deref() {
            Some(address) => resolve("listen", address)?[0],
            None => match resolve("node", node.as_str()) {
                Ok(addresses) => listen_address(node.host(), &addresses),
                Err(error) => {
                    // Some DNS servers resolve a node's name only once the node is up.
                    tracing::warn!(%error, "cannot resolve the node's name: listening on all interfaces");
                    (Ipv6Addr::UNSPECIFIED, node.port()).into()
                }
            },
        };
        let snapshot_listener = match self.snapshot_listener_addr.as_deref() {
            Some(address) => resolve("snapshot_listener_addr", address)?[0],
            None => SocketAddr::new(listen.ip(), 0),
        };
        let http = match self.http_addr.as_deref() {
            Some(address) => {
                let listen = resolve("http_addr", address)?[0];
                let (issuer, audience) = (self.http_token_issuer, self.http_token_audience);
                let rules = self.http_token_keys.map(|keys| TokenRules { keys, issuer, audience });
                let tokens = self.http_issuers.unwrap_or_default().into_keys(rules)?;
                let Origins(origins) = self.http_origins.unwrap_or_default();
                Some(HttpConfig { tokens, origins, ..HttpConfig::new(listen, self.http_tls.unwrap_or_default()) })
            }
            None => None,
        };
        let log_dir = self.log_dir.ok_or(ConfigError::Missing("log_dir"))?;
        let load_credentials: Box<dyn FnOnce() -> _> = match issuer {
            Some(issuer) => Box::new(|| Credentials::from_issuer(issuer)),
            None => {
                let files = TlsFiles {
                    ca: self.ca.ok_or(ConfigError::Missing("ca"))?,
                    cert: self.cert.ok_or(ConfigError::Missing("cert"))?,
                    key: self.key.ok_or(ConfigError::Missing("key"))?,
                    crl: self.crl,
                };
                Box::new(move || Credentials::load_with_revocations(&files))
            }
        };
        let default = Tuning::default();
        let max_connections = self.max_connections.unwrap_or(default.max_connections);
        let share_of_connections = (max_connections / 2).max(MIN_SHARE_OF_CONNECTIONS);
        let tuning = Tuning {
            election_timeout_ms: self.election_timeout_ms.unwrap_or(default.election_timeout_ms),
            quiesce: self.quiesce.unwrap_or(default.quiesce),
            drop_idle_after_ms: self.drop_idle_after_ms.unwrap_or(default.drop_idle_after_ms),
            busy_poll: self.busy_poll.unwrap_or(default.busy_poll),
            rollback: self.rollback.unwrap_or(default.rollback),
            guest_threads: self.guest_threads.unwrap_or(default.guest_threads),
            isolation: self.isolation.unwrap_or(default.isolation),
            feature_level: self.feature_level.map_or(default.feature_level, FeatureLevel),
            cache_bytes: self.cache_bytes.unwrap_or(default.cache_bytes),
            max_segment_size: self.max_segment_size.unwrap_or(default.max_segment_size),
            min_free_bytes: self.min_free_bytes.unwrap_or(default.min_free_bytes),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second.unwrap_or(default.snapshot_bytes_per_second),
            snapshot_backup: self.snapshot_backup.unwrap_or(default.snapshot_backup),
            snapshot_backup_count: self.snapshot_backup_count.unwrap_or(default.snapshot_backup_count),
            max_connections,
            max_connections_per_client: self.max_connections_per_client.unwrap_or(share_of_connections),
            http_max_connections: self.http_max_connections.unwrap_or(default.http_max_connections),
            compile_memory_bytes: self.compile_memory_bytes.unwrap_or(default.compile_memory_bytes),
            compile_deadline_ms: self.compile_deadline_ms.unwrap_or(default.compile_deadline_ms),
        };
        tuning.check()?;
        Ok(Config {
            node,
            listen: Listen::Address(listen),
            snapshot_listener: Listen::Address(snapshot_listener),
            snapshot_advertised_addr: self.snapshot_advertised_addr,
            http,
            snapshot_dir: self.snapshot_dir.unwrap_or_else(|| default_snapshot_dir(&log_dir)),
            log_dir,
            credentials: load_credentials().map_err(ConfigError::Tls)?,
            tuning,
            compiler,
            native: BTreeMap::new(),
        })
    }
}

fn keys_of<T: clap::Args>() -> Vec<String> {
    let flags = T::augment_args(clap::Command::new("settings"));
    flags.get_arguments().map(|flag| flag.get_id().to_string()).collect()
}

/// Whether an error is in or below the settings of an endpoint or a webhook. The text might not be TOML, so this guesses
/// from the beginnings of its lines.
fn may_quote_secret(error: &toml::de::Error, text: &str) -> bool {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or(text);
    let mut lines = text.lines().take(1 + before.matches('\n').count());
    lines.any(|line| {
        let key = line.trim_start_matches(|c: char| c.is_whitespace() || "[\"'".contains(c)).to_lowercase();
        key.starts_with("endpoint") || key.starts_with("webhook")
    })
}

/// Suggests a correction for the invalid TOML line at `position`. Usually its value has no quotes, or the wrong kind.
fn suggest_correction(text: &str, position: usize, known: &[String]) -> Option<String> {
    let begin = text.get(..position)?.rfind('\n').map_or(0, |line_feed| line_feed + 1);
    let line = text[begin..].lines().next().filter(|line| toml::from_str::<toml::Table>(line).is_err())?;
    let (key, value) = line.split_once(['=', ':'])?;
    let (key, value) = (key.trim(), value.split_once(" #").map_or(value, |(value, _comment)| value));
    let is_around =
        |c: char| c.is_whitespace() || "\"'`\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}\u{ab}\u{bb},;".contains(c);
    let value = value.trim_matches(is_around);
    // Backslashes are literal inside single quotes.
    let quote = if value.contains('\\') { '\'' } else { '"' };
    known.iter().any(|known| known == key).then(|| format!("\nwrite it like this: {key} = {quote}{value}{quote}"))
}

/// Returns the setting that an unknown key most likely means.
fn most_similar(key: &str, known: Vec<String>) -> Option<String> {
    let similarity = |setting: &String| strsim::normalized_damerau_levenshtein(key, setting);
    let best = known.into_iter().max_by(|one, other| similarity(one).total_cmp(&similarity(other)))?;
    (similarity(&best) >= MIN_SIMILARITY).then_some(best)
}

/// Returns at least one address.
fn resolve(setting: &'static str, address: &str) -> Result<Vec<SocketAddr>, SettingsError> {
    let invalid = |reason: String| ConfigError::Invalid { setting, value: format!("'{address}'"), reason };
    // The resolver takes these for unknown names.
    if address.starts_with(':') && !address.starts_with("::") || address.contains(['/', ' ']) {
        return Err(invalid("write it as host:port, such as 0.0.0.0:7400".to_owned()).into());
    }

    match address.to_socket_addrs().map(Vec::from_iter) {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        Ok(_) => Err(SettingsError::Network(invalid("the name has no address".to_owned()))),
        Err(error) if error.kind() == ErrorKind::InvalidInput => Err(invalid(error.to_string()).into()),
        Err(error) => Err(SettingsError::Network(invalid(error.to_string()))),
    }
}

/// Chooses the listen address, given the non-empty list of addresses that the advertised host resolves to.
///
/// Other nodes might resolve the name differently, since a hosts file often maps the local name to 127.0.1.1. They can
/// also use any of several addresses. In both cases the node listens on all interfaces.
fn listen_address(host: &str, addresses: &[SocketAddr]) -> SocketAddr {
    let first = addresses[0];
    let is_local = host == "localhost" || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok();
    let is_only = addresses.iter().all(|address| *address == first) && !first.ip().is_loopback();
    if is_local || is_only {
        return first;
    }
    let has_ipv6 = addresses.iter().any(SocketAddr::is_ipv6);
    let every: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    SocketAddr::new(every, first.port())
}
