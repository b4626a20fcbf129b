//! The state of a service: one ordered map from bytes to bytes, whose keys `layout` describes.
//!
//! It is a short stack of layers over a base, such as a database on disk. The top layer receives all writes. The layers
//! in between are sealed: they are being committed, their commit has failed, or a migration has spilled them to disk.
//!
//! To commit, [`State::freeze`] seals the top layer, a clone of the state goes to the thread that writes
//! [`State::frozen`] to the base, and [`State::committed`] replaces the frozen layers by the new base. Neither step
//! changes what the top layer sees below it.
//!
//! `merge` reads the [`Base`] and the layers (`layer`, `spill`) as one, and skips their range tombstones (`ranges`).
//! `gaps` spares new keys the search in the lower layers. `snapshot` serializes the state.

pub(super) mod base;
pub(super) mod gaps;
pub(super) mod key_range;
pub(super) mod layer;
pub(super) mod layout;
pub(super) mod map;
pub(super) mod map_key;
pub(super) mod merge;
pub(super) mod ranges;
pub(super) mod small_bytes;
pub(super) mod snapshot;
pub(super) mod spill;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::service::call::overlay::Write;
use crate::service::data::catalog::Catalog;
use crate::service::limits::WRITE_COST;
use crate::service::state::gaps::Gaps;
use crate::service::state::layer::Layer;
use crate::service::state::layout::Counters;
use crate::service::state::map::Path;
use crate::service::state::merge::{Cursor, Merge, Pages, Source};
use crate::service::state::ranges::Span;
use crate::service::state::spill::Spilled;
use crate::service::{Base, Change, KeyRange, Order, Scratch, StoreError};

/// The component's keys and values, and the host's metadata about them. Cloning takes constant time and yields a
/// snapshot.
///
/// # Invariants
/// - The frozen layers are the oldest sealed ones, and do not change until their commit ends. The last of them is in
///   memory, and has the counters.
/// - Only spilled layers lie above them, and no two sealed layers in memory are adjacent.
///
/// The counters, the summary and the catalog describe the entries. But a base can be damaged, so a disagreement with it
/// is an error, and is never asserted.
#[derive(Clone, Default)]
pub struct State {
    top: Layer,
    below: Arc<Below>,
    /// The bytes written since the last [`freeze`](Self::freeze), including those that were overwritten.
    written_bytes: u64,
    /// The new keys outside the known gaps since a gap was last looked up.
    unsampled_keys: u32,
    counters: Counters,
    summary: Summary,
    /// `None` until a service runs on a state that has no stored catalog.
    catalog: Option<Arc<Catalog>>,
}

/// The sealed layers and the base.
#[derive(Clone, Default)]
struct Below {
    /// Oldest first.
    sealed: Vec<Sealed>,
    /// How many of them are being committed.
    frozen: usize,
    base: Option<Arc<dyn Base>>,
    /// Must be cleared when a layer is sealed.
    gaps: Gaps,
}

#[derive(Clone)]
enum Sealed {
    InMemory(Layer),
    Spilled(Spilled),
}

/// Values derived from the entries, cached because they are needed often.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    /// When the first key expires.
    pub(super) expiry_ms: Option<u64>,
    /// When the first timer is due.
    pub(super) timer_ms: Option<u64>,
    pub(super) failing_timers: u64,
    /// The size of the segments of events.
    pub(super) segment_bytes: u64,
    /// False only if no key has a lifetime. Unlike the other fields, it may differ between replicas.
    pub(super) may_have_lifetimes: bool,
}

impl State {
    /// Opens the state that is stored in a base.
    ///
    /// # Errors
    /// [`StoreError::Host`] if the base holds no state, or cannot be read.
    pub fn of_base(base: Arc<dyn Base>) -> Result<Self, StoreError> {
        let counters = base.get(&[layout::COUNTERS]).map_err(StoreError::Host)?;
        let counters = Counters::decode(&counters.unwrap_or_default())?;
        let below = Arc::new(Below { base: Some(base), ..Below::default() });
        Self { below, counters, ..Self::default() }.summarized()
    }

