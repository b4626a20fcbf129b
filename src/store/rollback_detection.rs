//! Detects that a store's files were rolled back, for example because an operator restored an old backup.
//!
//! Raft requires a node to keep its promises. A directory restored from an older copy has forgotten votes and entries,
//! yet looks perfectly valid. To detect this, each opening of a store appends a random token to its [`History`]. Nodes
//! exchange their histories and remember them. If a history lacks an opening that another node has seen, the store is
//! an older copy ([`HistoryCheck::Outdated`]), and the other node sends the missing opening as proof. Only the store
//! itself can have created that opening, so an attacker cannot trick a node into giving up its peers.
//!
//! A copy taken from a running node lacks no opening until the node restarts. It still lacks entries, which a leader
//! notices. However, no leader watches a peer that is the only member of its cluster, so a token is also added before
//! such a cluster gains peers on other nodes ([`RollbackDetector::add_opening`]).
//!
//! ```text
//! log_dir/openings          this store's own history, and the peers that must no longer vote
//! log_dir/openings-alone    the peers that were alone when the files were found to be outdated
//! log_dir/openings-seen     the histories of other nodes' stores
//! ```
//!
//! Modules: `history` (of one store), `known_histories` (of other nodes' stores), `record` (the format of the files).

mod history;
mod known_histories;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

pub use history::{History, SeenOpening, StoreId};
pub use known_histories::HistoryCheck;

use super::{StoreError, SystemDisk};
use crate::codec;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::record::{read, write};
use crate::types::{Digest, Incarnation, NodeAddr};
use history::Opening;
use known_histories::KnownHistories;

pub(super) const OWN_FILE: &str = "openings";
pub(super) const ALONE_FILE: &str = "openings-alone";
pub(super) const SEEN_FILE: &str = "openings-seen";

/// The paths of the files.
pub(super) fn paths_in(log_dir: &Path) -> [PathBuf; 3] {
    [OWN_FILE, ALONE_FILE, SEEN_FILE].map(|name| log_dir.join(name))
}

/// Random numbers for opening a store.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// The store's ID, if it has none yet.
    pub store: u128,
    /// Its secret, if it has none yet.
    pub secret: u128,
    /// The token of this opening.
    pub opening: u64,
}

/// A store's own history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwnHistory {
    history: History,
    secret: u128,
    /// The peers that existed when the files were found to be outdated. They have forgotten votes and entries.
    outdated: BTreeSet<Incarnation>,
}

impl OwnHistory {
    fn begin(seeds: Seeds, is_adopted: bool) -> Self {
        let history = History::begin(StoreId(seeds.store), is_adopted);
        Self { history, secret: seeds.secret, outdated: BTreeSet::new() }
    }

    fn open(&mut self, random: u64) {
        let proof = self.proof(self.history.count + 1, random);
        self.history.open(Opening { random, proof });
    }

    fn proof(&self, number: u64, random: u64) -> u64 {
        let Digest(digest) = Digest::of(&codec::encode(&(self.secret, number, random)));
        digest.first_chunk().map_or(0, |first| u64::from_le_bytes(*first))
    }

    /// Whether an opening was created with the secret of this store.
    fn has_created(&self, SeenOpening { number, opening }: SeenOpening) -> bool {
        self.proof(number, opening.random) == opening.proof
    }

    /// Whether this store created an opening that the files lack.
    fn lacks(&self, seen: SeenOpening) -> bool {
        // A copy that predates histories has a different secret from its original, so the proof cannot be checked.
        (self.has_created(seen) || self.history.is_adopted) && !self.history.covers(seen)
    }
}

/// A handle to this store's history and to the known histories of other nodes' stores. Clones share them. Methods can
/// block on the disk.
#[derive(Clone, Debug)]
pub struct RollbackDetector {
    shared: Arc<DetectorState>,
}

