//! An administrator's changes to the data of a service: imports, and the preparation of an upgrade.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::component::{Caller, Fault, Key, Moment};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::protocol::{
    Condition, DataItem, DataWrite, DataWritten, HostRefusal, ImportBatch, ImportItem, Imported, UpgradeTarget,
};
use crate::service::call::changes::Changed;
use crate::service::call::overlay::Overlay;
use crate::service::data::catalog::Progress;
use crate::service::data::import::{Failure, refused};
use crate::service::limits::{MAX_PIECE_BYTES, PREPARATION_TTL_MS};
use crate::service::state::layout::{self, DATA};
use crate::service::upgrade::{Plan, Target};
use crate::service::{Lifetime, Service, StoreError, Transaction};

/// The imported rows of one table by their keys in the store, each with its position.
type Positions = BTreeMap<Key, usize>;

impl Service {
    /// Applies a write, and returns its result with the changed keys.
    ///
    /// # Errors
    /// [`Fault`] if a call did not return.
    pub fn write_data(&mut self, at: Moment, write: &DataWrite) -> Result<(DataWritten, Vec<Key>), Fault> {
        let mut changed = Changed::default();
        let written = match write {
            DataWrite::Import(items) if self.component.level >= FeatureLevel::CHECKED_IMPORTS => {
                return self.import_all(at, items);
            }
            DataWrite::Import(items) => self.import_unchecked(at, items, &mut changed).map(|()| DataWritten::Done),
            DataWrite::Prepare(target) => self.prepare(at, target, &mut changed),
        };
        let written = match written {
            Ok(written) => written,
            Err(Failure::Refused { item, reason }) => DataWritten::Refused { item: item.map(|at| at as u64), reason },
            Err(Failure::Fault(fault)) => return Err(fault),
        };
        Ok((written, changed.into_keys()))
    }

    /// Imports items without conditions, and answers in the terms of [`DataWritten`].
    fn import_all(&mut self, at: Moment, items: &[DataItem]) -> Result<(DataWritten, Vec<Key>), Fault> {
        let items = items.iter().map(|item| ImportItem::new(item.clone(), Condition::Always)).collect();
        let (imported, changed) = self.import(at, ImportBatch { items, ..ImportBatch::default() })?;
        let written = match imported {
            Imported::Done { .. } | Imported::Staged => DataWritten::Done,
            Imported::Refused { item, reason } => DataWritten::Refused { item, reason },
            Imported::Conflicts(conflicts) => {
                let description = self.component.description.as_ref().expect("only a description declares indexes");
                DataWritten::Refused { item: Some(conflicts[0].item), reason: description.explain(&conflicts[0].cause) }
            }
        };
        Ok((written, changed))
    }

    /// An import below [`FeatureLevel::CHECKED_IMPORTS`].
    fn import_unchecked(&mut self, at: Moment, items: &[DataItem], changed: &mut Changed) -> Result<(), Failure> {
        let no_description = "only a service with a description takes imports: the host does not know its indexes";
        let description = self.component.description.clone().ok_or_else(|| refused(no_description))?;

        let mut transaction = self.component.command(&self.state, at, Caller::host(), None);
        let mut tables = BTreeMap::<&str, Positions>::new();
        for (position, item) in items.iter().enumerate() {
            if let DataItem::Key { key, .. } = item
                && let Some((table, _)) = description.table_of(key).filter(|(it, _)| !it.computed_indexes.is_empty())
            {
                tables.entry(&table.name).or_default().insert(key.clone(), position);
            }
            put(&description, item, &mut transaction).map_err(|error| error.at(position))?;
        }

        for table in &description.tables {
            for (index, rows) in table.computed_indexes.iter().zip(tables.get(&*table.name).into_iter().cycle()) {
                self.update_computed(at, &index.name, rows, &mut transaction)?;
            }
        }
        Ok(self.commit(transaction.into_writes()?, changed)?)
    }

