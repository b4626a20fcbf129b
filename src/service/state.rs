//! The state of a service: one ordered map from bytes to bytes, whose keys `layout` describes.
//!
//! It has up to three layers: what was changed lately, what is being committed, and a base, such as a database on disk.
//! The upper layers hide what they have deleted below, by tombstones. Scans must pass over those, so a key that no lower
//! layer has is deleted for real: a queue would otherwise get slower until the next commit.
//!
//! To commit, [`State::freeze`] sets aside what has changed, a clone of the state goes to the thread that writes
//! [`State::frozen`] to the base, and [`State::committed`] puts the new base below. A state that was made again from the
//! old base meanwhile can get the new one too: it has all changes since the old one, and a tombstone for each deletion.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::machine::Key;
use crate::service::layout::{self, Counters};
use crate::service::limits::WRITE_COST;
use crate::service::map::Map;
use crate::service::merge::{Changes, Merge};
use crate::service::{KeyRange, Order, StoreError};

/// How many entries a scan asks a base for at first; then always twice as many. Most scans are short.
const FIRST_BASE_PAGE: usize = 16;
/// The most entries that a scan asks a base for at once.
const MAX_BASE_PAGE: usize = 1024;

/// Entries that do not change, below those in memory.
pub trait Base: Send + Sync {
    /// The value of a key.
    ///
    /// # Errors
    /// Why this node cannot read it.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String>;

    /// The next entries of a range in this order: up to `limit`, and at least one if there is any.
    ///
    /// # Errors
    /// Why this node cannot read them.
    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String>;
}

/// All keys with their values, and what the host keeps with them. A clone takes an instant, and stays as it is.
#[derive(Clone, Default)]
pub struct State {
    base: Option<Arc<dyn Base>>,
    /// What is being committed to the next base.
    frozen: Map<LayerEntry>,
    /// What has changed since.
    recent: Map<LayerEntry>,
    /// About the memory that `recent` takes. Keys that have changed several times count each time.
    recent_bytes: u64,
    /// The same of `frozen`.
    frozen_bytes: u64,
    counters: Counters,
    /// Whether `recent` began with a [`freeze`](Self::freeze) of this state. Otherwise another one may be committing keys
    /// that seem new here.
    follows_freeze: bool,
    /// False only if no key has a lifetime. Writes need not look for one then.
    may_have_lifetimes: bool,
}

/// What a layer has for a key.
#[derive(Clone)]
struct LayerEntry {
    /// None is a tombstone.
    value: Option<Bytes>,
    /// Whether the layers below have a value for the key.
    hides: bool,
}

impl State {
    /// The state that a base has.
    ///
    /// # Errors
    /// [`StoreError::Host`] if the base has none, or cannot be read.
    pub fn of_base(base: Arc<dyn Base>) -> Result<Self, StoreError> {
        let counters = base.get(&[layout::COUNTERS]).map_err(StoreError::Host)?;
        let counters = Counters::decode(&counters.unwrap_or_default())?;
        let lifetimes = base.range(&layout::inside(layout::LIFETIME, &KeyRange::default()), Order::Ascending, 1);
        let may_have_lifetimes = !lifetimes.map_err(StoreError::Host)?.is_empty();
        Ok(Self { base: Some(base), counters, may_have_lifetimes, ..Self::default() })
    }

    /// Sets aside what has changed, to be committed. Returns false, and does nothing, if a commit is under way.
    pub fn freeze(&mut self) -> bool {
        if self.frozen.len() > 0 {
            return false;
        }
        let counters = LayerEntry { value: Some(self.counters.encode()), hides: true };
        self.recent.insert(layout::named(layout::COUNTERS, &[]), counters);
        self.follows_freeze = true;
        self.frozen = std::mem::take(&mut self.recent);
        self.frozen_bytes = std::mem::take(&mut self.recent_bytes);
        true
    }

    /// Takes back what was [set aside](Self::freeze), since it could not be committed.
    pub fn thaw(&mut self) {
        if self.frozen.len() == 0 {
            return;
        }
        let recent = std::mem::replace(&mut self.recent, std::mem::take(&mut self.frozen));
        for (key, entry) in recent.range(&KeyRange::default(), Order::Ascending) {
            self.recent.insert(key.clone(), entry.clone());
        }
        self.follows_freeze = false;
        self.recent_bytes += std::mem::take(&mut self.frozen_bytes);
    }

    /// About how many bytes of memory the changes take that were not [set aside](Self::freeze) yet.
    #[must_use]
    pub fn recent_bytes(&self) -> u64 {
        self.recent_bytes
    }

    /// The same of what was set aside.
    #[must_use]
    pub fn frozen_bytes(&self) -> u64 {
        self.frozen_bytes
    }

