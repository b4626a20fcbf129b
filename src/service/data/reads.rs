//! Reads the data of a service for an administrator.

use bytes::Bytes;

use crate::description::{Description, prefix_of};
use crate::protocol::{DataItem, DataPart, DataRead, TableSize, UpgradePlan, UpgradeTarget};
use crate::service::call::component::Component;
use crate::service::call::overlay::Overlay;
use crate::service::call::reads;
use crate::service::limits::{MAX_PAGE_BYTES, MAX_PIECE_ENTRIES};
use crate::service::state::layout::{self, DATA};
use crate::service::upgrade::{Plan, Target, groups};
use crate::service::{KeyRange, Order, State, StoreError};

/// Maximum number of undeclared groups of keys in a list of tables.
const MAX_UNDECLARED: usize = 256;

/// Takes the next part of an answer. An error ends the read.
pub type DataSink<'a> = &'a mut dyn FnMut(DataPart) -> Result<(), StoreError>;

/// A state as of a time, which decides the keys that have expired.
pub(in crate::service) struct DataReader<'a> {
    overlay: Overlay,
    component: &'a Component,
    description: Option<&'a Description>,
    now_ms: u64,
}

impl<'a> DataReader<'a> {
    pub(in crate::service) fn new(state: &State, component: &'a Component, now_ms: u64) -> Self {
        Self { overlay: Overlay::new(state.clone()), component, description: component.description.as_deref(), now_ms }
    }

    pub(in crate::service) fn read(&self, read: &DataRead, sink: DataSink<'_>) -> Result<(), StoreError> {
        match read {
            DataRead::Tables { max_rows } => sink(DataPart::Tables(self.tables(*max_rows)?)),
            DataRead::Keys { start, end, is_reversed, limit } => {
                let order = if *is_reversed { Order::Descending } else { Order::Ascending };
                self.keys(&KeyRange { start: start.clone(), end: end.clone() }, order, *limit, sink)
            }
            DataRead::Timers { after, limit } => {
                self.timers(after.as_ref().map_or(Bytes::new(), |name| reads::after(name.as_bytes())), *limit, sink)
            }
            DataRead::All => {
                self.keys(&KeyRange::default(), Order::Ascending, u64::MAX, sink)?;
                self.timers(Bytes::new(), u64::MAX, &mut |part| sink(self.without_timers_of_host(part)))
            }
            DataRead::Plan(target) => sink(DataPart::Plan(self.plan(target)?)),
        }
    }

    fn tables(&self, max_rows: u64) -> Result<Vec<TableSize>, StoreError> {
        let tables = self.description.iter().flat_map(|description| &description.tables);
        let mut all: Vec<_> = tables.map(|it| (it.name.clone(), layout::all(prefix_of(&it.name).into()))).collect();
        if self.description.is_none_or(|description| description.raw) {
            let is_declared =
                |key| self.description.is_some_and(|it| it.table_of(key).is_some() || it.is_computed_entry(key));
            let groups = groups(self.overlay.state(), DATA)?;
            let undeclared = groups.iter().filter(|group| !is_declared(&group.range.start)).take(MAX_UNDECLARED);
            all.extend(undeclared.map(|group| (group.name.clone(), group.range.clone())));
        }

        // One row beyond the limit shows whether there are more.
        let measure = |(name, range)| {
            let mut size = TableSize { name, rows: 0, bytes: 0, has_more: false };
            for entry in self.entries(&range, Order::Ascending, max_rows.saturating_add(1)) {
                let (key, value) = entry?;
                size.has_more = size.rows == max_rows;
                if !size.has_more {
                    size.rows += 1;
                    size.bytes += (key.len() + value.len()) as u64;
                }
            }
            Ok(size)
        };
        all.into_iter().map(measure).collect()
    }

    fn keys(&self, range: &KeyRange, order: Order, limit: u64, sink: DataSink<'_>) -> Result<(), StoreError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        for entry in self.entries(range, order, limit) {
            let (key, value) = entry?;
            let item = DataItem::Key { lifetime: self.overlay.lifetime(&key)?, key, value };
            bytes += item.size_bytes();
            items.push(item);
            if bytes >= MAX_PAGE_BYTES / 4 {
                sink(DataPart::Items(std::mem::take(&mut items)))?;
                bytes = 0;
            }
        }
        if items.is_empty() { Ok(()) } else { sink(DataPart::Items(items)) }
    }

    fn timers(&self, start: Bytes, mut limit: u64, sink: DataSink<'_>) -> Result<(), StoreError> {
        let mut rest = Some(KeyRange { start, end: None });
        while let Some(range) = rest.filter(|_| limit > 0) {
            let timers;
            (timers, rest) = self.overlay.timer_items(&range, limit.min(MAX_PIECE_ENTRIES as u64) as usize)?;
            limit -= timers.len() as u64;
            sink(DataPart::Items(timers))?;
        }
        Ok(())
    }

    /// Responses and webhooks are no data: after an import, their handlers would run a second time.
    fn without_timers_of_host(&self, mut part: DataPart) -> DataPart {
        if let (DataPart::Items(items), Some(description)) = (&mut part, self.description) {
            items.retain(|item| !matches!(item, DataItem::Timer { name, .. } if description.is_timer_of_host(name)));
        }
        part
    }

    fn plan(
        &self,
        UpgradeTarget { description, has_migration, drop }: &UpgradeTarget,
    ) -> Result<UpgradePlan, StoreError> {
        let new = description.as_deref().map(Description::parse).transpose();
        let new = new.map_err(|error| StoreError::Refused(error.to_string()))?;
        let target = Target { description: new.as_ref(), has_migration: *has_migration, drop };
        Plan::new(self.overlay.state(), self.description, target)?.into_report(self.component, self.overlay.state())
    }

    /// The keys of the component in a range, except those that have expired and the entries of computed indexes.
    fn entries(
        &self,
        range: &KeyRange,
        order: Order,
        limit: u64,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let visible = |entry: Result<(Bytes, Bytes), StoreError>| {
            let (key, value) = entry.map(|(key, value)| (key.slice(1..), value))?;
            let is_entry = self.description.is_some_and(|description| description.is_computed_entry(&key));
            Ok((!is_entry && !self.overlay.has_expired(&key, self.now_ms)?).then_some((key, value)))
        };
        let entries = self.overlay.entries(&layout::inside(DATA, range), order).expecting(limit);
        entries.filter_map(move |entry| visible(entry).transpose()).take(limit)
    }
}