    fn update_computed(
        &self,
        at: Moment,
        index: &str,
        rows: &Positions,
        store: &mut Transaction,
    ) -> Result<(), Failure> {
        let entries = |rows: &[(Key, Bytes)]| self.component.computed_entries(&self.state, at, index, rows);

        // The former rows can be much larger than the imported ones.
        let mut former = Vec::new();
        let mut bytes = 0;
        for (count, key) in (1..).zip(rows.keys()) {
            if let Some(value) = self.state.get(&layout::named(DATA, key))? {
                bytes += value.len();
                former.push((key.clone(), value));
            }
            if bytes >= MAX_PIECE_BYTES || count == rows.len() {
                entries(&former)?.map_err(refused)?.iter().flatten().try_for_each(|entry| store.delete(entry))?;
                former.clear();
                bytes = 0;
            }
        }

        let mut current = Vec::new();
        for key in rows.keys() {
            current.extend(store.get(key)?.map(|value| (key.clone(), value)));
        }
        let all = match entries(&current)? {
            Ok(all) => all,
            Err(reason) => {
                // Ask again row by row, to name the one that fails.
                for row in &current {
                    entries(std::slice::from_ref(row))?.map_err(|reason| refused(reason).at(rows[&row.0]))?;
                }
                return Err(refused(reason));
            }
        };

        assert_eq!(all.len(), current.len(), "each row has its entries");
        for ((key, _), entries) in current.iter().zip(all) {
            let lifetime = store.lifetime_of(key)?;
            entries.into_iter().try_for_each(|entry| put_key(entry, Bytes::new(), lifetime, store))?;
        }
        Ok(())
    }

    /// Prepares one piece. A failure abandons the whole preparation.
    fn prepare(&mut self, at: Moment, target: &UpgradeTarget, changed: &mut Changed) -> Result<DataWritten, Failure> {
        let new = target.description.as_deref().map(Description::parse).transpose().map_err(refused)?;
        let old = self.component.description.clone();
        let target = Target { description: new.as_ref(), has_migration: target.has_migration, drop: &target.drop };
        let plan = Plan::new(&self.state, old.as_deref(), target)?;
        if !plan.refusals.is_empty() {
            return Err(refused(plan.refusals.join("; ")));
        }

        let mut overlay = Overlay::new(self.state.clone());
        let mut catalog = overlay.catalog();
        let needs = plan.needs(&self.state, true);
        if overlay.is_preparing_other(&needs, at.time_ms, self.component.level)? {
            return Err(refused("another upgrade is being prepared: try again a few seconds after it has ended"));
        }
        overlay.set_pending(&mut catalog, &needs)?;

        // An entry advances only the first table that has work left.
        let mut written = DataWritten::Done;
        for (table, pending) in &catalog.pending {
            let was_running = matches!(overlay.progress(table)?, Progress::At { .. });
            let (rows, failure) = match overlay.prepare_piece(pending, at.time_ms)? {
                Progress::At { rows, .. } => (rows, None),
                // A migration might still mend the rows.
                Progress::Failed(reason) if !plan.migrates() => (0, Some(reason)),
                _ if was_running => (0, None),
                _ => continue,
            };

            let quota_bytes = self.component.max_state_bytes;
            let is_full = !pending.indexes.is_empty() && overlay.size_bytes() > quota_bytes;
            let full =
                || format!("the new indexes do not fit, since {}", HostRefusal::state_full(quota_bytes).encode());
            written = match failure.or_else(|| is_full.then(full)) {
                Some(reason) => DataWritten::Refused { item: None, reason },
                None => DataWritten::Preparing { table: table.clone(), rows },
            };
            break;
        }

        if matches!(written, DataWritten::Refused { .. }) {
            // Without this piece, which might exceed the quota.
            overlay = Overlay::new(self.state.clone());
            catalog = overlay.catalog();
            overlay.set_pending(&mut catalog, &[])?;
        }
        catalog.pending_until_ms = at.time_ms.saturating_add(PREPARATION_TTL_MS);
        overlay.set_catalog(&catalog)?;
        self.commit(overlay.into_writes(), changed)?;
        Ok(written)
    }
}

fn put(description: &Description, item: &DataItem, store: &mut Transaction) -> Result<(), Failure> {
    match item {
        DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. } => Err(refused("it belongs to a session")),
        DataItem::Key { key, .. } if description.is_computed_entry(key) => Err(refused("it is an entry of an index")),
        DataItem::Key { key, value, lifetime } => {
            description
                .table_of(key)
                .map_or(Ok(()), |(table, key)| table.check_row(key, value, &[]))
                .map_err(refused)?;
            Ok(put_key(key.clone(), value.clone(), *lifetime, store)?)
        }
        DataItem::Timer { name, at_ms, data } => {
            description.timer_kind(name).map_or(Ok(()), |kind| kind.check_data(data, &[])).map_err(refused)?;
            Ok(store.set_timer(name, *at_ms, data.clone())?)
        }
    }
}

/// Writes a key, unless its lifetime has ended.
fn put_key(key: Key, value: Bytes, lifetime: Option<Lifetime>, store: &mut Transaction) -> Result<(), StoreError> {
    match lifetime {
        Some(lifetime) => store.put_for(key, value, lifetime).map(drop),
        None => store.put(key, value),
    }
}
