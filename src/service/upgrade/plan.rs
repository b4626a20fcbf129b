//! Decides what an upgrade does, from the two descriptions and from which tables have rows. It reads no further, so it
//! is quick enough to run before the upgrade too. The hash chain covers the refusals, so rewording them needs a feature
//! level.

use super::leftovers::{self, Group};
use crate::description::compare::{Change, compare_rows, keeps_keys, show_key_type};
use crate::description::{ComputedIndex, Description, FunctionDeclaration, Table, TimerKind};
use crate::feature_level::FeatureLevel;
use crate::service::call::authorization;
use crate::service::data::catalog::layouts;
use crate::service::state::layout::{DATA, TIMER};
use crate::service::upgrade::preparation::Needs;
use crate::service::{KeyRange, State, StoreError};

/// The argument of `--drop` that allows a component without a description.
const DESCRIPTION: &str = "description";

/// Maximum number of undeclared groups of keys or timers that are named.
const MAX_LISTED: usize = 20;

/// The component of an upgrade, and what its operator allows.
#[derive(Clone, Copy)]
pub(in crate::service) struct Target<'a> {
    pub(in crate::service) description: Option<&'a Description>,
    pub(in crate::service) has_migration: bool,
    pub(in crate::service) drop: &'a [String],
}

pub(in crate::service) struct Plan<'a> {
    pub(super) old: Option<&'a Description>,
    pub(super) target: Target<'a>,
    pub(super) changes: Vec<String>,
    pub(in crate::service) refusals: Vec<String>,
    pub(super) tables: Vec<TablePlan<'a>>,
    /// The keys and the timers that are deleted before the migration.
    pub(super) cleared_keys: Vec<KeyRange>,
    pub(super) cleared_timers: Vec<KeyRange>,
    /// The kinds of timer whose data is checked, and loses dropped fields, after the migration.
    pub(super) checked_timers: Vec<&'a TimerKind>,
    pub(super) migrations: Migrations<'a>,
}

/// The migrations that an upgrade runs.
#[derive(PartialEq, Eq)]
pub(super) enum Migrations<'a> {
    None,
    /// The component lists no names, so its migration runs in every upgrade, after the conversions.
    Unnamed,
    /// These have not run yet. They run before the conversions.
    Named(Vec<&'a str>),
}

pub(super) struct TablePlan<'a> {
    pub(super) table: &'a Table,
    pub(super) rows: Rows,
    /// The fields that may be deleted.
    pub(super) dropped: Vec<String>,
    /// The computed indexes that are known to need a rebuild.
    pub(super) rebuilt: Vec<&'a ComputedIndex>,
    has_rows: bool,
}

/// What happens to the rows of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rows {
    Kept,
    /// Nothing says what they are, so they are checked, and converted if necessary.
    Checked,
    /// They are converted to a higher version.
    Converted,
    /// They lose fields.
    Trimmed,
    /// There are none, or they are deleted.
    Cleared,
}

impl TablePlan<'_> {
    pub(super) fn loses_fields(&self) -> bool {
        self.rows == Rows::Trimmed || self.rows == Rows::Checked && !self.dropped.is_empty()
    }
}

impl<'a> Plan<'a> {
    pub(in crate::service) fn new(
        state: &State,
        old: Option<&'a Description>,
        target: Target<'a>,
    ) -> Result<Self, StoreError> {
        let mut plan = Self {
            old,
            target,
            changes: Vec::new(),
            refusals: Vec::new(),
            tables: Vec::new(),
            cleared_keys: Vec::new(),
            cleared_timers: Vec::new(),
            checked_timers: Vec::new(),
            migrations: Migrations::None,
        };
        plan.migrations = plan.compare_migrations(state);
        match (old, target.description) {
            (_, Some(new)) => plan.compare(state, new)?,
            (Some(_), None) => plan.lose(
                DESCRIPTION,
                "the new component has no description, so every user could call every function, and the host's \
                 indexes would go",
                "describe it",
            ),
            (None, None) => {}
        }
        Ok(plan)
    }

