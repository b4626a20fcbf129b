//! Migrations, which build the state from a snapshot in another format.

use serde::de::DeserializeOwned;

use crate::streams::is_equal;
use crate::{Origin, SerdeWriter};

/// Builds the state of the backend `B` from a snapshot with another [`VERSION`](crate::Backend::VERSION). A backend
/// lists these in [`MIGRATIONS`](crate::Backend::MIGRATIONS):
///
/// ```
/// # use zraft_backend::testing::{Cluster, Fixture};
/// # use zraft_backend::{Apply, Backend, Bincode, Migration, Query};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Till {
///     cents: u64,
/// }
///
/// /// The state of "till 1".
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct FirstTill {
///     euros: u64,
/// }
///
/// impl Backend for Till {
///     const VERSION: &str = "till 2";
///     const MIGRATIONS: &[(&str, Migration<Self>)] = &[("till 1", |old, _| {
///         let FirstTill { euros } = old.decode()?;
///         Ok(Self { cents: euros.checked_mul(100).ok_or("the till is too full")? })
///     })];
/// #   type Codec = Bincode;
/// #   type Command = ();
/// #   type Query = ();
/// #   type Reply = ();
/// #   fn init(_config: &[u8]) -> Result<Self, String> {
/// #       Ok(Self { cents: 0 })
/// #   }
/// #   fn apply(&mut self, (): (), _at: &mut Apply) -> Result<(), String> {
/// #       Ok(())
/// #   }
/// #   fn query(&self, (): (), _at: &mut Query) -> Result<(), String> {
/// #       Ok(())
/// #   }
/// }
///
/// let cluster = Cluster::<Till>::upgrade_from(Fixture::new("till 1", &FirstTill { euros: 3 })).unwrap();
/// assert_eq!(cluster.state().cents, 300);
/// ```
///
/// The second argument has the cluster's configuration, and the data of `zraft upgrade --migrate`. Every replica runs
/// the migration, so it must be deterministic. If it returns an error, the cluster keeps its old build.
pub type Migration<B> = fn(OldState, &Origin) -> Result<B, String>;

/// The snapshot that a [`Migration`] starts from.
#[derive(Debug)]
pub struct OldState(pub(super) SerdeWriter);

impl OldState {
    /// Decodes the snapshot as the serde type that the old build had as its state, and frees it while doing so. Both
    /// encodings of snapshots are recognized, unless this build lacks the feature `self-describing`.
    ///
    /// # Errors
    /// Returns an error if it is not a snapshot of a `T`.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, String> {
        self.0.finish()
    }
}

/// Panics if a migration could never run, because its author has forgotten to change the version.
#[doc(hidden)]
pub const fn check_migrations<B>(version: &str, mut migrations: &[(&str, Migration<B>)]) {
    while let [(from, _), later @ ..] = migrations {
        assert!(
            !is_equal(from.as_bytes(), version.as_bytes()),
            "`MIGRATIONS` lists the backend's own version: give the new format a new `VERSION`"
        );
        migrations = later;
    }
}
