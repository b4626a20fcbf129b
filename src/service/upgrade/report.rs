//! Presents a plan to the operator. No replica acts on this, so it can change without a feature level.

use super::estimate;
use super::plan::{Migrations, Plan, Rows};
use crate::feature_level::FeatureLevel;
use crate::protocol::UpgradePlan;
use crate::service::call::component::Component;
use crate::service::{State, StoreError};

impl Plan<'_> {
    /// `current` is the component that serves.
    pub(in crate::service) fn into_report(
        mut self,
        current: &Component,
        state: &State,
    ) -> Result<UpgradePlan, StoreError> {
        self.refusals.extend(self.check_level(current.level).err());
        self.report_migrations(current.level);
        self.report_outside(state, current.level)?;

        let needs = self.needs(state, true);
        let is_displacing = state.catalog().is_some_and(|catalog| catalog.has_other_pending(&needs));
        self.changes.extend(is_displacing.then(|| "what was prepared for another upgrade is deleted".to_owned()));
        if self.refusals.is_empty() {
            self.changes.extend(estimate::wait(&self, current, state)?);
        }
        let needs_preparation = is_displacing || !needs.is_empty();
        Ok(UpgradePlan { changes: self.changes, refusals: self.refusals, needs_preparation })
    }

    /// Says which migrations run, and what they see of the tables that change.
    fn report_migrations(&mut self, level: FeatureLevel) {
        match &self.migrations {
            Migrations::None => return,
            Migrations::Unnamed => self.changes.push("the migration runs, while calls wait".to_owned()),
            Migrations::Named(names) => {
                self.changes.extend(names.iter().map(|name| format!("the migration {name} runs, while calls wait")));
            }
        }

        let needs = FeatureLevel::NAMED_MIGRATIONS;
        for plan in &self.tables {
            let name = &plan.table.name;
            if plan.loses_fields() && level < needs {
                self.refusals.push(format!(
                    "below feature level {needs}, the table {name} loses its fields before the migration can read them: \
                     upgrade zraft on all nodes first, or drop the fields in a later build without the migration"
                ));
            } else if plan.rows == Rows::Converted && self.migrations == Migrations::Unnamed {
                self.changes
                    .push(format!("the migration has no name, so it sees the table {name} only after its conversion"));
            } else if plan.rows == Rows::Converted || plan.loses_fields() {
                self.changes.push(format!("migrations begin with the table {name} as it was before this upgrade"));
            }
        }
    }
}
