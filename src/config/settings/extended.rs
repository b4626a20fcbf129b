//! The settings that were added after version 0.2.0. [`Settings`] is public and exhaustive, so it cannot get fields.

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;

use crate::config::ConfigError;
use crate::config::options::NodeOptions;
use crate::config::settings::{Settings, keys_of};
use crate::config::written::{self, in_file};
use crate::types::{NodeAddr, ParseError};

const IO_THREADS: RangeInclusive<usize> = 1..=256;

/// The instances of the largest cache take 32 TiB of address space, a quarter of what a process usually has.
const INSTANCE_CACHE_MIB: RangeInclusive<usize> = 4..=4 << 10;

const STATE_CACHE_MIB: RangeInclusive<usize> = 1..=1 << 20;

/// All settings of `zraft serve`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AllSettings {
    #[command(flatten)]
    pub(crate) base: Settings,
    #[command(flatten)]
    added: AddedSettings,
}

#[derive(Clone, Debug, Default, Deserialize, clap::Args)]
#[serde(default)]
struct AddedSettings {
    /// The advertised addresses of other nodes, separated by commas. A node that starts without peers is ready only once
    /// they have said which clusters count on it [default: none].
    #[arg(long, env = "ZRAFT_SEED_NODES", value_name = "NODES", value_parser = written::parsed::<NodeList>)]
    seed_nodes: Option<NodeList>,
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
}

impl AllSettings {
    /// Like [`Settings::load`].
    pub(crate) fn load(path: &Path) -> Result<Self, ConfigError> {
        let (base, added) = Settings::load_beside(path, &keys_of::<AddedSettings>())?;
        Ok(Self { base, added })
    }

    /// Fills in the settings that are not set from `fallback`.
    pub(crate) fn or(self, fallback: Self) -> Self {
        let added = AddedSettings {
            seed_nodes: self.added.seed_nodes.or(fallback.added.seed_nodes),
            ready_grace_ms: self.added.ready_grace_ms.or(fallback.added.ready_grace_ms),
            io_threads: self.added.io_threads.or(fallback.added.io_threads),
            instance_cache_bytes: self.added.instance_cache_bytes.or(fallback.added.instance_cache_bytes),
            state_cache_bytes: self.added.state_cache_bytes.or(fallback.added.state_cache_bytes),
        };
        Self { base: self.base.or(fallback.base), added }
    }

    /// Validates the settings that are not part of a [`Config`](crate::node::Config).
    pub(crate) fn options(&self) -> Result<NodeOptions, ConfigError> {
        let mut options = NodeOptions::default().archive_targets(self.base.target_locations()?);
        if let Some(NodeList(nodes)) = &self.added.seed_nodes {
            options = options.seed_nodes(nodes.iter().cloned());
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
        Ok(options)
    }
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

/// Addresses, separated by commas or spaces. A file can also have an array of them.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "WrittenList")]
struct NodeList(Vec<NodeAddr>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected addresses, such as [\"10.0.0.1:7400\", \"10.0.0.2:7400\"]")]
enum WrittenList {
    Joined(String),
    Array(Vec<String>),
}

impl FromStr for NodeList {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        words.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl TryFrom<WrittenList> for NodeList {
    type Error = ParseError;

    fn try_from(written: WrittenList) -> Result<Self, ParseError> {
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
