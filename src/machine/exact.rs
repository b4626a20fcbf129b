//! Exact snapshots, which hold a backend's image. A machine that is restored from one continues the very instance, with
//! all that the backend's own `snapshot` would omit: the order of a hash table, a seeded generator, a global variable.
//!
//! ```text
//! chunks = "zraftimg", format version (4 bytes), component digest (32), ancestor (16), disturbed (1), image
//! ```
//!
//! `wasm::instance::format` has the image. Numbers are little-endian. The head of the snapshot is the same as for the backend's own form, so earlier versions of
//! zraft can copy it into a backup.
//!
//! Below [`FeatureLevel::EXACT_SNAPSHOTS`], replicas restore their instances at different entries, so their memories
//! differ without any fault. The *ancestor* tells that apart from damage. It is the hash of the instance at the entry at
//! which its snapshots became exact, and passes through all later snapshots and hand-overs. Replicas with the same
//! ancestor must have the same memory (`replica::memory_check`), unless a query has *disturbed* it since its last hand-over.

use crate::component::{BackendImage, ChunkReader, ChunkSink, StateHash};
use crate::feature_level::FeatureLevel;
use crate::machine::{Backend, Fault, Image, Instance, Kind, Lineage, Machine, SnapshotHead, StartError};
use crate::types::Digest;

const MAGIC: &[u8] = b"zraftimg";
const VERSION: u32 = 1;

impl<I> Machine<I> {
    /// Whether the machine's snapshots hold the image of its backend.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.lineage.is_some()
    }

    /// See the documentation of the module. `None` unless the machine [is exact](Self::is_exact).
    #[must_use]
    pub fn ancestor(&self) -> Option<StateHash> {
        self.lineage.map(|lineage| lineage.ancestor)
    }

    fn write_prefix(&self, sink: ChunkSink<'_>) -> Result<(), String> {
        let Lineage { ancestor, is_disturbed } = self.lineage.expect("only an exact machine writes its image");
        let component = &self.genesis.component.0;
        sink(
            [MAGIC, &VERSION.to_le_bytes(), component, &ancestor.0.to_le_bytes(), &[is_disturbed.into()]]
                .concat()
                .into(),
        )
    }
}

impl Machine {
    /// Hashes the instance of a backend, which takes about as long as reading its memory once. Returns `None` if it was
    /// disturbed, since no other replica has the same memory then.
    pub fn state_hash(&mut self) -> Option<StateHash> {
        if self.lineage.is_some_and(|lineage| lineage.is_disturbed) { None } else { self.backend_mut()?.state_hash() }
    }

    /// Notes whether the instance has served a query, which its snapshots then say too.
    pub fn set_disturbed(&mut self, is_disturbed: bool) {
        if let Some(lineage) = &mut self.lineage {
            lineage.is_disturbed = is_disturbed;
        }
    }

    /// Runs calls that are no part of the log, such as an export, and then returns to the instance as it was before
    /// them. Later entries then replay as they did in the cluster.
    ///
    /// # Errors
    /// [`Fault::Host`] if there is no memory for the copy.
    pub fn undisturbed<T>(&mut self, calls: impl FnOnce(&mut Self) -> T) -> Result<T, Fault> {
        if !self.is_exact() {
            return Ok(calls(self));
        }

        let no_room = || Fault::Host("there is no memory for a copy of the backend".to_owned());
        let saved = self.instance.image(None).ok_or_else(no_room)?;
        let result = calls(self);
        if !self.backend_mut().is_some_and(|backend| backend.overwrite(&*saved)) {
            self.instance = Instance::Backend(saved.load()?);
        }
        Ok(result)
    }

    /// Makes the snapshots exact if the level and the component allow it. Runs whenever one of those has changed.
    pub(super) fn update_exactness(&mut self) {
        let may_be_exact = self.level >= FeatureLevel::EXACT_SNAPSHOTS;
        let hash = self.backend_mut().filter(|_| may_be_exact).and_then(|backend| backend.state_hash());
        self.lineage = hash.map(|ancestor| self.lineage.unwrap_or(Lineage { ancestor, is_disturbed: false }));
    }

    /// Writes an exact snapshot straight from the instance.
    pub(super) fn write_image(&mut self, sink: ChunkSink<'_>) -> Result<(), String> {
        self.write_prefix(sink)?;
        self.backend_mut().expect("only a backend is exact").write_image(sink)
    }

    fn backend_mut(&mut self) -> Option<&mut dyn Backend> {
        match &mut self.instance {
            Instance::Backend(backend) => Some(&mut **backend),
            Instance::Service(_) => None,
        }
    }
}

impl Image {
    /// Writes the chunks of an exact snapshot.
    ///
    /// # Errors
    /// If the sink fails.
    ///
    /// # Panics
    /// Unless the machine [is exact](Self::is_exact).
    pub fn write_snapshot(&self, sink: ChunkSink<'_>) -> Result<(), String> {
        self.write_prefix(sink)?;
        BackendImage::write(&*self.instance, sink)
    }
}

impl SnapshotHead {
    /// Reads what precedes the image, and returns the lineage. If the snapshot is not exact, it consumes nothing.
    pub(super) fn read_exact_prefix(&self, reader: &mut ChunkReader<'_>) -> Result<Option<Lineage>, StartError> {
        let mut read = || {
            let may_be_exact = self.host.level >= FeatureLevel::EXACT_SNAPSHOTS && self.host.kind() == Kind::Backend;
            if !may_be_exact || !reader.starts_with(MAGIC)? {
                return Ok(None);
            }
            reader.bytes(MAGIC.len())?;

            let version = u32::from_le_bytes(reader.array()?);
            if version != VERSION {
                return Err(format!("its image has format version {version}, and this release reads {VERSION}"));
            }
            let component = Digest(reader.array()?);
            if component != self.backend {
                return Err(format!("it is an image of component {component}, which no other component can load"));
            }
            let ancestor = StateHash(u128::from_le_bytes(reader.array()?));
            Ok(Some(Lineage { ancestor, is_disturbed: reader.array()? != [0] }))
        };
        read().map_err(StartError::Source)
    }
}
