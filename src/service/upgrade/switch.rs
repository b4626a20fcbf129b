//! Carries out the plan of an upgrade, at its entry.

use bytes::Bytes;

use super::plan::{Plan, Target};
use super::workspace::Workspace;
use crate::component::{Moment, StartError};
use crate::description::{Description, TimerKind, UpgradeArgument};
use crate::feature_level::FeatureLevel;
use crate::protocol::{DataItem, HostRefusal};
use crate::service::calls::Component;
use crate::service::catalog::{Progress, layouts};
use crate::service::layout::{self, DATA};
use crate::service::limits::MAX_PIECE_ENTRIES;
use crate::service::preparation::Needs;
use crate::service::{KeyRange, State, authorization};

/// What becomes of the timers that wait for a retry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::service) enum FailingTimers {
    RetryNow,
    Keep,
}

/// Returns the state for a new component. `old` is the description of the previous one.
pub(in crate::service) fn switch(
    component: &Component,
    old: Option<&Description>,
    at: Moment,
    argument: &Bytes,
    state: State,
    timers: FailingTimers,
) -> Result<State, StartError> {
    let new = component.description.as_deref();
    let mut work = Workspace::new(component, at, state);
    let UpgradeArgument { drop, migration } = match component.level >= FeatureLevel::DESCRIPTIONS {
        true => UpgradeArgument::decode(argument),
        false => UpgradeArgument { drop: Vec::new(), migration: Some(argument.clone()) },
    };
    let migration = migration.unwrap_or_default();
    if old.is_none() && new.is_none() {
        work.migrate(&migration)?;
    } else {
        let target = Target { description: new, has_migration: component.functions.has_migration(), drop: &drop };
        work.follow(&Plan::new(&work.state, old, target)?, old.is_some(), target, &migration)?;
    }
    if timers == FailingTimers::RetryNow {
        work.retry_timers()?;
    }
    Ok(work.state)
}

