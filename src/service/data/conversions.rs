//! Asks a component for what only its author's code knows: rows in their current version, and the keys of computed
//! indexes. The host makes the writes.

use bytes::Bytes;

use crate::component::{Caller, Fault, Key, Moment};
use crate::description::{Table, prefix_of, split_name};
use crate::service::call::component::{Component, written};
use crate::service::limits::MAX_KEY_BYTES;
use crate::service::{Completed, Invocation, Returned, State};

/// A result for each row, or why the component has failed.
pub(in crate::service) type PerRow<T> = Result<Result<Vec<T>, String>, Fault>;

/// Begins the name with which `convert` is asked to read keys. The name of their table follows.
pub(in crate::service) const KEYS_PREFIX: &str = "\0zraft:keys\0";

/// Likewise for the data of timers, before the name of their kind.
pub(in crate::service) const TIMERS_PREFIX: &str = "\0zraft:timers\0";

impl Component {
    /// Converts rows, which are given with their keys in the store.
    pub(in crate::service) fn convert(
        &self,
        state: &State,
        at: Moment,
        table: &Table,
        rows: &[(Key, Bytes)],
    ) -> PerRow<Bytes> {
        if rows.is_empty() {
            return Ok(Ok(Vec::new()));
        }
        let values: Vec<_> = rows.iter().map(|(_, value)| &value[..]).collect();
        let explain = |reason: String| format!("the rows of the table {} cannot be converted: {reason}", table.name);
        let asked = self.ask(state, at, &rows[0].0, Invocation::Convert { table: &table.name, rows: &values });
        let converted = match asked.map_err(|fault| fault.map_message(explain))? {
            Ok(Returned::Rows(converted)) if converted.len() == rows.len() => Ok(converted),
            Ok(_) => Err("it returned another number of rows".to_owned()),
            Err(reason) => Err(reason),
        };
        Ok(converted.map_err(explain))
    }

    /// Asks a component that [checks imports](crate::description::Description::checks_imports) to read keys or timers.
    pub(in crate::service) fn check(
        &self,
        state: &State,
        at: Moment,
        name: &str,
        values: &[(Key, Bytes)],
    ) -> PerRow<()> {
        let rows: Vec<_> = values.iter().map(|(_, value)| &value[..]).collect();
        let read = self.ask(state, at, name.as_bytes(), Invocation::Convert { table: name, rows: &rows })?;
        Ok(read.map(|_| vec![(); values.len()]))
    }

    /// Returns the keys in the store of the entries that each row has in a computed index.
    pub(in crate::service) fn computed_entries(
        &self,
        state: &State,
        at: Moment,
        index: &str,
        rows: &[(Key, Bytes)],
    ) -> PerRow<Vec<Key>> {
        if rows.is_empty() {
            return Ok(Ok(Vec::new()));
        }

        let rows: Vec<_> =
            rows.iter().map(|(key, value)| (split_name(key).unwrap_or_default().1, &value[..])).collect();
        let entries = |(keys, (row_key, _)): (Vec<Bytes>, &(&[u8], _))| {
            let entry = |key: Bytes| match [&prefix_of(index), &key[..], row_key].concat() {
                entry if entry.len() <= MAX_KEY_BYTES => Ok(Key::from(entry)),
                entry => Err(format!("an entry takes {} bytes, and the limit is {MAX_KEY_BYTES}", entry.len())),
            };
            keys.into_iter().map(entry).collect()
        };

        let explain = |reason: String| format!("the index {index} cannot be computed: {reason}");
        let asked = self.ask(state, at, index.as_bytes(), Invocation::IndexKeys { index, rows: &rows });
        let entries = match asked.map_err(|fault| fault.map_message(explain))? {
            Ok(Returned::Keys(keys)) if keys.len() == rows.len() => keys.into_iter().zip(&rows).map(entries).collect(),
            Ok(_) => Err("it returned the keys of another number of rows".to_owned()),
            Err(reason) => Err(reason),
        };
        Ok(entries.map_err(explain))
    }

    fn ask(
        &self,
        state: &State,
        at: Moment,
        salt: &[u8],
        invocation: Invocation<'_>,
    ) -> Result<Result<Returned, String>, Fault> {
        let mut transaction = self.command(state, at, Caller::host(), None).salted(salt);
        transaction.forbid_writes();
        let Completed { transaction, result, .. } = self.functions.run(invocation, transaction, self.budget)?;
        Ok(written(transaction)?.and(result))
    }
}
