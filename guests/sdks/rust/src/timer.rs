//! Timers with typed data.

use std::fmt::{self, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::description::{Declaration, TimerSource};
use crate::types::type_of;
use crate::{context, described};

/// A named family of timers, each with an ID and data of type `T`.
///
/// When a timer is due, the cluster calls the `timer` function of the `zraft:service/events` interface, which the
/// service's world must export. In that function, use [`due`](Self::due) to check whether the timer belongs to this
/// family:
///
/// ```
/// use zraft_service::{Table, Timer, context};
///
/// zraft_service::describe! {
///     const MESSAGES: Table<u64, String> = Table::new("messages");
///     const REMINDERS: Timer<String> = Timer::new("remind");
///
///     command remind: users;
/// }
///
/// fn remind(text: String, at_ms: u64) -> u64 {
///     let id = context::next_id();
///     REMINDERS.set(id, at_ms, &text);
///     id
/// }
///
/// // In a service, this is a function of the trait `exports::zraft::service::events::Guest`.
/// fn timer(name: String, data: Vec<u8>) {
///     if let Some(text) = REMINDERS.due(&name, &data) {
///         MESSAGES.insert(context::next_id(), &text);
///     }
/// }
/// # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION).on_timer(timer);
/// # let at_ms = cluster.now_ms() + 50;
/// # cluster.run(|| ["tea", "cake"].map(|text| remind(text.to_owned(), at_ms)));
/// # cluster.wait_ms(49);
/// # assert_eq!(cluster.query(|| MESSAGES.first()), None);
/// # cluster.wait_ms(1);
/// # assert_eq!(cluster.query(|| MESSAGES.iter().map(|(_, text)| text).collect::<Vec<_>>()), ["tea", "cake"]);
/// ```
///
/// If `timer` panics or exceeds a limit, its writes are rolled back. The cluster retries it after 1 s, 2 s, 4 s and so
/// on, with at most 5 minutes between attempts, and immediately after an upgrade. Setting or cancelling the timer ends
/// the retries.
pub struct Timer<T> {
    name: &'static str,
    data: std::marker::PhantomData<fn(T) -> T>,
}

impl<T> fmt::Debug for Timer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timer({})", self.name)
    }
}

impl<T: Serialize + DeserializeOwned> Timer<T> {
    /// Declares a family of timers with the given name.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, data: std::marker::PhantomData }
    }

    /// Schedules a timer for `at_ms`, in milliseconds since the Unix epoch. Replaces any timer of this family with the
    /// same ID.
    ///
    /// # Panics
    /// Panics if the data cannot be serialized.
    pub fn set(&self, id: impl Display, at_ms: u64, data: &T) {
        let data = described::write(data, &[]);
        let data =
            data.unwrap_or_else(|error| panic!("the data of a timer '{}' cannot be written: {error}", self.name));
        context::set_timer(&self.named(id), at_ms, &data);
    }

    /// Removes a timer, if it exists.
    pub fn cancel(&self, id: impl Display) {
        context::cancel_timer(&self.named(id));
    }

    /// Decodes the data of a due timer. Returns `None` if the timer belongs to a different family.
    ///
    /// # Panics
    /// Panics if the data cannot be decoded as a `T`.
    #[must_use]
    pub fn due(&self, name: &str, data: &[u8]) -> Option<T> {
        due_data(self.name, name, data)
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn declaration(&self) -> Declaration {
        Declaration::Timer(self.name, type_of::<T>, check_data::<T>, TimerSource::Service)
    }

    fn named(&self, id: impl Display) -> String {
        format!("{}/{id}", self.name)
    }
}

/// Decodes the data of a timer, if it is of the given kind.
pub(crate) fn due_data<T: DeserializeOwned>(kind: &str, name: &str, data: &[u8]) -> Option<T> {
    name.strip_prefix(kind)?.strip_prefix('/')?;
    let data = described::read(data);
    Some(data.unwrap_or_else(|error| panic!("the data of the timer '{name}' cannot be read: {error}")))
}

/// Says why the data of a timer is no `T`.
pub(crate) fn check_data<T: DeserializeOwned>(data: &[u8]) -> Result<(), String> {
    described::read::<T>(data).map(drop).map_err(|error| error.to_string())
}
