//! Streams of typed events.

use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(target_arch = "wasm32")]
use crate::bindings::zraft::service::context::emit;
use crate::described;
use crate::description::schema::check_public_name;
use crate::description::{Callers, Declaration};
#[cfg(not(target_arch = "wasm32"))]
use crate::testing::host::emit;
use crate::types::type_of;

/// A stream of events of type `T`, which consumers get as JSON. Give it its readers with the statement `stream` of
/// [`describe!`](crate::describe!), as in [the example](super#streams).
pub struct Stream<T> {
    pub(crate) name: &'static str,
    event: PhantomData<fn(T) -> T>,
}

impl<T> fmt::Debug for Stream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stream({})", self.name)
    }
}

impl<T: Serialize + DeserializeOwned> Stream<T> {
    /// Declares a stream. Its name has 1 to 64 ASCII letters, digits, `-`, `_` or `.`, begins with a letter or a digit,
    /// and is not that of a table.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        check_public_name(name);
        Self { name, event: PhantomData }
    }

    /// Adds an event to the stream. This is a write, which is rolled back if the call fails.
    ///
    /// # Panics
    /// Panics if the event cannot be serialized. The call also fails if it is a query or a migration, if the event
    /// exceeds 1 MiB, or if all its events exceed 4 MiB.
    pub fn emit(&self, event: &T) {
        let name = self.name;
        let data = described::write(event, &[]);
        emit(name, &data.unwrap_or_else(|error| panic!("an event of the stream '{name}' cannot be written: {error}")));
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn declaration(&self) -> Declaration {
        Declaration::StreamName(self.name)
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn stream_declaration(&self, readers: Callers) -> Declaration {
        Declaration::Stream(self.name, type_of::<T>, readers)
    }
}
