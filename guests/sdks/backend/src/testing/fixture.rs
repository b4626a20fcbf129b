//! Snapshots of other builds, from which the test cluster can start.

use std::path::Path;
use std::{fs, io};

use super::snapshots::{restore, written};
use crate::codec::STANDARD;
use crate::{Backend, Origin, Snapshot};

/// The prefix of a fixture's file. Users commit these files, so their format must never change.
const MAGIC: &[u8] = b"zraft fixture 1\n";

/// The time of the first entry: a day in 2026.
pub(super) const START_MS: u64 = 1_780_000_000_000;

/// The log index of a made-up state. Backends use indexes as IDs, which must not collide with those in that state.
const MADE_UP_INDEX: u64 = 1_000_000;

/// A cluster as an earlier build has left it, for [`Cluster::upgrade_from`](super::Cluster::upgrade_from): the snapshot
/// with its version, the configuration, the log index and the time. It has no triggers, events or owners of sessions.
///
/// Create one from a value with [`new`](Self::new). Or [`save`](Self::save) the
/// [`Cluster::fixture`](super::Cluster::fixture) of a test before you change the state's type, and commit the file. That
/// also finds mistakes in your copy of the old type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fixture {
    pub(super) version: String,
    pub(super) config: Vec<u8>,
    /// The argument of the upgrade.
    pub(super) migration: Vec<u8>,
    pub(super) index: u64,
    pub(super) time_ms: u64,
    pub(super) snapshot: Vec<u8>,
}

impl Fixture {
    /// Takes a snapshot of the state of a build with this [`VERSION`](Backend::VERSION). The configuration is empty,
    /// and the log index is 1,000,000.
    #[must_use]
    pub fn new(version: &str, state: &impl Snapshot) -> Self {
        Self {
            version: version.to_owned(),
            config: Vec::new(),
            migration: Vec::new(),
            index: MADE_UP_INDEX,
            time_ms: START_MS,
            snapshot: written(state),
        }
    }

    /// Sets the cluster's configuration.
    #[must_use]
    pub fn with_config(self, config: &[u8]) -> Self {
        Self { config: config.to_vec(), ..self }
    }

    /// Sets the data of `zraft upgrade --migrate`, which is empty by default. It is not saved.
    #[must_use]
    pub fn with_migration(self, data: &[u8]) -> Self {
        Self { migration: data.to_vec(), ..self }
    }

    /// Writes the fixture to a file, or replaces it.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written.
    pub fn save(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let header = (&self.version, &self.config, self.index, self.time_ms);
        let header = bincode::serde::encode_to_vec(header, STANDARD).expect("strings and numbers can be encoded");
        fs::write(path, [MAGIC, &header, &self.snapshot].concat())
    }

    /// Reads a file that [`save`](Self::save) has written.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or is not a fixture.
    pub fn load(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::parse(&fs::read(path)?)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file was not written by `Fixture::save`"))
    }

    fn parse(file: &[u8]) -> Option<Self> {
        let rest = file.strip_prefix(MAGIC)?;
        // Borrowing allocates nothing for a damaged length.
        let ((version, config, index, time_ms), header_bytes) =
            bincode::borrow_decode_from_slice::<(&str, &[u8], u64, u64), _>(rest, STANDARD).ok()?;
        let snapshot = rest[header_bytes..].to_vec();
        Some(Self {
            version: version.to_owned(),
            config: config.to_vec(),
            migration: Vec::new(),
            index,
            time_ms,
            snapshot,
        })
    }

    /// Hands the snapshot to `B`, with the calls that a node makes for an upgrade.
    pub(super) fn hand_over<B: Backend>(&self) -> Result<B, String> {
        B::init(&self.config)?;

        let Self { version, config, migration, snapshot, .. } = self;
        let origin = Origin { version: version.clone(), config: config.clone(), migration: Some(migration.clone()) };
        restore(origin, snapshot)
    }
}