    /// Seals the current changes for a commit. Returns false, and does nothing, if a commit is in progress.
    pub fn freeze(&mut self) -> bool {
        if self.below.frozen > 0 {
            return false;
        }

        self.top.put(&layout::END, Path::default(), self.counters.encode(), true);
        let top = std::mem::take(&mut self.top);
        let below = Arc::make_mut(&mut self.below);
        match below.sealed.last_mut() {
            // Failed commits must not pile up layers.
            Some(Sealed::InMemory(last)) => last.absorb(&top),
            _ => below.sealed.push(Sealed::InMemory(top)),
        }
        debug_assert!(below.sealed.windows(2).all(|pair| pair.iter().any(Sealed::is_spilled)), "layers do not pile up");

        below.frozen = below.sealed.len();
        below.gaps = Gaps::default();
        self.written_bytes = 0;
        true
    }

    /// Leaves the [frozen](Self::freeze) changes to the next commit, after this one has failed.
    pub fn thaw(&mut self) {
        Arc::make_mut(&mut self.below).frozen = 0;
    }

    /// The [frozen](Self::freeze) changes, in the order in which they must be applied to the base.
    pub fn frozen(&self) -> impl Iterator<Item = Result<Change, StoreError>> {
        self.below.sealed[..self.below.frozen].iter().flat_map(|layer| -> Box<dyn Iterator<Item = _> + '_> {
            match layer {
                Sealed::InMemory(layer) => Box::new(layer.changes().map(Ok)),
                Sealed::Spilled(layer) => Box::new(layer.changes()),
            }
        })
    }

    /// An upper bound on the size of the frozen keys and values, in bytes.
    #[must_use]
    pub fn frozen_bytes(&self) -> u64 {
        let size_bytes = |layer: &Sealed| match layer {
            Sealed::InMemory(layer) => layer.size_bytes(),
            Sealed::Spilled(layer) => layer.size_bytes(),
        };
        self.below.sealed[..self.below.frozen].iter().map(size_bytes).sum()
    }

    /// Replaces the [frozen](Self::freeze) changes with the base that contains them. Returns false, and does nothing,
    /// if the commit belongs to another state.
    pub fn committed(&mut self, base: Arc<dyn Base>) -> bool {
        let Below { sealed, frozen, gaps, .. } = &*self.below;
        if *frozen == 0 {
            return false;
        }

        assert!(!sealed[*frozen - 1].is_spilled(), "a commit ends with the layer that has the counters");
        debug_assert!(sealed[*frozen..].iter().all(Sealed::is_spilled), "only a spill seals a layer during a commit");
        self.below =
            Arc::new(Below { sealed: sealed[*frozen..].to_vec(), frozen: 0, base: Some(base), gaps: gaps.clone() });
        true
    }

    /// The bytes written since the last [`freeze`](Self::freeze), plus a constant per write. A key counts each time it
    /// is written, so this measures the work that a restart would replay.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The approximate memory use of the uncommitted changes, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let sealed = self.below.sealed.iter().map(|layer| match layer {
            Sealed::InMemory(layer) => layer.memory_bytes(),
            Sealed::Spilled(_) => 0,
        });
        self.top.memory_bytes() + sealed.sum::<u64>()
    }

    /// The size of all keys and values in bytes, including the host's entries for lifetimes and timers. This is what the
    /// quota limits, so it excludes events, which have a limit of their own.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.counters.bytes.saturating_sub(self.summary.segment_bytes)
    }

    /// The same, with the events.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.counters.bytes
    }

    pub(super) fn counters(&self) -> Counters {
        self.counters
    }

    pub(super) fn summary(&self) -> Summary {
        self.summary
    }

    pub(super) fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref()
    }

    /// Sets the catalog that applies until one is stored.
    pub(super) fn set_default_catalog(&mut self, default: impl FnOnce() -> Catalog) {
        self.catalog.get_or_insert_with(|| Arc::new(default()));
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.search(key).map(|(value, _)| value)
    }

    /// Returns the value of a key, and a path that spares a [write](Write) of that key a second search.
    pub(super) fn search(&self, key: &[u8]) -> Result<(Option<Bytes>, Path), StoreError> {
        let (value, path) = self.top.search(key);
        Ok((value.map_or_else(|| self.below.get(key), Ok)?, path))
    }

    /// The entries of a range. The range must exclude the [counters](layout::COUNTERS), because the base has a stale
    /// copy of them.
    pub(super) fn entries(&self, range: &KeyRange, order: Order) -> Merge<'_> {
        Merge::new(range, order, self.layers())
    }

    /// All layers, topmost first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &dyn Source> {
        let top = (!self.top.is_empty()).then_some(&self.top as &dyn Source);
        top.into_iter().chain(self.below.layers())
    }

    /// Adds an entry to a state that is being restored. [`restored`](Self::restored) must follow.
    pub(super) fn insert(&mut self, key: Key, value: Bytes) {
        debug_assert!(self.below.layers().next().is_none(), "a restored state has only its top layer");
        self.top.put(&key, Path::default(), value, false);
    }

    /// Completes a state whose entries were [inserted](Self::insert).
    pub(super) fn restored(self, counters: Counters) -> Result<Self, StoreError> {
        assert_eq!(counters.bytes, self.top.size_bytes(), "the counters were checked against the entries");
        Self { counters, ..self }.summarized()
    }

    /// Applies writes, which must be sorted by key, and passes each key on to `written`. The state must not be used
    /// after an error.
    pub(super) fn apply(
        &mut self,
        writes: impl IntoIterator<Item = (Key, Write)>,
        counters: Counters,
        mut written: impl FnMut(Key),
    ) -> Result<(), StoreError> {
        let mut deleted = Vec::new();
        let mut is_first_deleted = false;
        for (key, Write { value, replaces, path }) in writes {
            self.written_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len) + WRITE_COST) as u64;
            is_first_deleted |= !self.summary.update(&key, value.as_ref())?;
            if let Some(value) = value.as_ref().filter(|_| key == layout::CATALOG) {
                self.catalog = Some(Arc::new(Catalog::decode(value)?));
            }
            match value {
                Some(value) => self.top.put(&key, path, value, replaces),
                None => deleted.push(key.clone()),
            }
            if !replaces {
                self.sample_gap(&key)?;
            }
            written(key);
        }

        self.counters = counters;
        // Deletions go in together, so that neighbouring keys become one range in a single pass.
        if !deleted.is_empty() {
            self.top.delete(deleted, |range| Merge::new(range, Order::Ascending, self.below.layers()))?;
        }
        if is_first_deleted {
            self.find_deadlines()?;
        }
        Ok(())
    }

    /// Moves the top layer to disk if it uses more than `max_bytes` of memory. Pass `None` as `scratch` the first time,
    /// and the same database afterwards. The state must not be frozen in between.
    pub(super) fn spill(&mut self, scratch: &mut Option<Box<dyn Scratch>>, max_bytes: u64) -> Result<(), StoreError> {
        let Some(base) = self.below.base.as_ref().filter(|_| self.top.memory_bytes() > max_bytes) else {
            return Ok(());
        };
        let is_first = scratch.is_none();
        if is_first {
            *scratch = base.scratch().map_err(StoreError::Host)?;
        }
        let Some(scratch) = scratch else { return Ok(()) };

        // The database already holds the previous spill, so the new layer replaces that one.
        let Below { sealed, frozen, gaps, .. } = Arc::make_mut(&mut self.below);
        assert!(is_first || sealed.len() > *frozen, "a frozen layer does not change");
        *gaps = Gaps::default();
        let before = match sealed.pop_if(|_| !is_first) {
            Some(Sealed::Spilled(before)) => Some(before),
            Some(Sealed::InMemory(_)) => unreachable!("nothing was sealed since the last spill"),
            None => None,
        };
        sealed.push(Sealed::Spilled(Spilled::write(&mut **scratch, before.as_ref(), &std::mem::take(&mut self.top))?));
        Ok(())
    }

    /// Now and then, remembers the gap in the lower layers that begins at a new key.
    fn sample_gap(&mut self, key: &Key) -> Result<(), StoreError> {
        if self.below.gaps.contain(key) {
            return Ok(());
        }
        self.unsampled_keys = (self.unsampled_keys + 1) % gaps::SAMPLE_INTERVAL;
        if self.unsampled_keys == 0 {
            let rest = KeyRange { start: key.clone(), end: Some(layout::END) };
            let next = Merge::new(&rest, Order::Ascending, self.below.layers()).expecting(1).next().transpose()?;
            Arc::make_mut(&mut self.below).gaps.add((rest.start, next.map_or(layout::END, |(next, _)| next)));
        }
        Ok(())
    }

    fn summarized(mut self) -> Result<Self, StoreError> {
        self.summary.may_have_lifetimes = self.first_key(layout::LIFETIME)?.is_some();
        self.summary.failing_timers = layout::count_or_zero(self.get(&layout::FAILING_TIMERS)?.as_ref())?;
        self.summary.segment_bytes = layout::count_or_zero(self.get(&layout::SEGMENT_BYTES)?.as_ref())?;
        self.catalog = self.get(&layout::CATALOG)?.map(|value| Catalog::decode(&value)).transpose()?.map(Arc::new);
        self.find_deadlines()?;
        Ok(self)
    }

    fn find_deadlines(&mut self) -> Result<(), StoreError> {
        let first_time = |kind| self.first_key(kind)?.map(|key| Ok(layout::number_and_name(&key)?.0)).transpose();
        let expiry_ms = first_time(layout::EXPIRY)?;
        let timer_ms = first_time(layout::TIMER_TIME)?;
        self.summary = Summary { expiry_ms, timer_ms, ..self.summary };
        Ok(())
    }

    fn first_key(&self, kind: u8) -> Result<Option<Key>, StoreError> {
        let first = self.entries(&layout::all(layout::named(kind, &[])), Order::Ascending).expecting(1).next();
        Ok(first.transpose()?.map(|(key, _)| key))
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { counters, summary, .. } = self;
        f.debug_struct("State").field("counters", counters).field("summary", summary).finish_non_exhaustive()
    }
}

