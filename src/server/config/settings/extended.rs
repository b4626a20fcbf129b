//! The settings that were added after version 0.2.0. [`Settings`] is public and exhaustive, so it cannot get fields.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::mem::take;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;

use crate::server::config::options::NodeOptions;
use crate::server::config::settings::{Settings, keys_of};
use crate::server::config::written::{self, in_file};
use crate::server::config::{Config, ConfigError, SettingsError};
use crate::server::outbound::{EndpointSettings, Endpoints, OneOrMany, WebhookSettings};
use crate::transport::IssuerFiles;
use crate::types::NodeAddr;
use crate::wasm::Compiler;

/// The settings that have no flag.
const TABLES: [&str; 2] = ["endpoints", "webhooks"];

const MAX_ZONE_BYTES: usize = 63;

const IO_THREADS: RangeInclusive<usize> = 1..=256;

/// The instances of the largest cache take 32 TiB of address space, a quarter of what a process usually has.
const INSTANCE_CACHE_MIB: RangeInclusive<usize> = 4..=4 << 10;

const STATE_CACHE_MIB: RangeInclusive<usize> = 1..=1 << 20;

const MEMORY_LIMIT_MIB: RangeInclusive<usize> = 16..=1 << 26;

/// All settings of `zraft serve`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AllSettings {
    #[command(flatten)]
    pub(crate) base: Settings,
    #[command(flatten)]
    added: AddedSettings,
    /// Only a file has them.
    #[arg(skip)]
    endpoints: Option<Endpoints>,
    /// What is probably a mistake in the file.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, clap::Args)]
#[serde(default)]
struct AddedSettings {
    /// Some nodes of the fleet that this one joins, separated by commas: advertised addresses, or a DNS name that several
    /// share [default: none].
    #[arg(long, env = "ZRAFT_SEED_NODES", value_name = "NODES", value_parser = written::parsed::<List<NodeAddr>>)]
    seed_nodes: Option<List<NodeAddr>>,
    /// The part of the infrastructure that can fail together with this node [default: a zone of its own].
    #[arg(long, env = "ZRAFT_ZONE", value_name = "NAME", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    zone: Option<String>,
    /// The file from `zraft cert issuer`, with which the node signs its own certificate, unless that of `cert` exists.
    #[arg(long, env = "ZRAFT_ISSUER", value_name = "FILE", value_parser = written::path_parser())]
    #[serde(deserialize_with = "in_file::path")]
    issuer: Option<PathBuf>,
    /// Further host names and IP addresses for that certificate, separated by commas [default: none].
    #[arg(long, env = "ZRAFT_CERT_HOSTS", value_name = "HOSTS", value_parser = written::parsed::<List<String>>)]
    cert_hosts: Option<List<String>>,
    /// How long a node that starts without peers waits for leaders to reach it [default: 10000].
    #[arg(long, env = "ZRAFT_READY_GRACE_MS", value_name = "MS", value_parser = written::millis::<u64>)]
    #[serde(deserialize_with = "in_file::millis")]
    ready_grace_ms: Option<u64>,
    /// The threads for QUIC and HTTP [default: 1 for up to four CPUs, and otherwise half of the CPUs, up to 16].
    #[arg(long, env = "ZRAFT_IO_THREADS", value_name = "COUNT", value_parser = written::number::<usize>)]
    #[serde(deserialize_with = "in_file::number")]
    io_threads: Option<usize>,
    /// The memory for the idle instances of all services [default: 128MiB].
    #[arg(long, env = "ZRAFT_INSTANCE_CACHE_BYTES", value_name = "BYTES", value_parser = written::size::<usize>)]
    #[serde(deserialize_with = "in_file::size")]
    instance_cache_bytes: Option<usize>,
    /// The memory in which each service caches the pages of its state [default: 32MiB].
    #[arg(long, env = "ZRAFT_STATE_CACHE_BYTES", value_name = "BYTES", value_parser = written::size::<usize>)]
    #[serde(deserialize_with = "in_file::size")]
    state_cache_bytes: Option<usize>,
    /// The memory that the node may use; 0 for no limit [default: the limit of its cgroup, or the machine's memory].
    #[arg(long, env = "ZRAFT_MEMORY_LIMIT_BYTES", value_name = "BYTES", value_parser = written::size::<usize>)]
    #[serde(deserialize_with = "in_file::size")]
    memory_limit_bytes: Option<usize>,
    /// The TCP address for tunnels, which serve clients that cannot use UDP [default: none].
    #[arg(long, env = "ZRAFT_TUNNEL_LISTEN", value_name = "IP:PORT", value_parser = written::parsed::<String>)]
    #[serde(deserialize_with = "in_file::parsed")]
    tunnel_listen: Option<String>,
    #[arg(skip)]
    endpoints: BTreeMap<String, OneOrMany<EndpointSettings>>,
    #[arg(skip)]
    webhooks: BTreeMap<String, OneOrMany<WebhookSettings>>,
}