impl Workspace<'_> {
    fn follow(
        &mut self,
        plan: &Plan<'_>,
        has_old: bool,
        target: Target<'_>,
        migration: &Bytes,
    ) -> Result<(), StartError> {
        if target.description.is_some() {
            authorization::check_level(self.component.level).map_err(StartError::Refused)?;
        }
        if !plan.refusals.is_empty() {
            return Err(StartError::Refused(plan.refusals.join("; ")));
        }
        let before_bytes = self.state.size_bytes();
        let mut needs = plan.needs(&self.state, false);
        self.replace_indexes(plan, has_old, &needs)?;
        plan.cleared_keys.iter().try_for_each(|range| self.clear_keys(range))?;
        plan.cleared_timers.iter().try_for_each(|range| self.clear_timers(range))?;
        plan.tables.iter().try_for_each(|table| self.convert(table))?;
        // The migration can read the tables that are complete by now, and mend the others.
        if let Some(reason) = self.complete(&mut needs)?.filter(|_| !target.has_migration) {
            return Err(StartError::Refused(reason));
        }
        plan.tables.iter().try_for_each(|table| self.rebuild_computed(table))?;
        self.migrate(migration)?;
        if let Some(reason) = self.complete(&mut needs)? {
            return Err(StartError::Refused(reason));
        }
        self.delete_leftovers(plan)?;
        plan.checked_timers.iter().try_for_each(|kind| self.check_timers(kind, target.drop))?;
        let quota_bytes = self.component.max_state_bytes;
        if self.state.size_bytes() > quota_bytes.max(before_bytes) {
            return Err(StartError::Refused(HostRefusal::state_full(quota_bytes).encode()));
        }
        Ok(())
    }

    /// Retires the indexes that the new description lacks, and begins or continues the new ones.
    fn replace_indexes(&mut self, plan: &Plan<'_>, has_old: bool, needs: &[Needs<'_>]) -> Result<(), StartError> {
        self.change(|overlay| {
            let mut catalog = overlay.catalog();
            for (name, indexes) in std::mem::take(&mut catalog.ready) {
                let table = plan.tables.iter().map(|plan| plan.table).find(|table| has_old && table.name == name);
                let wanted: Vec<_> = table.into_iter().flat_map(layouts).collect();
                let (kept, retired): (Vec<_>, _) =
                    indexes.into_iter().partition(|index| wanted.contains(&index.layout));
                catalog.add_ready(&name, kept);
                catalog.garbage.extend(retired.iter().map(|index| index.id));
            }
            overlay.set_pending(&mut catalog, needs)?;
            overlay.set_catalog(&catalog)
        })
    }

    /// Prepares the pending tables to their end, and removes those that are done from `needs`. Returns why the first
    /// of the others has failed.
    fn complete(&mut self, needs: &mut Vec<Needs<'_>>) -> Result<Option<String>, StartError> {
        // The rows may have changed since a failure.
        self.change(|overlay| {
            let mut catalog = overlay.catalog();
            for Needs { table, .. } in needs.iter() {
                if matches!(overlay.progress(&table.name)?, Progress::Outdated | Progress::Failed(_)) {
                    overlay.abandon(&mut catalog, &table.name)?;
                }
            }
            overlay.set_pending(&mut catalog, needs)?;
            overlay.set_catalog(&catalog)
        })?;

        let now_ms = self.at.time_ms;
        let mut failure = None;
        let mut done = Vec::new();
        for (name, pending) in self.read().catalog().pending {
            let reason = loop {
                match self.change(|overlay| overlay.prepare_piece(&pending, now_ms))? {
                    Progress::At { .. } => {}
                    Progress::Done => break None,
                    Progress::Outdated => break Some(format!("the table {name} still has rows of an older version")),
                    Progress::Failed(reason) => break Some(reason),
                }
            };
            if reason.is_none() {
                done.push(name);
            }
            failure = failure.or(reason);
        }

        // The catalog is one value, so it is written once for all tables.
        needs.retain(|needs| !done.contains(&needs.table.name));
        self.change(|overlay| {
            let mut catalog = overlay.catalog();
            done.iter().try_for_each(|name| overlay.promote(&mut catalog, name))?;
            overlay.set_catalog(&catalog)
        })?;
        Ok(failure)
    }

    fn delete_leftovers(&mut self, plan: &Plan<'_>) -> Result<(), StartError> {
        loop {
            let leftovers = plan.leftovers(&self.state)?;
            if leftovers.is_empty() {
                return Ok(());
            }
            for (kind, group) in leftovers {
                plan.check_leftover(kind, &group).map_err(StartError::Refused)?;
                if kind == DATA { self.clear_keys(&group.range) } else { self.clear_timers(&group.range) }?;
            }
        }
    }

    fn clear_timers(&mut self, names: &KeyRange) -> Result<(), StartError> {
        let mut rest = Some(names.clone());
        while let Some(range) = rest {
            let timers;
            (timers, rest) = self.read().timer_items(&range, MAX_PIECE_ENTRIES)?;
            self.change(|overlay| {
                timers.iter().try_for_each(|timer| match timer {
                    DataItem::Timer { name, .. } => overlay.remove_timer(name).map(drop),
                    DataItem::Key { .. } => Ok(()),
                })
            })?;
        }
        Ok(())
    }

    /// Checks the data of timers, and deletes the fields that may be dropped.
    fn check_timers(&mut self, kind: &TimerKind, dropped: &[String]) -> Result<(), StartError> {
        let mut rest = Some(layout::all(format!("{}/", kind.name).into()));
        while let Some(range) = rest {
            let timers;
            (timers, rest) = self.read().timer_items(&range, MAX_PIECE_ENTRIES)?;
            for timer in timers {
                let DataItem::Timer { name, at_ms, data } = timer else { continue };
                if kind.check_data(&data, &[]).is_ok() {
                    continue;
                }
                let data = kind.trim_data(&data, dropped).map_err(|error| {
                    StartError::Refused(format!(
                        "the data of the timer {} does not fit the description: {error}; declare it as it is stored",
                        name.escape_debug()
                    ))
                })?;
                self.change(|overlay| overlay.set_timer(&name, at_ms, &data))?;
            }
        }
        Ok(())
    }
}
