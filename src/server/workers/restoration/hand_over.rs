//! Moves a restored backend to a fresh instance. Its image can hold a generator that the original cluster has seeded, so
//! that both clusters would draw the same secrets.
//!
//! The first snapshot is durable before this begins, and is only replaced by a complete one. So a restore never fails here.

use crate::machine::{Budget, ComponentSource, Factory, Fault};
use crate::protocol::HandOver;
use crate::server::memory::MemoryGauge;
use crate::server::workers::backend::snapshot::write_machine;
use crate::server::workers::components::ComponentRegistry;
use crate::server::workers::rebuild::snapshot_header;
use crate::server::workers::restoration::{Restoration, RestoredCluster};
use crate::settings::Budgets;
use crate::trial::{Scratch, Setup, Trial};
use crate::types::Digest;

impl Restoration {
    /// Hands a backend over if it has drawn random numbers, and notes the result in `restored`.
    pub(crate) fn shed_old_seed(&self, restored: &mut RestoredCluster, memory: &MemoryGauge) {
        if restored.hand_over == HandOver::Needless {
            return;
        }

        let handed_over = memory.bounded(|| self.hand_over(restored)).unwrap_or_else(|lack| Err(lack.to_string()));
        restored.hand_over = match handed_over {
            Ok(()) => HandOver::Done { index: restored.meta.position.index },
            Err(reason) => {
                tracing::warn!(cluster = %restored.genesis.cluster,
                    "the backend keeps its instance, which might repeat random numbers of the original: {reason}");
                HandOver::Kept { reason }
            }
        };
    }

    fn hand_over(&self, restored: &RestoredCluster) -> Result<(), String> {
        let mut own_build = OwnBuild { registry: &self.registry, restored };
        let load = || self.load(restored).map_err(|error| error.to_string());
        let factory = own_build.factory(restored.genesis.component, restored.genesis.settings.budgets);
        if let Factory::Backend(factory) = factory.map_err(|fault| fault.to_string())? {
            let scratch = &Scratch::beside(&self.snapshots, 0);
            let setup = Setup { factory, budget: Budget::Relaxed, samples: &[], scratch, is_abandoned: &|| false };
            Trial::without_losses(setup.try_hand_over(load()?))?;
        }

        let mut machine = load()?;
        machine.hand_over_now(&mut own_build)?;
        let writer = self.snapshots.create(self.first, &snapshot_header(&machine, &restored.meta));
        let written = write_machine(&mut machine, writer.map_err(|error| error.to_string())?, &|| {});
        written.map(drop).map_err(|error| error.to_string())
    }
}

/// The component of the new cluster.
struct OwnBuild<'a> {
    registry: &'a ComponentRegistry,
    restored: &'a RestoredCluster,
}

impl ComponentSource for OwnBuild<'_> {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        let genesis = self.restored.genesis.running(component, budgets);
        self.registry.factory(&genesis, &self.restored.component).map_err(|error| Fault::Host(error.to_string()))
    }
}