impl AllSettings {
    /// Like [`Settings::load`].
    pub(crate) fn load(path: &Path) -> Result<Self, ConfigError> {
        let keys = [keys_of::<AddedSettings>(), TABLES.map(str::to_owned).to_vec()].concat();
        let (base, mut added, warnings): (_, AddedSettings, _) = Settings::load_beside(path, &keys)?;
        if let Some(issuer) = &mut added.issuer {
            let invalid = |reason| ConfigError::Parse { path: path.to_owned(), reason: format!("issuer: {reason}") };
            *issuer = written::path_in(path.parent().unwrap_or(Path::new("")), issuer).map_err(invalid)?;
        }
        let dir = std::path::absolute(path).ok().and_then(|path| Some(path.parent()?.to_owned())).unwrap_or_default();
        let endpoints = Endpoints::new(take(&mut added.endpoints), take(&mut added.webhooks), &dir, None);
        let endpoints = endpoints.map_err(|reason| ConfigError::Parse { path: path.to_owned(), reason })?;
        Ok(Self { base, added, endpoints: Some(endpoints), warnings })
    }

    /// Fills in the settings that are not set from `fallback`.
    pub(crate) fn or(self, fallback: Self) -> Self {
        let added = AddedSettings {
            seed_nodes: self.added.seed_nodes.or(fallback.added.seed_nodes),
            zone: self.added.zone.or(fallback.added.zone),
            issuer: self.added.issuer.or(fallback.added.issuer),
            cert_hosts: self.added.cert_hosts.or(fallback.added.cert_hosts),
            ready_grace_ms: self.added.ready_grace_ms.or(fallback.added.ready_grace_ms),
            io_threads: self.added.io_threads.or(fallback.added.io_threads),
            instance_cache_bytes: self.added.instance_cache_bytes.or(fallback.added.instance_cache_bytes),
            state_cache_bytes: self.added.state_cache_bytes.or(fallback.added.state_cache_bytes),
            memory_limit_bytes: self.added.memory_limit_bytes.or(fallback.added.memory_limit_bytes),
            tunnel_listen: self.added.tunnel_listen.or(fallback.added.tunnel_listen),
            ..AddedSettings::default()
        };
        let warnings = [self.warnings, fallback.warnings].concat();
        Self { base: self.base.or(fallback.base), added, endpoints: self.endpoints.or(fallback.endpoints), warnings }
    }

    /// Like [`Settings::into_config`].
    pub(crate) fn into_config(self, compiler: Compiler) -> Result<Config, SettingsError> {
        let Self { mut base, added, .. } = self;
        let has_certificate = base.cert.as_ref().is_some_and(|cert| cert.exists());
        // The packages name both files, and an error is about the one that the operator is more likely to mean.
        let issuer = added.issuer.filter(|issuer| !has_certificate && (base.cert.is_none() || issuer.exists()));
        let Some(issuer) = issuer else { return base.into_config_with(compiler, None) };

        let node = match (base.node.clone(), added.seed_nodes) {
            (Some(node), _) => node,
            (None, Some(List(seeds))) if !seeds.is_empty() => address_towards(&seeds, resolve)?,
            (None, _) => return Err(ConfigError::Missing("node").into()),
        };
        base.node = Some(node.clone());
        let hosts = added.cert_hosts.map(|List(hosts)| hosts).unwrap_or_default();
        let files = IssuerFiles { issuer, ca: base.ca.clone(), crl: base.crl.clone(), node, hosts };
        base.into_config_with(compiler, Some(files))
    }

