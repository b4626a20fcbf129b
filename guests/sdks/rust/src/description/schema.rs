//! A description with its types resolved.

use super::function::{Callers, FunctionKind, Migrate};
use super::timer::TimerSource;
use crate::keyspace::check_name;
use crate::types::Type;

/// The most streams of a service, including those of its tables.
const MAX_STREAMS: usize = 64;

/// The most headers that a kind of webhook can declare.
const MAX_WEBHOOK_HEADERS: usize = 32;

/// The most bytes in the name of a stream, an endpoint, a secret or a kind of webhook.
const MAX_PUBLIC_NAME_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) tables: Vec<TableSchema>,
    pub(crate) timers: Vec<TimerSchema>,
    pub(crate) streams: Vec<StreamSchema>,
    /// The name of each table that has a stream, and its readers.
    pub(crate) changes: Vec<(&'static str, Callers)>,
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

/// A kind of timer, request or webhook.
#[derive(Debug)]
pub(crate) struct TimerSchema {
    pub(crate) name: &'static str,
    pub(crate) data: Type,
    pub(crate) source: TimerSource,
}

#[derive(Debug)]
pub(crate) struct StreamSchema {
    pub(crate) name: &'static str,
    pub(crate) data: Type,
    pub(crate) readers: Callers,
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
        for TimerSchema { name, source, .. } in &self.timers {
            assert!(!name.contains('/'), "the timer '{name}' has a '/' in its name: rename it");
            if let TimerSource::Webhook { headers, .. } = source {
                check_webhook_headers(name, headers);
            }
        }
    }

    /// Like [`check`](Self::check), for streams. `constants` are those that `describe!` defines or includes.
    pub(super) fn check_streams(&self, constants: &[&str]) {
        check_distinct("streams", self.readers().map(|(name, _)| name));
        assert!(self.readers().count() <= MAX_STREAMS, "a service has at most {MAX_STREAMS} streams, with its tables'");
        for name in constants {
            assert!(
                self.streams.iter().any(|stream| stream.name == *name),
                "the stream '{name}' has no readers: add a statement like `stream NAME: users;` to `describe!`"
            );
        }

        let is_table = |name: &str| self.tables.iter().any(|table| table.name == name);
        for StreamSchema { name, .. } in &self.streams {
            assert!(!is_table(name), "the stream '{name}' has the name of a table: rename it");
        }
        for (name, _) in &self.changes {
            assert!(is_table(name), "the table '{name}' has `changes`, but is not in the description: `include` it");
        }
    }

    /// Returns the name and the readers of each stream, including those of tables.
    pub(crate) fn readers(&self) -> impl Iterator<Item = (&'static str, Callers)> {
        self.streams.iter().map(|stream| (stream.name, stream.readers)).chain(self.changes.iter().copied())
    }

    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn has_changes(&self, table: &str) -> bool {
        self.changes.iter().any(|(name, _)| *name == table)
    }

    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn timer(&self, kind: &str) -> Option<&TimerSchema> {
        self.timers.iter().find(|timer| timer.name == kind)
    }
}

fn check_webhook_headers(kind: &str, headers: &[&str]) {
    assert!(headers.len() <= MAX_WEBHOOK_HEADERS, "the webhook '{kind}' has more than {MAX_WEBHOOK_HEADERS} headers");
    for name in headers {
        assert!(is_header_name(name), "the webhook '{kind}' declares '{name}', which is no header in lower case");
    }
}

/// Returns whether a name is an HTTP token in lower case.
pub(crate) fn is_header_name(name: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !name.is_empty() && name.bytes().all(is_allowed)
}

/// Panics unless a name can stand in a URL and in the configuration of a node.
pub(crate) const fn check_public_name(name: &str) {
    let mut rest = name.as_bytes();
    let mut is_valid =
        rest.len() <= MAX_PUBLIC_NAME_BYTES && matches!(rest, [first, ..] if first.is_ascii_alphanumeric());
    while let [byte, later @ ..] = rest {
        is_valid &= byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        rest = later;
    }
    assert!(
        is_valid,
        "the name of a stream, an endpoint, a secret or a webhook has 1 to 64 ASCII letters, digits, '-', '_' or '.', \
         and begins with a letter or a digit"
    );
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
