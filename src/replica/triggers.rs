//! Triggers: one-shot notifications that the data read by a query has changed.
//!
//! A trigger exists in the memory of the leader that answered the query. It fires for a change after the answer's
//! index, and never for an earlier one. A client whose stream has ended arms its triggers again on the next one, with
//! their keys and the index of the answer. The replica remembers recent changes, so a trigger whose keys did not change
//! is armed silently. If the replica does not know what has changed since, the trigger fires.
//!
//! A *keyless* trigger fires after every entry that has run the component, so it needs no bookkeeping by the author.
//! `pacing` keeps that cheap.
//!
//! The cost of an entry is proportional to its keys and the triggers on them, regardless of how many other triggers
//! exist. Keys are stored as hashes, which keeps the tables small. A hash collision can cause a spurious notification.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use twox_hash::XxHash3_64;

use crate::machine::Key;
use crate::protocol::{TriggerId, TriggerReason, is_keyless};
use crate::replica::SessionStreamId;
use crate::types::Index;
use crate::util::id_map::IdMap;

/// A shorter key counts as this long, because the index takes about 250 bytes for any key.
const MIN_WATCHED_KEY_BYTES: usize = 8;

/// What a trigger's keys count against the limit of its stream.
pub(super) fn watched_bytes(keys: &[Key]) -> usize {
    keys.iter().map(|key| key.len().max(MIN_WATCHED_KEY_BYTES)).sum()
}

/// A trigger, identified by its stream and its ID.
pub(super) type StreamTrigger = (SessionStreamId, TriggerId);

/// The armed triggers of one replica, and the recent changes.
#[derive(Default)]
pub(super) struct Triggers {
    armed: BTreeMap<StreamTrigger, Armed>,
    by_key: IdMap<KeyHash, BTreeSet<StreamTrigger>>,
    keyless: BTreeSet<StreamTrigger>,
    /// The last entry that has, or might have, run the component.
    last_run: Index,
    /// Seeds the hashes of keys, so that no client can choose keys that collide.
    seed: u64,
    recent: RecentChanges,
}

struct Armed {
    keys: Vec<KeyHash>,
    /// See [`watched_bytes`].
    size_bytes: usize,
    /// Only changes after this entry fire it.
    since: Index,
}

impl Triggers {
    /// Creates an empty set of triggers. `seed` must be random.
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    fn hash(&self, key: &Key) -> KeyHash {
        KeyHash(XxHash3_64::oneshot_with_seed(self.seed, key))
    }

    /// Arms a trigger, or returns why it fires immediately. It replaces an armed one of the same name.
    pub(super) fn arm(&mut self, name: StreamTrigger, keys: &[Key], since: Index) -> Option<TriggerReason> {
        self.disarm(name);
        let size_bytes = watched_bytes(keys);
        if is_keyless(keys) {
            return self.arm_keyless(name, Armed { keys: Vec::new(), size_bytes, since });
        }

        let keys: Vec<_> = keys.iter().map(|key| self.hash(key)).collect();
        if let Some(reason) = self.recent.changed_since(&keys, since) {
            return Some(reason);
        }

        for key in &keys {
            if let Some(names) = self.by_key.get_mut(*key) {
                names.insert(name);
            } else {
                self.by_key.insert(*key, BTreeSet::from([name]));
            }
        }
        self.armed.insert(name, Armed { keys, size_bytes, since });
        None
    }

    fn arm_keyless(&mut self, name: StreamTrigger, armed: Armed) -> Option<TriggerReason> {
        if armed.since < self.last_run {
            let is_known = armed.since >= self.recent.known_after;
            return Some(if is_known { TriggerReason::DataChanged } else { TriggerReason::LeaderChanged });
        }
        self.keyless.insert(name);
        self.armed.insert(name, armed);
        None
    }

    /// Returns the first entry after `since` that changed, or might have changed, one of these keys.
    pub(super) fn first_change(&self, keys: &[Key], since: Index) -> Index {
        let RecentChanges { known_after, changes, .. } = &self.recent;
        let keys: BTreeSet<_> = keys.iter().map(|key| self.hash(key)).collect();
        let mut later = changes.range(changes.partition_point(|(index, _)| *index <= since)..);
        let first = if since < *known_after { None } else { later.find(|(_, key)| keys.contains(key)) };
        first.map_or(since.next(), |(index, _)| *index)
    }

    /// Disarms a trigger, and returns the size of its keys in bytes.
    pub(super) fn disarm(&mut self, name: StreamTrigger) -> usize {
        let Some(Armed { keys, size_bytes, .. }) = self.armed.remove(&name) else { return 0 };
        self.keyless.remove(&name);
        for key in &keys {
            if let Some(names) = self.by_key.get_mut(*key) {
                names.remove(&name);
                if names.is_empty() {
                    self.by_key.remove(*key);
                }
            }
        }
        debug_assert!(!self.armed.is_empty() || self.by_key.is_empty(), "only armed triggers are indexed");
        size_bytes
    }

