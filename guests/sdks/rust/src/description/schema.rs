//! A description with its types resolved.

use super::function::{Callers, FunctionKind, Migrate};
use crate::keyspace::check_name;
use crate::types::Type;

#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) tables: Vec<TableSchema>,
    /// The name of each kind of timer, and the type of its data.
    pub(crate) timers: Vec<(&'static str, Type)>,
    pub(crate) functions: Vec<FunctionSchema>,
    pub(crate) claims: Vec<&'static str>,
    pub(crate) is_raw: bool,
    /// In the order in which they run.
    pub(crate) migrations: Vec<(&'static str, Migrate)>,
}

/// The description of a table.
#[derive(Debug)]
pub struct TableSchema {
    pub(crate) name: &'static str,
    pub(crate) version: u8,
    pub(crate) key: Type,
    pub(crate) row: Type,
    pub(crate) indexes: Vec<IndexSchema>,
}

/// The description of an index.
#[derive(Debug)]
pub struct IndexSchema {
    pub(crate) name: &'static str,
    pub(crate) key: Type,
    pub(crate) kind: IndexKind,
}

#[derive(Debug)]
pub(crate) enum IndexKind {
    Host { fields: &'static [&'static str], is_unique: bool },
    Computed { version: u8 },
}

#[derive(Debug)]
pub(crate) struct FunctionSchema {
    /// The name in WIT.
    pub(crate) name: String,
    pub(crate) kind: FunctionKind,
    pub(crate) callers: Callers,
}

impl Schema {
    /// Panics on the mistakes that the build cannot see. `declared_indexes` are those in `describe!`.
    pub(super) fn check(&self, declared_indexes: &[&str]) {
        let indexes = || self.tables.iter().flat_map(|table| &table.indexes).map(|index| index.name);
        check_distinct("tables or indexes", self.tables.iter().map(|table| table.name).chain(indexes()));
        check_distinct("functions", self.functions.iter().map(|function| function.name.as_str()));
        for name in declared_indexes {
            assert!(
                indexes().any(|attached| attached == *name),
                "the index '{name}' belongs to no table of the description: attach it with `Table::indexed`"
            );
        }
        for (name, _) in &self.migrations {
            check_name(name);
        }
        for (name, _) in &self.timers {
            assert!(!name.contains('/'), "the timer '{name}' has a '/' in its name: rename it");
        }
    }
}

fn check_distinct<'a>(kind: &str, names: impl Iterator<Item = &'a str>) {
    let mut seen = Vec::new();
    for name in names {
        assert!(!seen.contains(&name), "two {kind} are named '{name}'");
        seen.push(name);
    }
}

/// Returns the WIT name of a function. Its Rust name ends with `_` if it would be a keyword.
pub(crate) fn wit_name(rust_name: &str) -> String {
    rust_name.trim_start_matches("r#").trim_end_matches('_').replace('_', "-")
}