#[derive(Debug)]
struct DetectorState {
    disk: Arc<dyn Disk>,
    log_dir: PathBuf,
    own: Mutex<OwnHistory>,
    /// The peers that were alone when the files were found to be outdated, in any history of this directory.
    alone: Mutex<BTreeSet<Incarnation>>,
    seen: Mutex<KnownHistories>,
}

impl RollbackDetector {
    /// Records durably that the store in `log_dir` was opened. Must be called before the node sends anything.
    /// `is_in_use` says whether the store held data before.
    ///
    /// # Errors
    /// [`StoreError`] when a file is damaged, or cannot be read or written.
    pub fn open(log_dir: &Path, is_in_use: bool, seeds: Seeds) -> Result<Self, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        let is_unfinished = |name: &str| files::is_temporary(name) && name.starts_with(OWN_FILE);
        files::remove_files(disk.as_ref(), log_dir, is_unfinished)?;

        let before = read::<OwnHistory>(disk.as_ref(), &log_dir.join(OWN_FILE))?;
        let mut own = before.clone().unwrap_or_else(|| OwnHistory::begin(seeds, is_in_use));
        own.open(seeds.opening);
        let alone = read(disk.as_ref(), &log_dir.join(ALONE_FILE))?.unwrap_or_default();
        let seen = read(disk.as_ref(), &log_dir.join(SEEN_FILE))?.unwrap_or_default();

        if !write_if_room(&disk, log_dir.join(OWN_FILE), &own)? {
            // Other nodes still see the previous opening.
            own = before.unwrap_or(own);
        }

