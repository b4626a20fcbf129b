//! Timers, which let a backend act at a given time without a command.

#[doc(hidden)]
pub mod unexported;

use crate::{Apply, Backend};

/// A [`Backend`] that acts at given times. Pass `timers` to [`export!`](crate::export!), or zraft never calls these
/// methods:
///
/// ```
/// # use std::collections::BTreeSet;
/// # use zraft_backend::{Backend, Bincode, Query};
/// # use zraft_backend::testing::Cluster;
/// use zraft_backend::{Apply, Timers};
///
/// const MAX_EXPIRED_PER_CALL: usize = 100;
///
/// /// Notes, ordered by their expiry time.
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Notes(BTreeSet<(u64, String)>);
///
/// impl Timers for Notes {
///     fn next_due_ms(&self) -> Option<u64> {
///         self.0.first().map(|(end_ms, _)| *end_ms)
///     }
///
///     fn due(&mut self, at: &mut Apply) {
///         for _ in 0..MAX_EXPIRED_PER_CALL {
///             if self.next_due_ms().is_none_or(|end_ms| end_ms > at.time_ms()) {
///                 break;
///             }
///             self.0.pop_first();
///             at.made_progress();
///         }
///     }
/// }
///
/// zraft_backend::export!(Notes, timers);
/// # impl Backend for Notes {
/// #     const VERSION: &str = "notes 1";
/// #     type Codec = Bincode;
/// #     type Command = String;
/// #     type Query = ();
/// #     type Reply = u64;
/// #     fn init(_config: &[u8]) -> Result<Self, String> {
/// #         Ok(Notes(BTreeSet::new()))
/// #     }
/// #     fn apply(&mut self, note: String, at: &mut Apply) -> Result<u64, String> {
/// #         self.0.insert((at.time_ms() + 60_000, note));
/// #         self.query((), &mut Query::default())
/// #     }
/// #     fn query(&self, _: (), _at: &mut Query) -> Result<u64, String> {
/// #         Ok(self.0.len() as u64)
/// #     }
/// # }
/// # let mut cluster = Cluster::<Notes>::start(b"").unwrap().with_timers();
/// # assert_eq!(cluster.write(&"milk".to_owned()), Ok(1));
/// # cluster.wait_ms(59_999);
/// # assert_eq!(cluster.query(&()), Ok(1));
/// # cluster.wait_ms(1);
/// # assert_eq!(cluster.query(&()), Ok(0));
/// # cluster.check();
/// ```
///
/// Test timers with [`Cluster::with_timers`](crate::testing::Cluster::with_timers). Timers do not fire while the
/// cluster has nodes that are too old to support them.
pub trait Timers: Backend {
    /// Returns the next deadline, in milliseconds since the Unix epoch. zraft calls this after every call that might
    /// have changed it.
    fn next_due_ms(&self) -> Option<u64>;

    /// Performs some of the work that is due at [`Apply::time_ms`]. zraft calls this again for as long as the deadline
    /// is in the past, and applies commands in between.
    ///
    /// Do a bounded amount of work in each call. Any number of timers can be due at once, for example after an outage,
    /// and a call that exceeds its fuel or emits more than 1 MiB is undone and never gets further. Call
    /// [`Apply::made_progress`] for the work: after 1,000 calls in a row that show no progress and leave the deadline
    /// unchanged, zraft delays the next one.
    ///
    /// A command can overtake a timer that is due. If it must not see what is overdue, compare [`Apply::time_ms`] with
    /// the deadline of the items that it touches. Do not call this method from [`Backend::apply`].
    fn due(&mut self, at: &mut Apply);
}
