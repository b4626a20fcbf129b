//! Rebuilds each peer's state, the entry index and the space usage by replaying the batches, oldest first.
//!
//! A purge moves entries into a later batch, so a peer's early entries can be in a later batch than the entries that
//! follow them. If the node crashed before the old batches were deleted, an entry exists twice, and the later location
//! wins. Locations are therefore collected in pieces, and moved entries fill the gaps between the pieces or replace
//! older locations. A peer's state starts at the first record that holds all of it. Earlier records only contribute
//! entry locations.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, ReadableTable};

use super::database::{self, BATCHES};
use super::entry_locations::EntryLocations;
use super::format::{self, Damage, Header, Location, Record};
use super::high_water_mark::HighWaterMarkFile;
use super::offline_changes::{self, OfflineChanges};
use super::space_usage::SpaceUsage;
use super::{manifest, wal};
use crate::raft::{Entry, PersistentState, Write, WriteToken};
use crate::store::StoreError;
use crate::store::disk::file_system::Disk;
use crate::types::{Incarnation, Index};

/// A peer that was found when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPeer {
    /// The peer's ID.
    pub incarnation: Incarnation,
    /// The node's description of the peer, as passed to [`Store::create_peer`](crate::store::Store::create_peer).
    pub record: Bytes,
    /// The persistent state from which Raft restarts.
    pub restored: PersistentState,
}

/// The writer's record of a peer.
#[derive(Debug)]
pub(in crate::store) struct Peer {
    pub(in crate::store) record: Bytes,
    pub(in crate::store) restored: PersistentState,
}

/// The result of reading all batches.
#[derive(Debug, Default)]
pub(in crate::store) struct Recovered {
    pub(in crate::store) peers: BTreeMap<Incarnation, Peer>,
    pub(in crate::store) groups: BTreeMap<Incarnation, EntryLocations>,
    pub(in crate::store) space_usage: SpaceUsage,
    /// The batches that the database does not have yet.
    pub(in crate::store) wal: Vec<(u64, Bytes)>,
    pub(in crate::store) changes: OfflineChanges,
}

/// Reads batches, oldest first.
#[derive(Debug, Default)]
pub(in crate::store) struct Recovery {
    space_usage: SpaceUsage,
    found: BTreeMap<Incarnation, PeerRecovery>,
}

#[derive(Debug, Default)]
struct PeerRecovery {
    peer: Option<Peer>,
    pieces: Pieces,
}

/// The known parts of a log, keyed by their first index. No piece is empty.
#[derive(Debug, Default)]
struct Pieces(BTreeMap<Index, EntryLocations>);

/// Reads and verifies every batch: first those in the database at `path`, then those that are only in the WAL.
pub(in crate::store) fn recover(disk: &dyn Disk, database: &Database, path: &Path) -> Result<Recovered, StoreError> {
    let transaction = database.begin_read().map_err(StoreError::database(path))?;
    let table = transaction.open_table(BATCHES).map_err(StoreError::database(path))?;
    let first = table.first().map_err(StoreError::database(path))?;
    let mut recovery = Recovery::new(first.map_or(1, |(seq, _)| seq.value()));
    for row in table.range(..).map_err(StoreError::database(path))? {
        let (seq, batch) = row.map_err(StoreError::database(path))?;
        let seq = seq.value();
        recovery.batch(seq, batch.value()).map_err(|damage| database::damaged(path, seq, damage))?;
    }

    // redb rolls a damaged commit back silently. Only the files beside the database reveal that.
    manifest::check(disk, database, path)?;
    let newest = HighWaterMarkFile::read(disk, path)?;
    check_end(path, recovery.next_seq(), newest.last_flushed)?;

    let wal_path = wal::path_beside(path);
    let wal = wal::read(disk, &wal_path, recovery.next_seq())?;
    for (seq, batch) in &wal {
        recovery.batch(*seq, batch).map_err(|damage| database::damaged(&wal_path, *seq, damage))?;
    }
    check_end(&wal_path, recovery.next_seq(), newest.batch)?;

    let changes = offline_changes::read(database, path)?;
    recovery.finish(wal, changes).map_err(|reason| StoreError::corrupt(path, reason))
}