        let state = DetectorState {
            disk,
            log_dir: log_dir.to_owned(),
            own: Mutex::new(own),
            alone: Mutex::new(alone),
            seen: Mutex::new(seen),
        };
        Ok(Self { shared: Arc::new(state) })
    }

    /// This store's history, to be sent to other nodes.
    #[must_use]
    pub fn history(&self) -> History {
        self.own().history.clone()
    }

    /// Whether a peer has forgotten votes and entries.
    #[must_use]
    pub fn is_outdated(&self, peer: Incarnation) -> bool {
        self.own().outdated.contains(&peer)
    }

    /// Whether a peer was the only member of its cluster when the files were found to be outdated. The cluster might
    /// have grown since the copy was taken.
    #[must_use]
    pub fn was_alone(&self, peer: Incarnation) -> bool {
        self.alone().contains(&peer)
    }

    /// Whether these files lack an opening of their own store that another node has seen: they were restored from an
    /// older copy.
    #[must_use]
    pub fn lacks(&self, seen: SeenOpening) -> bool {
        self.own().lacks(seen)
    }

    /// Whether the store has already been opened at least once since it was restored from an older copy, not counting
    /// the current opening. `lacking` is the first opening that the copy lacks.
    #[must_use]
    pub fn was_opened_since(&self, lacking: SeenOpening) -> bool {
        let own = self.own();
        // If the opening does not belong to this history, the copy predates histories.
        let first = if own.has_created(lacking) { lacking.number } else { 1 };
        own.history.count > first
    }

    /// Call this before a cluster that exists only on this node, led by `leader`, gains peers on other nodes. Adds an
    /// opening to the history, so that earlier copies of the files lack it, and forgets that the peer was alone.
    /// Durable on return.
    ///
    /// # Errors
    /// On a [`StoreError`], the history is unchanged.
    pub fn add_opening(&self, random: u64, leader: Incarnation) -> Result<(), StoreError> {
        let mut own = self.own();
        let mut next = own.clone();
        next.open(random);
        self.change_alone(|alone| alone.retain(|peer| *peer != leader))?;
        write(&self.shared.disk, self.shared.log_dir.join(OWN_FILE), &next)?;
        *own = next;
        Ok(())
    }

    /// Marks the peers that have forgotten votes and entries, remembers those that were `alone`, and begins a new
    /// history under a new store ID, so that other nodes accept messages from this node again. Durable on return.
    ///
    /// # Errors
    /// On a [`StoreError`], the history is unchanged.
    pub fn begin_anew(
        &self,
        outdated: &BTreeSet<Incarnation>,
        alone: &BTreeSet<Incarnation>,
        seeds: Seeds,
    ) -> Result<(), StoreError> {
        let mut own = self.own();
        self.change_alone(|known| known.extend(alone))?;
        let mut next = OwnHistory::begin(seeds, false);
        next.open(seeds.opening);
        next.outdated = own.outdated.union(outdated).copied().collect();
        write(&self.shared.disk, self.shared.log_dir.join(OWN_FILE), &next)?;
        *own = next;
        Ok(())
    }

    /// The nodes whose histories are remembered.
    #[must_use]
    pub fn known_nodes(&self) -> Vec<NodeAddr> {
        self.seen().nodes.keys().cloned().collect()
    }

    /// Compares another node's history with the remembered ones.
    #[must_use]
    pub fn judge(&self, node: &NodeAddr, history: &History) -> HistoryCheck {
        self.seen().judge(node, history)
    }

    /// Remembers another node's history, durably on return unless the disk is full.
    ///
    /// # Errors
    /// On a [`StoreError`], the history is not remembered.
    pub fn remember(&self, node: &NodeAddr, history: &History) -> Result<(), StoreError> {
        self.change(|seen| seen.remember(node, history))
    }

    /// Refuses the newest opening of this history, and every history that contains it; durably on return unless the
    /// disk is full.
    ///
    /// # Errors
    /// On a [`StoreError`], the refusal is not remembered.
    pub fn refuse(&self, node: &NodeAddr, history: &History) -> Result<(), StoreError> {
        self.change(|seen| seen.refuse(node, history))
    }

    fn change(&self, change: impl FnOnce(&mut KnownHistories)) -> Result<(), StoreError> {
        let mut seen = self.seen();
        let mut next = seen.clone();
        change(&mut next);
        write_if_room(&self.shared.disk, self.shared.log_dir.join(SEEN_FILE), &next)?;
        *seen = next;
        Ok(())
    }

    fn change_alone(&self, change: impl FnOnce(&mut BTreeSet<Incarnation>)) -> Result<(), StoreError> {
        let mut alone = self.alone();
        let mut next = alone.clone();
        change(&mut next);
        // Few nodes ever have such peers, so the file is only written when the set changes.
        if next != *alone {
            write(&self.shared.disk, self.shared.log_dir.join(ALONE_FILE), &next)?;
            *alone = next;
        }
        Ok(())
    }

    fn own(&self) -> MutexGuard<'_, OwnHistory> {
        self.shared.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn alone(&self) -> MutexGuard<'_, BTreeSet<Incarnation>> {
        self.shared.alone.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn seen(&self) -> MutexGuard<'_, KnownHistories> {
        self.shared.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Copies the remembered histories of nodes to their new addresses. `addresses` maps old addresses to new ones.
pub(super) fn copy_histories(
    disk: &Arc<dyn Disk>,
    log_dir: &Path,
    addresses: &BTreeMap<NodeAddr, NodeAddr>,
) -> Result<(), StoreError> {
    let path = log_dir.join(SEEN_FILE);
    let Some(mut seen) = read::<KnownHistories>(disk.as_ref(), &path)? else { return Ok(()) };
    for (old, new) in addresses {
        if let Some(stores) = seen.nodes.get(old).cloned() {
            seen.nodes.insert(new.clone(), stores);
        }
    }
    write(disk, path, &seen)
}

/// Returns whether the file was written. On a full disk the node continues without the record, so a rollback of that
/// period may go undetected.
fn write_if_room(disk: &Arc<dyn Disk>, path: PathBuf, value: &impl Serialize) -> Result<bool, StoreError> {
    match write(disk, path, value) {
        Err(error @ StoreError::DiskFull { .. }) => {
            tracing::warn!(%error, "cannot record the openings of stores");
            Ok(false)
        }
        written => written.map(|()| true),
    }
}