    /// Validates the settings that are not part of a [`Config`].
    pub(crate) fn options(&self) -> Result<NodeOptions, ConfigError> {
        let mut options = NodeOptions::default().archive_targets(self.base.target_locations()?);
        options = options.endpoints(self.endpoints.clone().unwrap_or_default());
        if let Some(List(nodes)) = &self.added.seed_nodes {
            options = options.seed_nodes(nodes.iter().cloned());
        }
        if let Some(zone) = &self.added.zone {
            options = options.zone(check_zone(zone)?);
        }
        if let Some(grace_ms) = self.added.ready_grace_ms {
            options = options.ready_grace(Duration::from_millis(grace_ms));
        }
        if let Some(count) = self.added.io_threads {
            options = options.io_threads(check_io_threads(count)?);
        }
        if let Some(bytes) = self.added.instance_cache_bytes {
            options = options.instance_cache_bytes(check_size("instance_cache_bytes", bytes, INSTANCE_CACHE_MIB)?);
        }
        if let Some(bytes) = self.added.state_cache_bytes {
            options = options.state_cache_bytes(check_size("state_cache_bytes", bytes, STATE_CACHE_MIB)?);
        }
        if let Some(bytes) = self.added.memory_limit_bytes {
            if bytes > 0 {
                check_size("memory_limit_bytes", bytes, MEMORY_LIMIT_MIB)?;
            }
            options = options.memory_limit_bytes(bytes as u64);
        }
        if let Some(address) = &self.added.tunnel_listen {
            options = options.tunnel_listen(super::resolve("tunnel_listen", address)?[0]);
        }
        Ok(options)
    }
}

/// The address that this machine uses to reach a seed node, with that node's port.
fn address_towards(
    seeds: &[NodeAddr],
    resolve: impl Fn(&NodeAddr) -> io::Result<Vec<SocketAddr>>,
) -> Result<NodeAddr, SettingsError> {
    let mut failures = Vec::new();
    for seed in seeds {
        match resolve(seed) {
            Ok(addresses) => {
                for address in addresses {
                    if !failures.is_empty() && is_own_host_name(seed, address) {
                        failures.push(format!("{seed}: it resolves to the loopback address {}", address.ip()));
                        continue;
                    }
                    match source_address(address) {
                        Ok(own) => return Ok(own),
                        Err(error) => failures.push(format!("{address}: {error}")),
                    }
                }
            }
            Err(error) => failures.push(format!("{seed}: {error}")),
        }
    }

    Err(SettingsError::Network(ConfigError::Invalid {
        setting: "node",
        value: "derived from the route to a seed node".to_owned(),
        reason: format!("{}; try again once the network is up, or set 'node'", failures.join("; ")),
    }))
}

fn resolve(seed: &NodeAddr) -> io::Result<Vec<SocketAddr>> {
    Ok(seed.as_str().to_socket_addrs()?.collect())
}

/// Debian maps a machine's own name to 127.0.1.1. It is then the only seed that resolves before DNS works, and must not
/// stand in for those that have failed.
fn is_own_host_name(seed: &NodeAddr, address: SocketAddr) -> bool {
    address.ip() == Ipv4Addr::new(127, 0, 1, 1) && seed.host().parse::<IpAddr>().is_err()
}

fn source_address(seed: SocketAddr) -> io::Result<NodeAddr> {
    let any: IpAddr = if seed.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // This only chooses a route, and sends nothing.
    socket.connect(seed)?;
    SocketAddr::new(socket.local_addr()?.ip(), seed.port()).to_string().parse().map_err(io::Error::other)
}

fn check_zone(zone: &str) -> Result<&str, ConfigError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    if zone.len() <= MAX_ZONE_BYTES && zone.chars().all(is_allowed) {
        return Ok(zone);
    }
    let reason = format!("use up to {MAX_ZONE_BYTES} letters, digits, '-', '_', '.' or '/'");
    Err(ConfigError::Invalid { setting: "zone", value: format!("{zone:?}"), reason })
}

fn check_io_threads(count: usize) -> Result<NonZeroUsize, ConfigError> {
    NonZeroUsize::new(count).filter(|_| IO_THREADS.contains(&count)).ok_or_else(|| {
        let reason = format!("it must be from {} to {}", IO_THREADS.start(), IO_THREADS.end());
        ConfigError::Invalid { setting: "io_threads", value: count.to_string(), reason }
    })
}