/// Checks that a file has not lost a batch that is known to have been durable in it.
pub(in crate::store) fn check_end(path: &Path, next_seq: u64, newest: u64) -> Result<(), StoreError> {
    let last = next_seq - 1;
    if last < newest {
        let reason = format!("it ends with batch {last}, but batch {newest} was durable");
        return Err(StoreError::corrupt(path, reason));
    }
    Ok(())
}

/// Converts recovered peers into their public form.
pub(in crate::store) fn stored_peers(peers: &BTreeMap<Incarnation, Peer>, changes: &OfflineChanges) -> Vec<StoredPeer> {
    let moved = Arc::new(changes.moved.clone());
    let stored = |(&incarnation, peer): (&Incarnation, &Peer)| StoredPeer {
        incarnation,
        record: peer.record.clone(),
        restored: peer.restored.clone().with_moved(Arc::clone(&moved)),
    };
    peers.iter().map(stored).collect()
}

impl Recovery {
    /// Starts with the number of the oldest batch, or with 1 if there is none yet.
    pub(in crate::store) fn new(first_seq: u64) -> Self {
        Self { space_usage: SpaceUsage::new(first_seq), ..Self::default() }
    }

    /// The number of the next batch.
    pub(in crate::store) fn next_seq(&self) -> u64 {
        self.space_usage.next_seq()
    }

    /// Reads the next batch.
    ///
    /// # Errors
    /// The reason why the batch is damaged or cannot follow the ones before it.
    pub(in crate::store) fn batch(&mut self, seq: u64, batch: &[u8]) -> Result<(), Damage> {
        // The number of the first batch comes from the file alone.
        if !(1..=u64::MAX / 2).contains(&seq) {
            return Err("no store gives a batch this number".to_owned().into());
        }
        if seq != self.space_usage.next_seq() {
            return Err(format!("batch {} before it is missing", self.space_usage.next_seq()).into());
        }
        self.space_usage.add_batch(batch.len() as u32);
        // One record at a time, to save memory: a batch may have thousands.
        for record in format::records(seq, batch)? {
            self.record(seq, record?)?;
        }
        Ok(())
    }

    fn record(&mut self, seq: u64, record: Record) -> Result<(), String> {
        let Record { incarnation, header, header_bytes, entries, locations } = record;
        let found = self.found.entry(incarnation).or_default();

        let applied = match header {
            Header::Remove => {
                self.found.remove(&incarnation);
                self.space_usage.remove_header(incarnation);
                return Ok(());
            }
            Header::Create { record } => {
                self.space_usage.set_header(incarnation, seq, header_bytes);
                found.create(Peer { record, restored: PersistentState::default() })
            }
            Header::Moved { record, restored } => {
                self.space_usage.set_header(incarnation, seq, header_bytes);
                found.moved(Peer { record, restored }, &entries, &locations)
            }
            Header::MovedWithUpgrades { record, restored, upgrades } => {
                self.space_usage.set_header(incarnation, seq, header_bytes);
                let restored = PersistentState { upgrades, ..restored };
                found.moved(Peer { record, restored }, &entries, &locations)
            }
            Header::Write { hard_state, snapshot, discard_through, truncate_from } => {
                let token = WriteToken::default();
                let write = Write { token, hard_state, snapshot, discard_through, truncate_from, entries };
                found.write(&write, &locations)
            }
        };

        applied.map_err(|reason| format!("peer {incarnation}: {reason}"))
    }

    /// Finishes the recovery. `wal` are the last batches, which the database does not have yet.
    ///
    /// # Errors
    /// The reason why the batches do not contain the complete state of every peer.
    pub(in crate::store) fn finish(self, wal: Vec<(u64, Bytes)>, changes: OfflineChanges) -> Result<Recovered, String> {
        let mut recovered = Recovered { space_usage: self.space_usage, wal, changes, ..Recovered::default() };
        for (incarnation, found) in self.found {
            let (peer, group) = found.finish().map_err(|reason| format!("peer {incarnation}: {reason}"))?;
            group.locations().for_each(|location| recovered.space_usage.add_entry(location));
            recovered.groups.insert(incarnation, group);
            recovered.peers.insert(incarnation, peer);
        }
        Ok(recovered)
    }
}

