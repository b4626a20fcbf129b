//! The trait that a backend implements.

mod migration;
mod restore;

use crate::{Apply, Decode, Encode, Origin, Query, Readers, Snapshot};
pub use migration::{Migration, OldState, check_migrations};
pub(crate) use restore::Restore;

/// A replicated state machine. The implementing type is the state.
///
/// With the feature `calls`, you can derive it. Implement it yourself for messages in another format:
///
/// ```
/// use zraft_backend::{Apply, Backend, Bincode, Query};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Counter {
///     sum: i64,
/// }
///
/// impl Backend for Counter {
///     const VERSION: &str = "counter 2";
///     type Codec = Bincode;
///     type Command = i64;
///     type Query = ();
///     type Reply = i64;
///
///     fn init(_config: &[u8]) -> Result<Self, String> {
///         Ok(Counter { sum: 0 })
///     }
///
///     fn apply(&mut self, by: i64, _at: &mut Apply) -> Result<i64, String> {
///         self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
///         Ok(self.sum)
///     }
///
///     fn query(&self, (): (), _at: &mut Query) -> Result<i64, String> {
///         Ok(self.sum)
///     }
/// }
///
/// zraft_backend::export!(Counter);
/// ```
///
/// Types that implement serde's `Serialize` and `Deserialize` implement [`Snapshot`] automatically. For a large state,
/// implement [`Snapshot`] yourself instead of the serde traits.
pub trait Backend: Snapshot {
    /// Identifies the snapshot format. Change it whenever older snapshots would be misread.
    const VERSION: &'static str;

    /// The other versions whose snapshots this backend can take over, each with the function that converts the state.
    /// There are none by default. [`Migration`] has an example.
    ///
    /// Snapshots with the backend's own [`VERSION`](Self::VERSION) never pass through a migration.
    const MIGRATIONS: &'static [(&'static str, Migration<Self>)] = &[];

    /// Whether nodes refuse an upgrade to this build that would drop stored fields, or change values although the
    /// [`VERSION`](Self::VERSION) is the same. `zraft upgrade --drop NAME` consents to each such loss. If this is
    /// false, the command warns instead, and asks at a terminal. New projects set it to true.
    ///
    /// Nodes cannot check snapshots in bincode, or in a format of your own.
    const STRICT_UPGRADES: bool = false;

    /// Whether [`Cluster::check`](crate::testing::Cluster::check) and `zraft component check` fail if a refusal changes the
    /// state, an answer changes without its keys, or ephemeral data outlives its session. If this is false, they warn.
    /// New projects set it to true.
    const STRICT_CHECKS: bool = false;

    /// The name of each stream of events, and its readers. There are none by default. [`Readers`] has an example.
    ///
    /// A backend has up to 64 streams. A name has 1 to 64 ASCII letters, digits, `-`, `_` or `.`, and begins with a
    /// letter or a digit.
    const STREAMS: &'static [(&'static str, Readers)] = &[];

    /// The encoding of messages: [`Bincode`](crate::Bincode), `Json` (feature `json`), or [`Raw`](crate::Raw) for plain
    /// bytes.
    type Codec: Decode<Self::Command> + Decode<Self::Query> + Encode<Self::Reply>;
    /// A command, which may change the state.
    type Command;
    /// A query, which reads the state.
    type Query;
    /// The reply to a command or a query.
    type Reply;

    /// Returns the initial state of a new cluster. `config` is the configuration that the cluster is created with.
    ///
    /// # Errors
    /// Return an error if `config` is invalid. The cluster is then not created.
    fn init(config: &[u8]) -> Result<Self, String>;

    /// Applies a command. If it is ephemeral, the data that it writes belongs to the session [`Apply::session`].
    ///
    /// # Errors
    /// Return an error to refuse the command. The client receives it. Nothing is undone, so refuse before you change the
    /// state, or call [`Apply::keep_changes`].
    fn apply(&mut self, command: Self::Command, at: &mut Apply) -> Result<Self::Reply, String>;

    /// Answers a query.
    ///
    /// # Errors
    /// Return an error to refuse the query. The client receives it.
    fn query(&self, query: Self::Query, at: &mut Query) -> Result<Self::Reply, String>;

    /// Removes the data of a session that has ended. Does nothing by default.
    ///
    /// Its fuel grows with the state, and it may emit 8 MiB. If it fails, the cluster calls it again after an upgrade or a
    /// change of budgets.
    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        let _ = (session, at);
    }

    /// Checks whether this backend can restore a snapshot, before the snapshot is read. The default accepts only
    /// snapshots with the same [`VERSION`](Self::VERSION), or with one in [`MIGRATIONS`](Self::MIGRATIONS).
    ///
    /// # Errors
    /// Return an error that explains why the snapshot cannot be restored.
    fn accept(origin: &Origin) -> Result<(), String> {
        if origin.version == Self::VERSION || Self::MIGRATIONS.iter().any(|(from, _)| *from == origin.version) {
            return Ok(());
        }
        Err(format!("the snapshot's format is '{}' and this backend reads '{}'", origin.version, Self::VERSION))
    }
}
