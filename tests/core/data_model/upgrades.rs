//! Upgrades, and their preparation, between which any other step can happen.

use rand::RngExt;
use zraft::codec;
use zraft::description::UpgradeArgument;
use zraft::machine::{Command, Outcome};
use zraft::protocol::{DataPart, DataRead, DataWrite, DataWritten, UpgradeRefusal, UpgradeTarget};
use zraft::raft::{Payload, Upgrade};

use super::shop::{Bug, Build, CodeIndex, migration_name};
use super::{FULL, Sequence};

pub fn first_build(rng: &mut impl RngExt) -> Build {
    Build {
        version: 1,
        has_tips: true,
        has_receipts: true,
        codes: any_index(rng),
        has_digits: rng.random(),
        migrations: rng.random_range(0..2),
        bug: None,
    }
}

fn any_index(rng: &mut impl RngExt) -> Option<CodeIndex> {
    [None, Some(CodeIndex::Plain), Some(CodeIndex::Unique)][rng.random_range(0..3)]
}

impl Sequence {
    fn take_next_build(&mut self) -> Build {
        let Self { rng, model, next_build, .. } = self;
        let old = model.build;
        let mut new = next_build.take().unwrap_or_else(|| {
            let converts = rng.random_bool(0.3);
            Build {
                version: old.version + u8::from(converts),
                has_tips: (old.has_tips || converts) && rng.random_bool(0.7),
                has_receipts: rng.random_bool(0.8),
                codes: if rng.random() { old.codes } else { any_index(rng) },
                has_digits: old.has_digits ^ rng.random_bool(0.3),
                migrations: match rng.random_range(0..20) {
                    0 => old.migrations.saturating_sub(1),
                    1..5 => old.migrations + rng.random_range(1..3),
                    _ => old.migrations,
                },
                bug: [Bug::FailingTimers, Bug::EndlessMigration].get(rng.random_range(0..6)).copied(),
            }
        });
        // Only the last migration of an upgrade may write a table that loses a field.
        new.has_tips |= old.has_tips && old.version == new.version && new.migrations > model.migrated + 1;
        new
    }

    /// Returns the target of an upgrade, with the consent to all that it deletes.
    fn target(&self, new: Build) -> UpgradeTarget {
        let old = self.model.build;
        let mut drop: Vec<_> =
            (new.migrations..old.migrations).map(|it| format!("migration/{}", migration_name(it))).collect();
        drop.extend((old.has_tips && !new.has_tips && old.version == new.version).then(|| "orders.tip".to_owned()));
        drop.extend((old.has_receipts && !new.has_receipts).then(|| "receipts".to_owned()));
        UpgradeTarget { description: Some(new.describe()), has_migration: new.migrations > 0, drop }
    }

    /// Prepares a piece, which must change nothing that can be seen. Some preparations are abandoned.
    pub(super) fn prepare(&mut self) {
        let new = self.take_next_build();
        self.note(("prepare", new));
        self.next_build = self.rng.random_bool(0.8).then_some(new);

        let outcome = self.apply(&Command::WriteData { by: None, write: DataWrite::Prepare(self.target(new)) });
        let Outcome::Written(Ok(reply)) = outcome else { panic!("a preparation comes to {outcome:?}") };
        match codec::decode(&reply).expect("a result as it was written") {
            DataWritten::Done => {}
            DataWritten::Preparing { .. } => self.count("upgrade", "prepared"),
            DataWritten::Refused { reason, .. } => {
                assert!(reason.contains(FULL) || reason.contains("unique"), "{reason}")
            }
        }
    }

    pub(super) fn upgrade(&mut self) {
        self.next_moment();
        let old = self.model.build;
        let new = self.take_next_build();
        let target = self.target(new);
        let loses_data = self.model.loses_data(new);
        self.note(("upgrade", new));

        let Some(DataPart::Plan(plan)) = self.cluster.read(&DataRead::Plan(target.clone())).pop() else {
            panic!("no plan")
        };
        assert!(plan.refusals.is_empty(), "{plan:?}");

        let from = self.cluster.machine.component();
        let to = self.cluster.builds.add(new);
        let entry = |drop| {
            let migration = UpgradeArgument { drop, migration: None }.encode();
            Payload::Upgrade(Box::new(Upgrade { from, to, migration }))
        };
        if loses_data {
            let outcome = self.cluster.apply(entry(Vec::new()), self.now_ms);
            assert!(matches!(outcome, Outcome::NotUpgraded(_)), "data is deleted without consent");
            self.count("upgrade", "without consent");
            self.compare();
        }

        let grows = new.codes.is_some() && old.codes.is_none()
            || new.has_digits && !old.has_digits
            || new.has_tips && !old.has_tips;
        let limit_bytes = if grows { self.cluster.quota_bytes() } else { u64::MAX };
        let is_full = self.is_full();
        let migrates = new.migrations > self.model.migrated;
        let result_of = |outcome| match outcome {
            Outcome::Upgraded { .. } => Ok(()),
            Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) => Err(reason),
            other => panic!("an upgrade comes to {other:?}"),
        };
        let result = self.attempt("upgrade", entry(target.drop), limit_bytes, result_of, |model, at| {
            model.upgrade(at, new, is_full)
        });

        if result.is_some() {
            self.count_if(new.version > old.version, "upgrade", "converts");
            self.count_if(migrates, "upgrade", "migrates");
            self.count_if(loses_data, "upgrade", "drops");
            self.count_if(is_full, "upgrade", "in a full state");
        }
    }
}