impl PeerRecovery {
    fn create(&mut self, peer: Peer) -> Result<(), String> {
        match self.peer.replace(peer) {
            None => Ok(()),
            Some(_) => Err("it is created twice".to_owned()),
        }
    }

    fn moved(&mut self, peer: Peer, entries: &[Entry], locations: &[Location]) -> Result<(), String> {
        if self.peer.as_ref().is_some_and(|known| known.restored != peer.restored) {
            return Err("its moved state differs from what was written".to_owned());
        }
        self.peer = Some(peer);
        let mut moved = entries.iter().zip(locations);
        moved.try_for_each(|(entry, location)| self.pieces.relocate(entry.index, *location))
    }

    fn write(&mut self, write: &Write, locations: &[Location]) -> Result<(), String> {
        // The state is unknown before the first record that holds all of it. Until then, only locations are collected.
        if let Some(peer) = &mut self.peer {
            peer.restored.replay(write).map_err(|error| error.to_string())?;
        }

        if let Some(base) = write.discard_through {
            self.pieces.discard_through(base.index);
        }
        if let Some(from) = write.truncate_from {
            self.pieces.truncate_from(from);
        }

        let Some(first) = write.entries.first().map(|entry| entry.index) else { return Ok(()) };
        if !write.entries.iter().map(|entry| entry.index.0).eq((first.0..).take(locations.len())) {
            return Err(format!("the entries after {first} do not follow one another"));
        }
        self.pieces.add(first, locations)
    }

    fn finish(self) -> Result<(Peer, EntryLocations), String> {
        let peer = self.peer.ok_or("no record holds its state")?;
        let group = self.pieces.join(peer.restored.base.index, peer.restored.last)?;
        Ok((peer, group))
    }
}

impl Pieces {
    /// Adds entries from `first` on, which must not exist yet.
    fn add(&mut self, first: Index, locations: &[Location]) -> Result<(), String> {
        debug_assert!(!locations.is_empty(), "no piece is empty");
        let last = match first.0.checked_add(locations.len() as u64) {
            Some(end) if first.0 > 0 => Index(end - 1),
            _ => return Err(format!("there can be no entry {first}")),
        };
        match self.0.range_mut(..=last).next_back() {
            Some((_, before)) if before.last() >= first => Err(format!("entry {first} exists already")),
            Some((_, before)) if before.last().next() == first => {
                before.append(locations);
                Ok(())
            }
            _ => {
                let mut piece = EntryLocations::new(first.prev());
                piece.append(locations);
                self.0.insert(first, piece);
                Ok(())
            }
        }
    }

    /// Sets the new location of a moved entry. Its old batch might already be deleted.
    fn relocate(&mut self, index: Index, location: Location) -> Result<(), String> {
        match self.0.range_mut(..=index).next_back() {
            Some((_, piece)) if piece.last() >= index => {
                piece.relocate(&[(index, location)], |_| {});
                Ok(())
            }
            _ => self.add(index, &[location]),
        }
    }

    fn discard_through(&mut self, base: Index) {
        let kept = self.0.split_off(&base.next());
        let before = std::mem::replace(&mut self.0, kept);
        // Only the last of these pieces can reach beyond the base.
        if let Some(mut piece) = before.into_values().next_back().filter(|piece| piece.last() > base) {
            piece.discard_through(base, |_| {});
            self.0.insert(base.next(), piece);
        }
    }

    fn truncate_from(&mut self, from: Index) {
        self.0.split_off(&from);
        if let Some(mut piece) = self.0.last_entry() {
            piece.get_mut().truncate_from(from, |_| {});
        }
    }

    /// Joins the pieces into one log. They must cover all entries from the base to the last.
    fn join(self, base: Index, last: Index) -> Result<EntryLocations, String> {
        let missing = || format!("entries between {base} and {last} are missing");
        let mut log = EntryLocations::new(base);
        for piece in self.0.into_values() {
            if piece.first() != log.last().next() {
                return Err(missing());
            }
            log.join(piece);
        }
        (log.last() == last).then_some(log).ok_or_else(missing)
    }
}
