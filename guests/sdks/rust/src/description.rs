//! What a service declares about itself with [`describe!`](crate::describe!).

mod declaration;
mod function;
mod json;
mod names;
pub(crate) mod schema;
mod timer;

use std::fmt;

pub(crate) use declaration::AnyTable;
pub use declaration::Declaration;
#[cfg(not(target_arch = "wasm32"))]
pub(crate) use function::Migrate;
pub use function::{Callers, FunctionKind};
use schema::{FunctionSchema, Schema, StreamSchema, TimerSchema};
pub use timer::TimerSource;

/// Begins the argument of a named migration. The name, a zero and the operator's data follow.
const MIGRATION_PREFIX: &[u8] = b"\0zraft:migration\0";

/// Begin the name of a table whose keys an import wants read, and that of a kind of timer whose data it wants read.
const KEYS_PREFIX: &str = "\0zraft:keys\0";
const TIMERS_PREFIX: &str = "\0zraft:timers\0";

/// The description of a service: its tables, indexes, timers, streams and functions.
/// [`describe!`](crate::describe!) defines it as the constant `DESCRIPTION`, which tests pass to
/// `testing::Cluster::of`.
#[derive(Clone, Copy)]
pub struct Description {
    /// The declarations of each statement of the macro.
    statements: &'static [&'static [Declaration]],
}

impl fmt::Debug for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Description").finish_non_exhaustive()
    }
}

impl Description {
    /// Fails the build if two declarations have the same name.
    #[doc(hidden)]
    #[must_use]
    pub const fn new(statements: &'static [&'static [Declaration]]) -> Self {
        names::check(statements);
        Self { statements }
    }

    /// Returns the description as the host reads it.
    ///
    /// # Panics
    /// Panics if the declarations contradict each other.
    #[must_use]
    pub fn to_json(&self) -> String {
        json::write(&self.schema())
    }

    /// Implements `convert` of `zraft:service/description`.
    #[doc(hidden)]
    #[must_use]
    pub fn convert(&self, name: &str, values: &[Vec<u8>]) -> Vec<Vec<u8>> {
        if let Some(table) = name.strip_prefix(KEYS_PREFIX) {
            let table = self.table(table);
            values.iter().for_each(|key| table.check_key(key));
            Vec::new()
        } else if let Some(kind) = name.strip_prefix(TIMERS_PREFIX) {
            self.check_timers(kind, values);
            Vec::new()
        } else {
            let table = self.table(name);
            values.iter().map(|row| table.convert(row)).collect()
        }
    }

    fn check_timers(&self, kind: &str, values: &[Vec<u8>]) {
        let read = self.declarations().find_map(|declaration| match declaration {
            Declaration::Timer(name, _, read, _) if name == kind => Some(read),
            _ => None,
        });
        let read = read.unwrap_or_else(|| panic!("the description has no timer '{kind}'"));
        if let Err(error) = values.iter().try_for_each(|data| read(data)) {
            panic!("the data of a timer '{kind}' cannot be read: {error}");
        }
    }

    /// Implements `index-keys` of `zraft:service/description`.
    #[doc(hidden)]
    #[must_use]
    pub fn index_keys(&self, index: &str, rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<Vec<Vec<u8>>> {
        let keys = self.tables().find_map(|(_, table)| table.index_keys(index, rows));
        keys.unwrap_or_else(|| panic!("the description has no computed index '{index}'"))
    }

    /// Implements `migrate` of `zraft:service/migration`.
    #[doc(hidden)]
    pub fn migrate(&self, argument: &[u8], progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        let found = self.declarations().find_map(|declaration| {
            let Declaration::Migration(name, migrate) = declaration else { return None };
            let data = argument.strip_prefix(MIGRATION_PREFIX)?.strip_prefix(name.as_bytes())?.strip_prefix(b"\0")?;
            Some((migrate, data))
        });
        let (migrate, data) = found.ok_or("the node has asked for a migration that the service does not have")?;
        migrate(data.to_vec(), progress)
    }

    pub(crate) fn schema(&self) -> Schema {
        let (mut schema, mut indexes, mut streams) = (Schema::default(), Vec::new(), Vec::new());
        for declaration in self.declarations() {
            match declaration {
                Declaration::Table(_, table) => schema.tables.push(table.schema()),
                Declaration::Index(name) => indexes.push(name),
                Declaration::Timer(name, data, _, source) => {
                    schema.timers.push(TimerSchema { name, data: data(), source })
                }
                Declaration::StreamName(name) => streams.push(name),
                Declaration::Stream(name, data, readers) => {
                    schema.streams.push(StreamSchema { name, data: data(), readers })
                }
                Declaration::Changes(table, readers) => schema.changes.push((table, readers)),
                Declaration::Function(name, kind, callers) => {
                    schema.functions.push(FunctionSchema { name: schema::wit_name(name), kind, callers });
                }
                Declaration::Claim(name) => schema.claims.push(name),
                Declaration::Raw => schema.is_raw = true,
                Declaration::Migration(name, migrate) => schema.migrations.push((name, migrate)),
            }
        }
        schema.check(&indexes);
        schema.check_streams(&streams);
        schema
    }

    fn declarations(&self) -> impl Iterator<Item = Declaration> {
        self.statements.iter().copied().flatten().copied()
    }

    fn table(&self, name: &str) -> &'static dyn AnyTable {
        let found = self.tables().find(|(own, _)| *own == name);
        found.unwrap_or_else(|| panic!("the description has no table '{name}'")).1
    }

    fn tables(&self) -> impl Iterator<Item = (&'static str, &'static dyn AnyTable)> {
        self.declarations().filter_map(|declaration| match declaration {
            Declaration::Table(name, table) => Some((name, table)),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests;
