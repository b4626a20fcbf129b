//! Reads a description, and checks that it is consistent and within the limits.

use std::collections::BTreeSet;

use super::conform::check_default;
use super::index::IndexLayout;
use super::key::is_key_type;
use super::{DataType, Description, Table};
use crate::access::{Callers, FunctionKind, is_subject};
use crate::interface::{Interface, quoted};
use crate::protocol::MAX_STREAMS;
use crate::protocol::events::check_plain_name;

/// Maximum size of a description in JSON, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 256 << 10;

/// Maximum number of tables. Each write looks its table up among them.
const MAX_TABLES: usize = 256;

/// Maximum number of indexes of a table.
const MAX_INDEXES: usize = 32;

/// Maximum number of named migrations.
const MAX_MIGRATIONS: usize = 1_000;

/// Maximum size of a name, in bytes.
const MAX_NAME_BYTES: usize = 100;

/// Maximum nesting of a type.
const MAX_DEPTH: usize = 32;

/// Why a description is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its description is invalid: {0}")]
pub struct DescriptionError(String);

impl Description {
    /// Reads a description from JSON.
    ///
    /// # Errors
    /// [`DescriptionError`] with the first mistake.
    pub fn parse(json: &str) -> Result<Self, DescriptionError> {
        if json.len() > MAX_DESCRIPTION_BYTES {
            return Err(DescriptionError(format!("it has more than {MAX_DESCRIPTION_BYTES} bytes")));
        }
        let description: Self = serde_json::from_str(json).map_err(|error| DescriptionError(error.to_string()))?;
        description.check().map_err(DescriptionError)?;
        // Nodes pass it on with its defaults spelled out.
        if description.to_json().len() > MAX_DESCRIPTION_BYTES {
            return Err(DescriptionError(format!("in full, it has more than {MAX_DESCRIPTION_BYTES} bytes")));
        }
        Ok(description)
    }

    /// Checks that it declares exactly the functions of the interface. An omission must not leave a function open.
    ///
    /// # Errors
    /// [`DescriptionError`] with the function.
    pub fn check_functions(&self, interface: &Interface) -> Result<(), DescriptionError> {
        if let Some(unknown) = self.functions.iter().find(|function| !interface.functions.contains_key(&function.name))
        {
            let name = quoted(&unknown.name);
            return Err(DescriptionError(format!("it declares the function {name}, which the interface lacks")));
        }
        match interface.functions.keys().find(|name| !self.functions.iter().any(|function| function.name == **name)) {
            Some(name) => Err(DescriptionError(format!("it does not say who may call the function {}", quoted(name)))),
            None => Ok(()),
        }
    }

    fn check(&self) -> Result<(), String> {
        if self.tables.len() > MAX_TABLES {
            return Err(format!("it has more than {MAX_TABLES} tables"));
        }
        if self.migrations.len() > MAX_MIGRATIONS {
            return Err(format!("it has more than {MAX_MIGRATIONS} migrations"));
        }
        check_names("migrations", self.migrations.iter())?;
        let indexes = self.tables.iter().flat_map(|table| &table.indexes).map(|index| &index.name);
        let computed = self.computed_indexes().map(|index| &index.name);
        check_names("tables or indexes", self.tables.iter().map(|table| &table.name).chain(indexes).chain(computed))?;
        check_names("timers", self.timers.iter().map(|timer| &timer.name))?;
        check_distinct("functions", self.functions.iter().map(|function| &function.name))?;
        check_names("claims", self.rules().claims.iter())?;
        for table in &self.tables {
            check_table(table).map_err(|reason| format!("the table {}: {reason}", table.name))?;
        }
        for timer in &self.timers {
            let checked = if timer.name.contains('/') { Err("its name has a slash".to_owned()) } else { Ok(()) };
            let checked = checked.and(check_type(&timer.data, 0)).and(timer.check_outside());
            checked.map_err(|reason| format!("the timer {}: {reason}", timer.name))?;
        }
        self.check_streams()?;
        for function in &self.functions {
            let name = quoted(&function.name);
            if function.ephemeral && function.kind == FunctionKind::Query {
                return Err(format!("the function {name} is a query, so it cannot be ephemeral"));
            }
            if has_unprintable_value(&function.callers) {
                return Err(format!("the function {name} needs a claim whose value is not printable text"));
            }
        }
        Ok(())
    }

    fn check_streams(&self) -> Result<(), String> {
        if self.readers().count() > MAX_STREAMS {
            return Err(format!("it has more than {MAX_STREAMS} streams, including those of tables"));
        }
        for (name, readers) in self.readers() {
            check_plain_name("a stream", name)?;
            if has_unprintable_value(readers) {
                return Err(format!("the stream {name} needs a claim whose value is not printable text"));
            }
        }

        let names = self.streams.iter().map(|stream| &stream.name);
        check_distinct("streams or tables", names.chain(self.tables.iter().map(|table| &table.name)))?;
        self.streams.iter().try_for_each(|stream| {
            check_type(&stream.data, 0).map_err(|reason| format!("the stream {}: {reason}", stream.name))
        })
    }
}

fn has_unprintable_value(callers: &Callers) -> bool {
    matches!(callers, Callers::Claim { values, .. } if !values.iter().all(|it| is_subject(it)))
}

fn check_table(table: &Table) -> Result<(), String> {
    if table.version == 0 {
        return Err("versions begin at 1".to_owned());
    }
    if table.indexes.len() + table.computed_indexes.len() > MAX_INDEXES {
        return Err(format!("it has more than {MAX_INDEXES} indexes"));
    }
    check_key_type(&table.key)?;
    check_type(&table.row, 0)?;
    let in_index = |name: &str, reason| format!("the index {name}: {reason}");
    for index in &table.indexes {
        let checked = check_key_type(&index.key).and_then(|()| IndexLayout::of(table, index));
        checked.map_err(|reason| in_index(&index.name, reason))?;
    }
    table.computed_indexes.iter().try_for_each(|it| check_key_type(&it.key).map_err(|why| in_index(&it.name, why)))
}

fn check_key_type(ty: &DataType) -> Result<(), String> {
    check_type(ty, 0)?;
    if is_key_type(ty) { Ok(()) } else { Err(format!("a key cannot be {ty}")) }
}

pub(super) fn check_type(ty: &DataType, depth: usize) -> Result<(), String> {
    if depth >= MAX_DEPTH {
        return Err(format!("a type is nested deeper than {MAX_DEPTH}"));
    }
    ty.children().into_iter().try_for_each(|inner| check_type(inner, depth + 1))?;
    match ty {
        DataType::Record(fields) => {
            check_names("fields", fields.iter().map(|field| &field.name))?;
            fields.iter().try_for_each(|field| {
                let checked = field.fallback().map_or(Ok(()), |value| check_default(field, value));
                checked.map_err(|error| format!("the default of the field {}: {error}", field.name))
            })
        }
        DataType::Variant(cases) => check_names("cases", cases.iter().map(|case| &case.name)),
        _ => Ok(()),
    }
}

/// Names appear in messages, so they must be printable.
fn check_names<'a>(what: &str, names: impl Iterator<Item = &'a String> + Clone) -> Result<(), String> {
    match names.clone().find(|name| name.len() > MAX_NAME_BYTES || !is_subject(name)) {
        Some(name) => Err(format!("{} is not a name: use 1 to {MAX_NAME_BYTES} bytes of printable text", quoted(name))),
        None => check_distinct(what, names),
    }
}

fn check_distinct<'a>(what: &str, mut names: impl Iterator<Item = &'a String>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name)).map_or(Ok(()), |name| Err(format!("two {what} are named {}", quoted(name))))
}