fn check_size(setting: &'static str, bytes: usize, mebibytes: RangeInclusive<usize>) -> Result<usize, ConfigError> {
    let (least, most) = mebibytes.into_inner();
    if (least << 20..=most << 20).contains(&bytes) {
        return Ok(bytes);
    }
    let reason = format!("it must be from {least}MiB to {}GiB", most >> 10);
    Err(ConfigError::Invalid { setting, value: bytes.to_string(), reason })
}

/// Items, separated by commas or spaces. A file can also have an array of them.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "WrittenList", bound = "T: FromStr<Err: Display>")]
struct List<T>(Vec<T>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected addresses, such as [\"10.0.0.1:7400\", \"10.0.0.2:7400\"]")]
enum WrittenList {
    Joined(String),
    Array(Vec<String>),
}

impl<T: FromStr> FromStr for List<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        words.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl<T: FromStr> TryFrom<WrittenList> for List<T> {
    type Error = T::Err;

    fn try_from(written: WrittenList) -> Result<Self, T::Err> {
        match written {
            WrittenList::Joined(text) => text.parse(),
            WrittenList::Array(items) => items.join(",").parse(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<NodeOptions, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        AllSettings::load(file.path())?.options()
    }

    #[test]
    fn the_own_host_name_does_not_stand_in_for_seeds_that_cannot_be_resolved() {
        let seeds = ["other:7400", "own:7400"].map(|seed| seed.parse().unwrap());
        let without_dns = |seed: &NodeAddr| match seed.host() {
            "own" => Ok(vec!["127.0.1.1:7400".parse().unwrap()]),
            _ => Err(io::Error::other("DNS is down")),
        };

        let error = address_towards(&seeds, without_dns).unwrap_err().to_string();
        assert!(error.contains("DNS is down") && error.contains("loopback"), "{error}");
    }

    #[test]
    fn a_setting_below_a_table_is_an_error() {
        for (text, expected) in [
            ("[archive_targets]\nnas = '/'\ncrl = 'crl.pem'", "`crl` is inside the table [archive_targets]"),
            ("[archive_targets]\nseed_nodes = ['a:1']", "`seed_nodes` is inside"),
            ("[archive_targets]\nretention = '30d'", "zraft archive on"),
            ("[archive_targets]\nregion = 'eu'", "region=NAME"),
            ("[http_issuers.a]\nca = 'ca.pem'\nquiesce = false", "`quiesce` is inside the table [http_issuers.a]"),
            ("[http_issuers.a.required_claims]\ncrl = 'crl.pem'", "as \"/crl\""),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_target_that_is_no_directory_gets_a_warning() {
        let warnings = |target| load(&format!("archive_targets.nas = '{target}'")).unwrap().target_warnings().concat();
        assert_eq!(["/", "s3://bucket"].map(warnings), ["", ""]);
        assert!(warnings("/dev/null").contains("create or mount it"));
        assert!(
            ["s3:/backups/zraft", "s3:backups", "nas01:/export"].map(warnings).iter().all(|it| it.contains("s3://"))
        );
    }

    #[test]
    fn threads_and_caches_have_limits() {
        let options = load("io_threads = 8\ninstance_cache_bytes = '1GiB'\nstate_cache_bytes = '2MiB'").unwrap();
        assert_eq!(options.io_threads.get(), 8);
        assert_eq!((options.instance_cache_bytes, options.state_cache_bytes), (1 << 30, 2 << 20));
        for (text, expected) in [
            ("io_threads = 0", "from 1 to 256"),
            ("io_threads = 257", "from 1 to 256"),
            ("instance_cache_bytes = '5GiB'", "from 4MiB to 4GiB"),
            ("memory_limit_bytes = 512", "from 16MiB"),
            ("state_cache_bytes = 64", "from 1MiB"),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn added_settings_share_the_file_with_the_others() {
        for seeds in [r#"["a:1", "b:2"]"#, r#""a:1, b:2""#] {
            let options = load(&format!("quiesce = false\nseed_nodes = {seeds}\nready_grace_ms = '2s'")).unwrap();
            assert_eq!(options.seed_nodes, ["a:1", "b:2"].map(|node| node.parse().unwrap()).into());
            assert_eq!(options.ready_grace, Duration::from_secs(2));
        }
        for (text, expected) in [
            ("quiesce = true\nseed_nodes = ['a']", "line 2"),
            ("seed_nodes = []\nquiesce = 7", "line 2"),
            ("sed_nodes = []", "seed_nodes"),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