    /// What is to be committed, in the order of the keys: new values, and none for deleted keys.
    pub fn frozen(&self) -> impl Iterator<Item = (&Key, Option<&Bytes>)> {
        self.frozen.range(&KeyRange::default(), Order::Ascending).map(|(key, entry)| (key, entry.value.as_ref()))
    }

    /// Puts the base below that has what was [set aside](Self::freeze).
    pub fn committed(&mut self, base: Arc<dyn Base>) {
        self.base = Some(base);
        (self.frozen, self.frozen_bytes) = (Map::default(), 0);
    }

    /// The bytes of all keys and values, with those that the host keeps for lifetimes and timers.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.counters.bytes
    }

    pub(super) fn counters(&self) -> Counters {
        self.counters
    }

    pub(super) fn set_counters(&mut self, counters: Counters) {
        self.counters = counters;
    }

    pub(super) fn may_have_lifetimes(&self) -> bool {
        self.may_have_lifetimes
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match (self.recent.get(key).or_else(|| self.frozen.get(key)), &self.base) {
            (Some(entry), _) => Ok(entry.value.clone()),
            (None, Some(base)) => base.get(key).map_err(StoreError::Host),
            (None, None) => Ok(None),
        }
    }

    /// Changes an entry, without a change of the counters. `replaces` tells whether the key has a value so far.
    pub(super) fn set(&mut self, key: Key, value: Option<Bytes>, replaces: bool) {
        self.recent_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len) + WRITE_COST) as u64;
        self.may_have_lifetimes |= key[0] == layout::LIFETIME;
        if value.is_none() && !self.needs_tombstone(&key) {
            self.recent.remove(&key);
        } else {
            self.recent
                .update(key, |before| LayerEntry { value, hides: before.map_or(replaces, |before| before.hides) });
        }
    }

    fn needs_tombstone(&self, key: &[u8]) -> bool {
        let has_lower_layers = self.base.is_some() || self.frozen.len() > 0;
        let is_new = self.follows_freeze && self.recent.get(key).is_some_and(|entry| !entry.hides);
        has_lower_layers && !is_new
    }

    /// The entries of a range. The range must not reach the [counters](layout::COUNTERS), of which a base has old ones.
    pub(super) fn entries(&self, range: &KeyRange, order: Order) -> Merge<'_> {
        let maps = [&self.recent, &self.frozen].into_iter().filter(|map| map.len() > 0);
        let in_memory = maps.map(|map| -> Changes<'_> {
            Box::new(map.range(range, order).map(|(key, entry)| Ok((key.clone(), entry.value.clone()))))
        });
        let in_base = self.base.iter().map(|base| -> Changes<'_> { Box::new(BaseEntries::new(&**base, range, order)) });
        Merge::new(order, in_memory.chain(in_base))
    }

    /// The first time in the keys of a kind that is not before `from_ms`.
    pub(super) fn next_time(&self, kind: u8, from_ms: u64) -> Result<Option<u64>, StoreError> {
        let first = self.entries(&layout::from_time(kind, from_ms), Order::Ascending).next().transpose()?;
        first.map(|(key, _)| Ok(layout::number_and_name(&key)?.0)).transpose()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_memory = (self.recent.len(), self.frozen.len());
        f.debug_struct("State").field("counters", &self.counters).field("in_memory", &in_memory).finish_non_exhaustive()
    }
}

/// The entries of a base, page by page.
struct BaseEntries<'a> {
    base: &'a dyn Base,
    /// What has yet to be asked for. None after the last page.
    rest: Option<KeyRange>,
    order: Order,
    page: std::vec::IntoIter<(Key, Bytes)>,
    limit: usize,
}

impl<'a> BaseEntries<'a> {
    fn new(base: &'a dyn Base, range: &KeyRange, order: Order) -> Self {
        Self {
            base,
            rest: Some(range.clone()).filter(|range| !range.is_empty()),
            order,
            page: Vec::new().into_iter(),
            limit: FIRST_BASE_PAGE,
        }
    }

    fn next_page(&mut self) -> Result<(), StoreError> {
        let Some(range) = self.rest.take() else { return Ok(()) };
        let page = self.base.range(&range, self.order, self.limit).map_err(StoreError::Host)?;
        self.rest = page.last().map(|(last, _)| range.after(last, self.order)).filter(|rest| !rest.is_empty());
        self.limit = MAX_BASE_PAGE.min(self.limit * 2);
        self.page = page.into_iter();
        Ok(())
    }
}

impl Iterator for BaseEntries<'_> {
    type Item = Result<(Key, Option<Bytes>), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.len() == 0
            && let Err(error) = self.next_page()
        {
            return Some(Err(error));
        }
        self.page.next().map(|(key, value)| Ok((key, Some(value))))
    }
}
