//! What the statements of [`describe!`](crate::describe!) expand to.

use super::function::{Callers, FunctionKind, Migrate};
use super::schema::TableSchema;
use super::timer::TimerSource;
use crate::types::Type;

/// One thing that a service declares.
#[derive(Clone, Copy)]
pub enum Declaration {
    /// A table and its name.
    Table(&'static str, &'static dyn AnyTable),
    /// The name of an index. Its table describes it.
    Index(&'static str),
    /// The name of a kind of timer, a function that returns the type of its data, one that tries to read such data, and
    /// who sets it.
    Timer(&'static str, fn() -> Type, fn(&[u8]) -> Result<(), String>, TimerSource),
    /// The name of a stream. The statement `stream` describes it.
    StreamName(&'static str),
    /// The name of a stream, a function that returns the type of its events, and its readers.
    Stream(&'static str, fn() -> Type, Callers),
    /// The name of a table, and the readers of its changes.
    Changes(&'static str, Callers),
    /// A function by its Rust name.
    Function(&'static str, FunctionKind, Callers),
    /// A claim that the service reads.
    Claim(&'static str),
    /// The service writes keys outside its tables.
    Raw,
    /// A migration and its name.
    Migration(&'static str, Migrate),
}

/// A table without its Rust types. Keys are encoded, without the name of the table or the index.
pub trait AnyTable {
    /// Describes the table and its indexes.
    fn schema(&self) -> TableSchema;

    /// Returns a stored row of any version in the current version.
    fn convert(&self, row: &[u8]) -> Vec<u8>;

    /// Panics unless the bytes are a key of the table.
    fn check_key(&self, key: &[u8]);

    /// Returns the keys of each row in a computed index, or `None` if the table has no such index.
    fn index_keys(&self, index: &str, rows: &[(Vec<u8>, Vec<u8>)]) -> Option<Vec<Vec<Vec<u8>>>>;
}
