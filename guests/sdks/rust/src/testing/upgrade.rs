//! Upgrades in a test, with the steps of a node in their order.

use std::sync::Arc;

use super::Cluster;
use super::host::{self, CallKind, State};
use super::runaway::{self, Footprint};
use super::tables::{Tables, computed_indexes};
use crate::Description;
use crate::description::Migrate;
use crate::description::schema::{Schema, TableSchema};
use crate::keyspace::prefix_of;
use crate::store::Lifetime;

impl Cluster {
    /// Simulates an upgrade without a migration. Failed timers become due immediately: the next
    /// [`wait_ms`](Self::wait_ms) runs them with the function most recently passed to [`on_timer`](Self::on_timer).
    pub fn upgrade(&mut self) {
        self.index += 1;
        for timer in self.state.timers.values_mut().filter(|timer| timer.failures > 0) {
            timer.at_ms = self.now_ms;
        }
    }

    /// [Upgrades](Self::upgrade) the service and migrates its data by calling `migrate` until it returns `None`.
    /// Returns the number of steps. It converts no rows, so prefer [`upgrade_to`](Self::upgrade_to) for a service with
    /// a description.
    ///
    /// # Errors
    /// Returns the error from `migrate`, or says that it makes no progress. The cluster is then unchanged.
    pub fn migrate(&mut self, argument: &[u8], migrate: Migrate) -> Result<usize, String> {
        let mut migrated = self.begin_upgrade();
        let pieces = migrated.run_migration(argument, migrate)?;
        migrated.end_streams(self);
        *self = migrated;
        Ok(pieces)
    }

    /// [Upgrades](Self::upgrade) to a build with this description. Like a node, it runs the named migrations that the
    /// previous description lacks, converts rows of older versions, and then runs the [migration without a
    /// name](Self::on_migration). Migrations get `argument`. Unlike a node, it does not compare the types of the two
    /// descriptions.
    ///
    /// # Errors
    /// Says why if a migration fails, is removed or is out of order, if rows remain outside the tables, or if a unique
    /// index has duplicates. The cluster is then unchanged.
    ///
    /// # Panics
    /// Panics if a table cannot read one of its rows.
    pub fn upgrade_to(&mut self, description: Description, argument: &[u8]) -> Result<(), String> {
        let tables = Tables::upgrading(description.schema());
        let schema = Arc::clone(&tables.schema);
        let due = self.due_migrations(&schema)?;

        let mut next = self.begin_upgrade();
        next.change(|state| state.replace_tables(tables, description));
        for (name, migrate) in due {
            next.run_migration(argument, migrate).map_err(|error| format!("{name}: {error}"))?;
        }
        for table in &schema.tables {
            next.change(|state| state.convert(table, description));
        }
        if let Some(migrate) = self.migration {
            next.run_migration(argument, migrate)?;
        }

        if let Some(tables) = &mut next.state.tables {
            tables.finish_upgrade(&next.state.keys)?;
        }
        next.end_streams(self);
        *self = next;
        Ok(())
    }

    /// Returns the migrations of `new` that have not run. Those of the running build count as done.
    fn due_migrations(&self, new: &Schema) -> Result<Vec<(&'static str, Migrate)>, String> {
        if self.migration.is_some() && !new.migrations.is_empty() {
            return Err("a service with named migrations cannot have one without a name: name it".to_owned());
        }
        let done = self.state.tables.as_ref().map_or(&[][..], |tables| &tables.schema.migrations);
        let (listed, due) = new.migrations.split_at(done.len().min(new.migrations.len()));
        if let Some((name, _)) = done.iter().find(|(name, _)| listed.iter().all(|(own, _)| own != name)) {
            return Err(format!("the migration '{name}' has run: keep it, and add new ones after it"));
        }
        Ok(due.to_vec())
    }

    /// Returns the copy that an upgrade changes, so that a failure leaves this cluster as it is.
    fn begin_upgrade(&self) -> Self {
        let mut next = self.clone();
        next.upgrade();
        next.state.event_log.begin_upgrade();
        next
    }

    /// Drops the events that the upgrade from `before` has made unreadable.
    fn end_streams(&mut self, before: &Self) {
        self.state.publish_changes();
        let [old, new] = [before, self].map(|cluster| cluster.state.tables.as_ref().map(|it| Arc::clone(&it.schema)));
        self.state.event_log.end_upgrade(&old.unwrap_or_default(), &new.unwrap_or_default());
    }

    /// Changes the state with the help of converters or index functions, which can read the store and the context.
    fn change(&mut self, change: impl FnOnce(&mut State)) {
        let call = self.host().as_call(CallKind::Query);
        host::run(call, || change(&mut self.state));
    }

    fn run_migration(&mut self, argument: &[u8], migrate: Migrate) -> Result<usize, String> {
        if let Some(tables) = &mut self.state.tables {
            // The migration can remove the duplicates. The end of the upgrade reports those that remain.
            let _ = tables.fill_indexes(&self.state.keys);
        }
        runaway::run_pieces(|progress| {
            self.state.footprint = Some(Footprint::default());
            let call = self.host().as_call(CallKind::Migration);
            let (result, state) = host::run(call, || migrate(argument.to_vec(), progress));
            self.state = state;
            Ok((result?, self.state.footprint.take().unwrap_or_default()))
        })
    }
}

impl State {
    /// Switches to the tables of the new build, and rebuilds the computed indexes.
    fn replace_tables(&mut self, new: Tables, description: Description) {
        let old = self.tables.take();
        self.keys.retain(|key, _| !old.iter().chain([&new]).any(|tables| tables.is_computed_entry(key)));
        for table in &new.schema.tables {
            for (key, row, lifetime) in self.rows(table) {
                for index in computed_indexes(table) {
                    for index_key in description.index_keys(index, &[(key.clone(), row.clone())]).concat() {
                        self.keys.insert([prefix_of(index), index_key, key.clone()].concat(), (Vec::new(), lifetime));
                    }
                }
            }
        }
        self.tables = Some(new);
    }

    /// Reads all rows, and rewrites those of older versions. The others keep the fields that the table has lost.
    fn convert(&mut self, table: &TableSchema, description: Description) {
        for (key, row, lifetime) in self.rows(table) {
            let is_current = row.first() == Some(&table.version);
            let converted = description.convert(table.name, &[row]).concat();
            if !is_current {
                self.insert(&[prefix_of(table.name), key].concat(), &converted, lifetime);
            }
        }
    }

    /// Returns the rows of a table. Their keys lack its name.
    fn rows(&self, table: &TableSchema) -> Vec<(Vec<u8>, Vec<u8>, Option<Lifetime>)> {
        let prefix = prefix_of(table.name);
        let rows = self.keys.iter().filter_map(|(key, (row, lifetime))| {
            Some((key.strip_prefix(prefix.as_slice())?.to_vec(), row.clone(), *lifetime))
        });
        rows.collect()
    }
}

#[cfg(test)]
mod tests;