    /// What the tables need. With `is_early`, only that which is possible while the old component serves.
    pub(in crate::service) fn needs(&self, state: &State, is_early: bool) -> Vec<Needs<'a>> {
        let catalog = state.catalog().filter(|_| self.old.is_some());
        let needs = |plan: &TablePlan<'a>| {
            let ready = catalog.map_or(&[][..], |catalog| catalog.ready_of(&plan.table.name));
            let indexes = layouts(plan.table).filter(|layout| !ready.iter().any(|index| index.layout == *layout));
            let check = matches!(plan.rows, Rows::Checked | Rows::Converted).then(|| plan.dropped.clone());
            Needs { table: plan.table, check, indexes: indexes.collect() }
        };
        let is_possible =
            |plan: &&TablePlan<'_>| !is_early || plan.has_rows && !matches!(plan.rows, Rows::Converted | Rows::Cleared);
        let all = self.tables.iter().filter(is_possible).map(needs);
        all.filter(|needs| needs.check.is_some() || !needs.indexes.is_empty()).collect()
    }

    /// Whether any migration runs.
    pub(in crate::service) fn migrates(&self) -> bool {
        self.migrations != Migrations::None
    }

    /// The named migrations of both components.
    pub(super) fn listed_migrations(&self) -> impl Iterator<Item = &'a String> {
        self.old.into_iter().chain(self.target.description).flat_map(|description| &description.migrations)
    }

    /// Whether a cluster at this level can follow the plan. Returns the refusal if not.
    pub(super) fn check_level(&self, level: FeatureLevel) -> Result<(), String> {
        if self.target.description.is_some() {
            authorization::check_level(level)?;
        }
        let needs = FeatureLevel::NAMED_MIGRATIONS;
        if level >= needs || self.listed_migrations().next().is_none() {
            return Ok(());
        }
        Err(format!(
            "named migrations need feature level {needs}, and the cluster has {level}: upgrade zraft on all its nodes, \
             and remove the setting feature_level"
        ))
    }

    /// The keys and the timers that the new description does not cover.
    pub(super) fn leftovers(&self, state: &State) -> Result<Vec<(u8, Group)>, StoreError> {
        let Some(new) = self.target.description else { return Ok(Vec::new()) };
        let keys = leftovers::keys(state, self.old, new)?.into_iter().map(|group| (DATA, group));
        Ok(keys.chain(leftovers::timers(state, self.old, new)?.into_iter().map(|group| (TIMER, group))).collect())
    }

    /// Whether a leftover may be deleted. Returns the refusal if not.
    pub(super) fn check_leftover(&self, kind: u8, group: &Group) -> Result<(), String> {
        let Group { name, has_empty_values, .. } = group;
        let was_index = self.old.is_some_and(|old| old.computed_indexes().any(|index| index.name == *name));
        let mut indexes = self.tables.iter().flat_map(|plan| &plan.table.indexes);
        let moves_to_host = *has_empty_values && indexes.any(|index| index.name == *name);
        if self.target.drop.contains(name) || kind == DATA && (was_index || moves_to_host) {
            return Ok(());
        }

        let name = name.escape_debug();
        Err(match kind {
            DATA => format!(
                "there is data under the name {name}, which the description lacks: declare it, move it in a migration, \
                 or delete it with --drop {name}"
            ),
            _ => format!(
                "there are timers of the kind {name}, which the description lacks: declare it until they have run, or \
                 delete them with --drop {name}"
            ),
        })
    }

    fn compare(&mut self, state: &State, new: &'a Description) -> Result<(), StoreError> {
        new.tables.iter().try_for_each(|table| self.compare_table(state, table))?;
        new.timers.iter().try_for_each(|kind| self.compare_timer(state, kind))?;
        let old = self.old.iter().flat_map(|old| &old.tables);
        let gone = old.filter(|old| new.table(&old.name).is_none());
        self.changes.extend(gone.map(|old| format!("the table {} is removed", old.name)));
        for (kind, group) in self.leftovers(state)?.into_iter().take(MAX_LISTED) {
            let name = group.name.escape_debug();
            match self.check_leftover(kind, &group) {
                Ok(()) if self.target.drop.contains(&group.name) => self.changes.push(format!("{name} is deleted")),
                Ok(()) => {}
                Err(_) if self.migrates() => self.changes.push(format!("the migration must empty {name}")),
                Err(refusal) => self.refusals.push(refusal),
            }
        }
        self.compare_functions(new);
        Ok(())
    }

    fn compare_migrations(&mut self, state: &State) -> Migrations<'a> {
        let old = self.old.map_or(&[][..], |old| &old.migrations);
        let new = self.target.description.map_or(&[][..], |new| &new.migrations);
        for name in old.iter().filter(|name| !new.contains(name)) {
            let what = format!("the migration {name} has run, and the new component does not list it");
            let way_out =
                "keep its name, because it would run again under another, and an older build may misread its result";
            self.lose(&format!("migration/{name}"), &what, way_out);
        }
        if new.is_empty() {
            return if self.target.has_migration { Migrations::Unnamed } else { Migrations::None };
        }
        if !self.target.has_migration {
            self.refusals
                .push("the component lists migrations, but does not export zraft:service/migration".to_owned());
        }

        let has_run =
            |name: &&String| old.contains(name) || state.catalog().is_some_and(|it| it.migrations.contains(*name));
        let returning = new.iter().filter(has_run).filter(|name| !old.contains(name));
        self.changes
            .extend(returning.map(|name| format!("the migration {name} has run before, and does not run again")));

        let due: Vec<_> = new.iter().filter(|name| !has_run(name)).map(String::as_str).collect();
        let Some(first) = due.first() else { return Migrations::None };
        if let Some(later) = new.iter().skip_while(has_run).find(has_run) {
            self.refusals.push(format!(
                "the migration {first} is listed before {later}, which has already run: move it to the end of the list"
            ));
        }
        Migrations::Named(due)
    }

    /// Notes that the rows of a table make way for others under its name, before any migration.
    fn clear_early(&mut self, name: &str) {
        let what = format!("the rows of the table {name} are deleted before the migration, which cannot read them");
        match self.migrations {
            Migrations::None => {}
            Migrations::Unnamed => self.changes.push(what),
            Migrations::Named(_) => self.refusals.push(format!("{what}: give what replaces the table another name")),
        }
    }

    fn compare_table(&mut self, state: &State, table: &'a Table) -> Result<(), StoreError> {
        let name = &table.name;
        let stored = leftovers::group(state, DATA, &table.name)?;
        let old = self.old.and_then(|old| old.table(name));
        let is_field = |path: &&String| path.strip_prefix(name).is_some_and(|rest| rest.starts_with('.'));
        let dropped = self.target.drop.iter().filter(is_field).cloned().collect();
        let has_rows = stored.is_some();

        let rows = match (old, stored) {
            (None, None) => {
                self.changes.push(format!("the table {name} is new"));
                Rows::Cleared
            }
            (None, Some(_)) => {
                self.changes.push(format!("the rows of the table {name} are checked against its description"));
                if table.version > 1 {
                    self.changes.push(format!("rows of {name} with an older version are converted, while calls wait"));
                }
                Rows::Checked
            }
            (Some(old), stored) => self.compare_rows(old, table, stored),
        };

        let rebuilt = self.compare_indexes(state, old, table, rows)?;
        self.tables.push(TablePlan { table, rows, dropped, rebuilt, has_rows });
        Ok(())
    }

    fn compare_rows(&mut self, old: &Table, new: &Table, stored: Option<Group>) -> Rows {
        let name = &new.name;
        let mut changes = Vec::new();
        let mut problems = Vec::new();
        // Shown with the refusals, whose wording is replicated.
        let mut advice = Vec::new();
        let mut rows = Rows::Kept;
        let convert =
            format!("give the table version {} with a function that converts its rows", u16::from(old.version) + 1);

        let from = show_key_type(&old.key);
        let to = show_key_type(&new.key);
        if !keeps_keys(&old.key, &new.key) {
            let way_out = "move the rows to a table with another name in a migration".to_owned();
            problems.push((format!("the key of the table {name} changes from {from} to {to}"), way_out));
        } else if old.key != new.key {
            changes.push(format!("the key of the table {name} gains cases: {to}"));
        }

        let versions = format!("the table {name} goes from version {} to {}", old.version, new.version);
        match new.version.cmp(&old.version) {
            std::cmp::Ordering::Less => problems.push((versions, convert)),
            std::cmp::Ordering::Greater => {
                changes.push(format!("{versions}: its rows are converted, while calls wait"));
                rows = Rows::Converted;
            }
            std::cmp::Ordering::Equal => {
                for change in compare_rows(&old.row, &new.row, name) {
                    match change {
                        Change::Safe(text) => changes.push(text),
                        Change::Unsafe(text) => problems.push((text, convert.clone())),
                        Change::Removed { path, .. } if self.target.drop.contains(&path) => {
                            changes.push(format!("{path} is deleted from all rows, while calls wait"));
                            rows = Rows::Trimmed;
                        }
                        Change::Removed { path, successor } => {
                            advice.extend(successor.as_ref().map(|name| rename_advice(&path, name)));
                            let way_out = format!("{convert}, or delete the field's values with --drop {path}");
                            problems.push((removal(&path, successor), way_out));
                        }
                    }
                }
            }
        }

        // A problem refuses the upgrade only if there are rows that the operator has not agreed to drop.
        match stored {
            None if problems.is_empty() && changes.is_empty() => return Rows::Kept,
            None => self.changes.push(format!("the table {name} changes, and has no rows")),
            Some(_) if problems.is_empty() => {
                if rows == Rows::Kept && new.row.has_any() {
                    changes.push(format!(
                        "the description omits types in the table {name}, so only a sample is checked: if they have \
                         changed, raise the table's version, which reads every row"
                    ));
                }
                self.changes.append(&mut changes);
                return rows;
            }
            Some(group) if self.target.drop.contains(name) => {
                self.changes.push(format!("all rows of the table {name} are deleted"));
                self.cleared_keys.push(group.range);
                self.clear_early(name);
            }
            Some(_) => {
                self.changes.append(&mut advice);
                self.refusals.extend(problems.into_iter().map(|(what, way_out)| format!("{what}: {way_out}")));
            }
        }
        Rows::Cleared
    }

    /// Returns the computed indexes to rebuild.
    fn compare_indexes(
        &mut self,
        state: &State,
        old: Option<&Table>,
        new: &'a Table,
        rows: Rows,
    ) -> Result<Vec<&'a ComputedIndex>, StoreError> {
        let old_layouts: Vec<_> = old.into_iter().flat_map(layouts).collect();
        for layout in layouts(new).filter(|layout| !old_layouts.contains(layout)) {
            let verb = if old_layouts.iter().any(|old| old.name == layout.name) { "rebuilt" } else { "built" };
            let unique = if layout.is_unique { ", unless two rows have the same key in it" } else { "" };
            let wait = if rows == Rows::Converted { ", while calls wait" } else { "" };
            self.changes.push(format!("the index {} is {verb}{wait}{unique}", layout.name));
        }

        let names = |table: &Table| -> Vec<String> {
            let computed = table.computed_indexes.iter().map(|index| index.name.clone());
            table.indexes.iter().map(|index| index.name.clone()).chain(computed).collect()
        };
        let gone = old.into_iter().flat_map(names).filter(|name| !names(new).contains(name));
        self.changes.extend(gone.map(|name| format!("the index {name} is deleted")));

        let is_kept =
            |index: &&ComputedIndex| rows == Rows::Kept && old.is_some_and(|it| it.computed_indexes.contains(index));
        let rebuilt: Vec<_> = new.computed_indexes.iter().filter(|index| !is_kept(index)).collect();
        for ComputedIndex { name, .. } in &rebuilt {
            self.changes.push(format!("the computed index {name} is built, while calls wait"));
            if leftovers::group(state, DATA, name)?.is_some_and(|group| !group.has_empty_values) {
                self.lose(name, &format!("the index {name} has the name of a table with rows"), "rename it");
                self.clear_early(name);
            }
        }
        Ok(rebuilt)
    }

    fn compare_timer(&mut self, state: &State, new: &'a TimerKind) -> Result<(), StoreError> {
        let name = &new.name;
        let old = self.old.and_then(|old| old.timers.iter().find(|old| old.name == *name));
        let stored = leftovers::group(state, TIMER, name)?;
        let (Some(old), Some(stored)) = (old, stored.as_ref()) else {
            if old.is_none() && stored.is_some() {
                self.changes.push(format!("the data of the timers {name} is checked against its description"));
                self.checked_timers.push(new);
            } else if old != Some(new) && !new.is_set_by_host() {
                self.changes.push(format!("the timers {name} have data of type {}", new.data));
            }
            return Ok(());
        };

        let mut problems = Vec::new();
        for change in compare_rows(&old.data, &new.data, name) {
            match change {
                Change::Safe(text) => self.changes.push(format!("in timers, {text}")),
                Change::Removed { path, .. } if self.target.drop.contains(&path) => {
                    self.changes.push(format!("in timers, {path} is deleted, while calls wait"));
                    self.checked_timers.push(new);
                }
                Change::Removed { path, successor } => problems.push(removal(&path, successor)),
                Change::Unsafe(text) => problems.push(text),
            }
        }

        if !problems.is_empty() {
            let way_out = match old.endpoint {
                Some(_) => "declare another kind of request, and keep this one until its pending requests are handled",
                None => "declare another kind of timer, and keep this one until its timers have run",
            };
            self.lose(name, &format!("in timers that are set, {}", problems.join(", and ")), way_out);
            self.cleared_timers.push(stored.range.clone());
        }
        Ok(())
    }

    fn compare_functions(&mut self, new: &Description) {
        let old = self.old.map_or(&[][..], |old| &old.functions);
        for function @ FunctionDeclaration { name, kind, callers, ephemeral } in &new.functions {
            let ephemeral = if *ephemeral { ", and takes ephemeral calls" } else { "" };
            match old.iter().find(|old| old.name == *name) {
                Some(old) if old == function => {}
                Some(old) => self.changes.push(format!(
                    "the function {name} was a {} for {}, and becomes a {kind} for {callers}{ephemeral}",
                    old.kind, old.callers
                )),
                None => self.changes.push(format!("the function {name} is a {kind} for {callers}{ephemeral}")),
            }
        }
        let gone = old.iter().filter(|old| !new.functions.iter().any(|new| new.name == old.name));
        self.changes.extend(gone.map(|old| format!("the function {} is removed", old.name)));
    }

    /// Records a loss, which needs the operator's consent under this name.
    fn lose(&mut self, name: &str, what: &str, way_out: &str) {
        if self.target.drop.iter().any(|dropped| dropped == name) {
            self.changes.push(format!("{what}: --drop {name} allows the loss"));
        } else {
            self.refusals.push(format!("{what}: {way_out}, or accept the loss with --drop {name}"));
        }
    }
}

fn removal(path: &str, successor: Option<String>) -> String {
    format!("{path} is removed{}", successor.map_or(String::new(), |name| format!(", or renamed to {name}")))
}

fn rename_advice(path: &str, successor: &str) -> String {
    format!(
        "if {path} is renamed to {successor}, it can keep its stored name: `storedAs` in TypeScript, `@stored_as` in \
         Python, `#[serde(rename)]` in Rust"
    )
}