    /// Disarms the triggers of a stream.
    pub(super) fn forget(&mut self, stream: SessionStreamId) {
        let of_stream = (stream, TriggerId(0))..=(stream, TriggerId(u64::MAX));
        let names: Vec<_> = self.armed.range(of_stream).map(|(name, _)| *name).collect();
        for name in names {
            self.disarm(name);
        }
    }

    /// Disarms all triggers.
    pub(super) fn forget_all(&mut self) {
        self.armed.clear();
        self.keyless.clear();
        self.by_key = IdMap::default();
    }

    /// Disarms and returns all triggers whose query has read a state before `index`, with the size of their keys in
    /// bytes.
    pub(super) fn take_before(&mut self, index: Index) -> Vec<(StreamTrigger, usize)> {
        let names: Vec<_> = self.armed.iter().filter(|(_, armed)| armed.since < index).map(|(name, _)| *name).collect();
        names.into_iter().map(|name| (name, self.disarm(name))).collect()
    }

    /// How many triggers all streams have armed.
    pub(super) fn total(&self) -> usize {
        self.armed.len()
    }

    /// How many triggers a stream has armed.
    pub(super) fn count(&self, stream: SessionStreamId) -> usize {
        self.armed.range((stream, TriggerId(0))..=(stream, TriggerId(u64::MAX))).count()
    }

    /// Records that the entry at `index` changed these keys. Disarms and returns the triggers that fire, with the size
    /// of their keys in bytes.
    pub(super) fn changed(&mut self, index: Index, keys: &[Key]) -> Vec<(StreamTrigger, usize)> {
        let mut firing = BTreeSet::new();
        for key in keys {
            let key = self.hash(key);
            let names = self.by_key.get(key).into_iter().flatten();
            firing.extend(names.filter(|name| self.armed[*name].since < index));
            self.recent.add(index, key);
        }
        firing.into_iter().map(|name| (name, self.disarm(name))).collect()
    }

    /// Records that the entry at `index` has run the component. Disarms and returns the keyless triggers that fire.
    pub(super) fn ran(&mut self, index: Index) -> Vec<(StreamTrigger, usize)> {
        self.last_run = index;
        if self.keyless.is_empty() {
            return Vec::new();
        }
        let firing: Vec<_> = self.keyless.iter().copied().filter(|name| self.armed[name].since < index).collect();
        firing.into_iter().map(|name| (name, self.disarm(name))).collect()
    }

    /// Marks the changes up to `index` as unknown.
    pub(super) fn skip_to(&mut self, index: Index) {
        self.last_run = index;
        self.recent = RecentChanges { known_after: index, ..RecentChanges::default() };
    }
}

/// The changes of recent entries.
///
/// Every entry adds to this history, but it is searched only when a client arms a trigger late. It is kept compact,
/// because a node's clusters write to theirs in turn, and is indexed only when a search needs it.
#[derive(Default)]
struct RecentChanges {
    /// All changes after this entry are known.
    known_after: Index,
    changes: VecDeque<(Index, KeyHash)>,
    /// The last change of each key, among the first `indexed` changes.
    latest: BTreeMap<KeyHash, Index>,
    indexed: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct KeyHash(u64);

impl RecentChanges {
    /// Maximum number of changes in the history.
    const MAX_CHANGES: usize = 1 << 14;
    /// Up to this many changes are searched without an index. That is enough for most queries.
    const MAX_SCANNED: usize = 64;

    fn add(&mut self, index: Index, key: KeyHash) {
        if self.changes.len() == Self::MAX_CHANGES {
            self.forget_first();
        }
        self.changes.push_back((index, key));
    }

    fn forget_first(&mut self) {
        let Some((index, key)) = self.changes.pop_front() else { return };
        self.known_after = index;
        if let Some(indexed) = self.indexed.checked_sub(1) {
            self.indexed = indexed;
            if self.latest.get(&key) == Some(&index) {
                self.latest.remove(&key);
            }
        }
    }

    /// Returns why a trigger on these keys fires for the changes after `since`, or `None` if it does not.
    fn changed_since(&mut self, keys: &[KeyHash], since: Index) -> Option<TriggerReason> {
        if since < self.known_after {
            return Some(TriggerReason::LeaderChanged);
        }
        let behind = self.changes.partition_point(|(index, _)| *index <= since);
        let mut keys = keys.iter();
        let has_changed = if self.changes.len() - behind <= Self::MAX_SCANNED {
            keys.any(|key| self.changes.range(behind..).any(|(_, changed)| changed == key))
        } else {
            self.index();
            keys.any(|key| self.latest.get(key).is_some_and(|latest| *latest > since))
        };
        has_changed.then_some(TriggerReason::DataChanged)
    }

    fn index(&mut self) {
        self.latest.extend(self.changes.range(self.indexed..).map(|(index, key)| (*key, *index)));
        self.indexed = self.changes.len();
        debug_assert!(self.latest.len() <= self.indexed, "forgotten changes leave the index");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: u64) -> StreamTrigger {
        (SessionStreamId(number / 10), TriggerId(number % 10))
    }

