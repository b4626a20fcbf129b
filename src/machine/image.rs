//! Images: plain copies of a machine, which take a small part of the time of a snapshot and a restore.

use std::sync::Arc;

use crate::access::AccessControl;
use crate::feature_level::FeatureLevel;
use crate::machine::outside_state::Outside;
use crate::machine::postponed::Postponed;
use crate::machine::request_ids::{EvictionWarning, RequestIds};
use crate::machine::session::Sessions;
use crate::machine::signatures::FormerSignatures;
use crate::machine::{Backend, BackendImage, ComponentSource, Fault, Genesis, Instance, Machine, Seed, Shapes};
use crate::settings::ExtendedSettings;
use crate::types::{HashChain, Index, LogPosition};

/// A copy of a [`Machine`] that runs a backend. It also has what the backend's snapshots would lose.
pub struct Image {
    genesis: Genesis,
    extended: ExtendedSettings,
    applied: LogPosition,
    time_ms: u64,
    chain: HashChain,
    sessions: Sessions,
    request_ids: RequestIds,
    access: Arc<AccessControl>,
    signatures: Arc<FormerSignatures>,
    level: FeatureLevel,
    seed: Option<Seed>,
    outside: Outside,
    backend_version: String,
    backend: Box<dyn BackendImage>,
    postponed: Postponed,
}

impl Machine {
    /// A hand-over can take this many times the backend's memory, for the new instance and the buffers of both. With
    /// less to spare, no image may compete with it.
    pub(crate) const HAND_OVER_COPIES: u64 = 5;

    /// Copies the machine, unless it runs a service, or a backend that cannot be copied. The memory of an `outdated`
    /// image is reused.
    pub fn image(&mut self, outdated: Option<Image>) -> Option<Image> {
        let backend = self.instance.image(outdated.map(|image| image.backend))?;
        Some(Image {
            genesis: self.genesis.clone(),
            extended: self.extended,
            applied: self.applied,
            time_ms: self.time_ms,
            chain: self.chain,
            sessions: self.sessions.clone(),
            request_ids: self.request_ids.clone(),
            access: Arc::clone(&self.access),
            signatures: Arc::clone(&self.signatures),
            level: self.level,
            seed: self.seed,
            outside: self.outside.clone(),
            backend_version: self.backend_version.clone(),
            backend,
            postponed: self.postponed,
        })
    }

    /// Copies the backend before it hands its state over. Writing the state can take its memory far beyond the budget,
    /// and linear memory never shrinks.
    pub(super) fn save_backend(&mut self, components: &dyn ComponentSource) -> Option<Box<dyn BackendImage>> {
        let has_room = components.has_spare_room(Self::HAND_OVER_COPIES * self.memory()?.used_bytes);
        if has_room { self.instance.image(None) } else { None }
    }

    /// Returns to the [saved](Self::save_backend) backend after a refused hand-over. Both have the same state.
    pub(super) fn revert_backend(&mut self, saved: Option<Box<dyn BackendImage>>) {
        if let Some(Ok(backend)) = saved.map(|image| image.load()) {
            self.instance = Instance::Backend(backend);
        }
    }
}

impl Image {
    /// The last entry that the machine had applied.
    #[must_use]
    pub fn index(&self) -> Index {
        self.applied.index
    }

    /// Creates a machine that continues exactly like the original.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node has no room for it.
    pub fn load(&self) -> Result<Machine, Fault> {
        Ok(self.machine_around(self.backend.load()?))
    }

    /// Like [`load`](Self::load), but reuses the instance of an earlier copy if it can, or else drops that first.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node has no room for it.
    pub fn load_over(&self, outdated: Machine) -> Result<Machine, Fault> {
        let Machine { instance, eviction_warning, .. } = outdated;
        let machine = if let Instance::Backend(mut backend) = instance
            && backend.overwrite(&*self.backend)
        {
            self.machine_around(backend)
        } else {
            self.load()?
        };
        Ok(Machine { eviction_warning, ..machine })
    }

    fn machine_around(&self, backend: Box<dyn Backend>) -> Machine {
        Machine {
            instance: Instance::Backend(backend),
            genesis: self.genesis.clone(),
            extended: self.extended,
            applied: self.applied,
            time_ms: self.time_ms,
            chain: self.chain,
            sessions: self.sessions.clone(),
            request_ids: self.request_ids.clone(),
            access: Arc::clone(&self.access),
            signatures: Arc::clone(&self.signatures),
            level: self.level,
            seed: self.seed,
            outside: self.outside.clone(),
            backend_version: self.backend_version.clone(),
            postponed: self.postponed,
            eviction_warning: EvictionWarning::default(),
            shapes: Shapes::default(),
        }
    }
}
