//! Images: plain copies of a machine, which take a small part of the time of a snapshot and a restore.

use crate::machine::request_ids::EvictionWarning;
use crate::machine::{BackendImage, Fault, Instance, Machine, Shapes};
use crate::types::Index;

/// A copy of a [`Machine`] that runs a backend. It also has what the backend's own `snapshot` would omit.
pub type Image = Machine<Box<dyn BackendImage>>;

impl<I> Machine<I> {
    /// Returns a machine with a copy of the host's state, around another instance.
    pub(super) fn with_instance<J>(&self, instance: J) -> Machine<J> {
        Machine {
            genesis: self.genesis.clone(),
            extended: self.extended,
            applied: self.applied,
            time_ms: self.time_ms,
            chain: self.chain,
            sessions: self.sessions.clone(),
            request_ids: self.request_ids.clone(),
            access: self.access.clone(),
            signatures: self.signatures.clone(),
            level: self.level,
            seed: self.seed,
            outside: self.outside.clone(),
            backend_version: self.backend_version.clone(),
            lineage: self.lineage,
            instance,
            postponed: self.postponed,
            eviction_warning: EvictionWarning::default(),
            shapes: Shapes::default(),
        }
    }
}

impl Machine {
    /// Copies the machine, unless it runs a service, or a backend that cannot be copied. The memory of an `outdated`
    /// image is reused.
    pub fn image(&mut self, outdated: Option<Image>) -> Option<Image> {
        let backend = self.instance.image(outdated.map(|image| image.instance))?;
        Some(self.with_instance(backend))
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
        Ok(self.with_instance(Instance::Backend(self.instance.load()?)))
    }

    /// Like [`load`](Self::load), but reuses the instance of an earlier copy if it can, or else drops that first.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node has no room for it.
    pub fn load_over(&self, outdated: Machine) -> Result<Machine, Fault> {
        let Machine { instance, eviction_warning, .. } = outdated;
        let machine = if let Instance::Backend(mut backend) = instance
            && backend.overwrite(&*self.instance)
        {
            self.with_instance(Instance::Backend(backend))
        } else {
            self.load()?
        };
        Ok(Machine { eviction_warning, ..machine })
    }
}