    fn keys(names: &[&'static str]) -> Vec<Key> {
        names.iter().map(|name| Key::from_static(name.as_bytes())).collect()
    }

    fn fired(triggers: &mut Triggers, index: u64, changed: &[&'static str]) -> Vec<StreamTrigger> {
        triggers.changed(Index(index), &keys(changed)).into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn a_trigger_fires_once_for_a_later_change_of_one_of_its_keys() {
        let mut triggers = Triggers::default();
        assert_eq!(triggers.arm(name(11), &keys(&["a", "b"]), Index(5)), None);
        assert_eq!(triggers.arm(name(12), &keys(&["b"]), Index(5)), None);
        assert_eq!(fired(&mut triggers, 5, &["a"]), []);
        assert_eq!(fired(&mut triggers, 6, &["c"]), []);
        assert_eq!(fired(&mut triggers, 7, &["b", "a"]), [name(11), name(12)]);
        assert_eq!(fired(&mut triggers, 8, &["b", "a"]), []);
        assert!(triggers.armed.is_empty() && triggers.by_key.is_empty());
    }

    #[test]
    fn a_rearmed_trigger_fires_for_missed_changes() {
        let mut triggers = Triggers::default();
        fired(&mut triggers, 7, &["a"]);
        assert_eq!(triggers.arm(name(11), &keys(&["a"]), Index(6)), Some(TriggerReason::DataChanged));
        assert_eq!(triggers.arm(name(11), &keys(&["a"]), Index(7)), None);
        triggers.skip_to(Index(20));
        assert_eq!(triggers.arm(name(12), &keys(&["b"]), Index(19)), Some(TriggerReason::LeaderChanged));
        assert_eq!(triggers.arm(name(12), &keys(&["b"]), Index(20)), None);
        // A trigger that knows a later state does not fire for an earlier change.
        assert_eq!(triggers.arm(name(13), &keys(&["c"]), Index(30)), None);
        assert_eq!(fired(&mut triggers, 30, &["c"]), []);
        assert_eq!(fired(&mut triggers, 31, &["c"]), [name(13)]);
    }

    #[test]
    fn a_trigger_fires_if_the_changes_are_forgotten() {
        let mut triggers = Triggers::default();
        for index in 1..=RecentChanges::MAX_CHANGES as u64 + 2 {
            triggers.changed(Index(index), &keys(&["busy"]));
        }
        assert_eq!(triggers.arm(name(1), &keys(&["quiet"]), Index(1)), Some(TriggerReason::LeaderChanged));
        assert_eq!(triggers.arm(name(1), &keys(&["quiet"]), Index(2)), None);
        assert_eq!(triggers.arm(name(2), &keys(&["busy"]), Index(2)), Some(TriggerReason::DataChanged));
        let many: Vec<_> =
            (0..=RecentChanges::MAX_CHANGES).map(|number| Key::from(number.to_be_bytes().to_vec())).collect();
        triggers.changed(Index(100_000), &many);
        let RecentChanges { known_after, changes, latest, .. } = &triggers.recent;
        assert_eq!((*known_after, changes.len(), latest.len()), (Index(100_000), RecentChanges::MAX_CHANGES, 0));
    }

    #[test]
    fn changes_are_found_with_and_without_the_index() {
        let mut recent = RecentChanges::default();
        let mut changes: Vec<(u64, u64)> = Vec::new();
        for index in 1..3 * RecentChanges::MAX_CHANGES as u64 {
            // Some keys change often, others rarely.
            let key = if index % 3 == 0 { index % 7 } else { index * 7919 % 30_011 };
            recent.add(Index(index), KeyHash(key));
            changes.push((index, key));

            if index % 1_009 == 0 {
                let lately = changes[changes.len().saturating_sub(4_000)].1;
                for (back, key) in [(10, 3), (70, 3), (70, key), (5_000, index), (5_000, lately)] {
                    let since = index.saturating_sub(back);
                    let from = changes.partition_point(|(at, _)| *at <= since);
                    let has_changed = changes[from..].iter().any(|(_, changed)| *changed == key);
                    let found = recent.changed_since(&[KeyHash(key)], Index(since));
                    assert_eq!(
                        found == Some(TriggerReason::DataChanged),
                        has_changed,
                        "{key} since {since} at {index}"
                    );
                }
            }
        }

        assert!(recent.latest.len() <= RecentChanges::MAX_CHANGES);
    }

    #[test]
    fn the_triggers_of_a_stream_are_forgotten_together() {
        let mut triggers = Triggers::default();
        for number in [11, 12, 21] {
            triggers.arm(name(number), &keys(&["a"]), Index(1));
        }
        assert_eq!((triggers.count(SessionStreamId(1)), triggers.count(SessionStreamId(2))), (2, 1));
        triggers.forget(SessionStreamId(1));
        assert_eq!(triggers.disarm(name(11)), 0);
        assert_eq!(fired(&mut triggers, 2, &["a"]), [name(21)]);
    }
}
