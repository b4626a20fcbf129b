//! What the clients from `zraft generate rust` are built on.
//!
//! Such a client has a method for each function of its service. The method returns a [`Command`] or a [`Query`], which
//! runs when it is awaited. Values travel by the names of their fields, so a client keeps working after an upgrade that
//! adds a field to a result, or an optional argument.

mod calls;
mod error;
#[doc(hidden)]
pub mod values;

pub use calls::{Caller, Command, LiveQuery, Query};
pub use error::FunctionError;
pub use values::{FromJson, ToJson};