impl Sealed {
    fn is_spilled(&self) -> bool {
        matches!(self, Self::Spilled(_))
    }
}

impl Below {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.gaps.contain(key) {
            return Ok(None);
        }
        for layer in self.sealed.iter().rev() {
            let value = match layer {
                Sealed::InMemory(layer) => layer.get(key),
                Sealed::Spilled(layer) => layer.get(key)?,
            };
            if let Some(value) = value {
                return Ok(value);
            }
        }
        self.base.as_ref().map_or(Ok(None), |base| base.get(key).map_err(StoreError::Host))
    }

    /// The sealed layers and the base, topmost first.
    fn layers(&self) -> impl Iterator<Item = &dyn Source> {
        let sealed = self.sealed.iter().rev().map(|layer| match layer {
            Sealed::InMemory(layer) => layer as &dyn Source,
            Sealed::Spilled(layer) => layer,
        });
        sealed.chain(self.base.iter().map(|base| base as &dyn Source))
    }
}

impl Source for Arc<dyn Base> {
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_> {
        Cursor::Paged(Pages::new(&**self, range.clone(), order))
    }

    fn deleted(&self, _key: &[u8]) -> Result<Option<Span>, StoreError> {
        Ok(None)
    }
}

impl Summary {
    /// Accounts for a write. Returns false if it might have removed the first expiry or timer, so that the next one
    /// must be looked up.
    fn update(&mut self, key: &Key, value: Option<&Bytes>) -> Result<bool, StoreError> {
        let first_ms = match key[0] {
            layout::EXPIRY => &mut self.expiry_ms,
            layout::TIMER_TIME => &mut self.timer_ms,
            kind => {
                self.may_have_lifetimes |= kind == layout::LIFETIME;
                if *key == layout::FAILING_TIMERS {
                    self.failing_timers = layout::count_or_zero(value)?;
                } else if *key == layout::SEGMENT_BYTES {
                    self.segment_bytes = layout::count_or_zero(value)?;
                }
                return Ok(true);
            }
        };
        let (time_ms, _) = layout::number_and_name(key)?;
        if value.is_none() {
            return Ok(*first_ms != Some(time_ms));
        }
        *first_ms = Some(first_ms.map_or(time_ms, |first_ms| first_ms.min(time_ms)));
        Ok(true)
    }
}
