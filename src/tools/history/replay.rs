//! A machine that applies the entries of a span.

mod check;
mod correction;
mod later_requests;

use std::collections::BTreeMap;
use std::io::{BufRead, Seek};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;

use super::engine::Components;
use super::source::{OpenBackup, Pieces};
use super::{Engine, HistoryError, Point, Span};
use crate::machine::{Applied, ChunkSink, Machine};
use crate::raft::{Configuration, Entry, Payload};
use crate::server::workers::restoration::contradiction::THIS_ENGINE;
use crate::server::workers::restoration::machine::{RestoredMachine, Storage};
use crate::server::workers::restoration::piece::{FailedBatch, Piece};
use crate::store::{
    BackupEncoder, BackupError, BackupFile, BackupHeader, BackupPart, ReplayNotes, SnapshotHeader, Snapshots,
};
use crate::types::{Digest, Incarnation, Index, PeerId};
pub(crate) use later_requests::{LaterRequest, LaterRequests};

/// The state of a cluster as of an entry, and the entries that follow.
pub(crate) struct Replay {
    restored: RestoredMachine,
    pub(super) components: Components,
    span: Span,
    /// What is left of the backup that the machine was restored from, or of the span.
    pieces: Pieces,
    /// Whether `pieces` are the span's.
    is_in_span: bool,
    /// The entries that are read, and not applied yet.
    pub(super) piece: Piece,
    /// The last entry that the snapshot covers, or at which the machine has had the recorded hash chain.
    verified: Index,
    /// The components of the backup's upgrades, each of which it has only once.
    of_backup: BTreeMap<Digest, Bytes>,
    /// The peer that the backup is of. A restore compares its name with the new one.
    peer: Option<PeerId>,
    /// Zero if the backup names no members.
    voter_count: usize,
    /// How often the state of a service has moved to its database.
    pub(super) commits: u64,
    /// Has that database. It is last, so that it outlives the machine.
    _directory: TempDir,
}

impl Replay {
    /// Restores the state at a moment, or the earliest state of the span if that is later. Calls `progress` with the
    /// entries that it reaches.
    pub(crate) fn open(
        engine: &Arc<Engine>,
        span: &Span,
        at: Point,
        progress: &mut dyn FnMut(Index),
    ) -> Result<Self, HistoryError> {
        let mut backups = span.backups(at);
        let mut backup = backups.next().expect("a span has a backup");
        let mut replay = loop {
            let error = match backup.and_then(|backup| Self::at_start(engine, span, backup, progress)) {
                Ok(replay) => break replay,
                Err(error @ (HistoryError::Backup { .. } | HistoryError::Archive(_))) => error,
                Err(error) => return Err(error),
            };
            let warning = format!("{error}; beginning at an earlier base");
            let Some(earlier) = backups.next() else {
                let wider = span.widened()?.ok_or(error)?;
                (span.warn)(&warning);
                return Self::open(engine, &wider, at, progress);
            };
            backup = earlier;
            (span.warn)(&warning);
        };
        replay.advance(at, progress)?;
        Ok(replay)
    }

    /// Restores the first state of the span that a backup has. A base is read to its end, where its seal is checked.
    fn at_start(
        engine: &Arc<Engine>,
        span: &Span,
        backup: OpenBackup,
        progress: &mut dyn FnMut(Index),
    ) -> Result<Self, HistoryError> {
        let end = Point::Index(backup.header.position.index);
        let mut replay = Self::of(engine, span, backup)?;
        if span.begins_at_base() {
            replay.advance_within(end, Point::Latest, progress)?;
            replay.pieces.next().transpose()?;
        }
        Ok(replay)
    }

    /// Restores a state of the span that was [saved](Self::save).
    pub(super) fn open_saved(engine: &Arc<Engine>, span: &Span, file: &Path) -> Result<Self, HistoryError> {
        Self::of(engine, span, OpenBackup::of_file(file)?)
    }

    fn of(engine: &Arc<Engine>, span: &Span, mut backup: OpenBackup) -> Result<Self, HistoryError> {
        let directory = engine.directory()?;
        let storage = Storage { snapshots: Snapshots::open_scratch(directory.path())?, peer: Incarnation(1) };
        let mut components = Components::new(engine, backup.header.genesis.cluster);
        let mut of_backup = BTreeMap::new();
        let load = |component: Bytes, budgets| {
            let digest = components.add(component.clone());
            of_backup.insert(digest, component);
            components.load(digest, budgets).map_err(HistoryError::Engine)
        };
        let successor = span.successor.clone();
        let opened = RestoredMachine::open(&mut backup.reader, &backup.header.genesis, storage, successor, load);
        let (restored, next) = opened.map_err(|error| error.in_backup(&backup.name))?;
        Ok(Self {
            verified: restored.machine.applied().index,
            restored,
            components,
            span: span.clone(),
            peer: backup.header.peer.clone(),
            voter_count: backup.header.members.len(),
            pieces: backup.into_pieces(next),
            is_in_span: false,
            piece: Piece::default(),
            of_backup,
            commits: 0,
            _directory: directory,
        })
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.restored.machine
    }

    /// The machine, for queries.
    pub(crate) fn machine_mut(&mut self) -> &mut Machine {
        &mut self.restored.machine
    }

    /// The last entry applied.
    pub(crate) fn index(&self) -> Index {
        self.machine().applied().index
    }

    /// How many voters the cluster had, if the source says so. Only valid from the end of the backup or base on.
    pub(crate) fn voter_count(&self) -> Option<usize> {
        (self.voter_count > 0).then_some(self.voter_count)
    }

    /// The next entry, unless the span has ended.
    pub(crate) fn peek(&mut self) -> Result<Option<&Entry>, HistoryError> {
        self.fill()?;
        Ok(self.ahead().next())
    }

    /// The next entries of the span, as far as they are read.
    pub(super) fn ahead(&self) -> impl Iterator<Item = &Entry> {
        self.piece.entries.iter().take_while(|entry| self.span.to.covers(entry.index, entry.time_ms))
    }

    /// Applies the entry that [`peek`](Self::peek) has returned.
    pub(super) fn apply_next(&mut self) -> Result<Applied, HistoryError> {
        Ok(self.apply(1)?.pop().expect("an entry has an outcome"))
    }

    /// Applies the entries up to a moment, or to the end of the span.
    pub(crate) fn advance(&mut self, to: Point, progress: &mut dyn FnMut(Index)) -> Result<(), HistoryError> {
        self.advance_within(to, self.span.to, progress)
    }

    fn advance_within(&mut self, to: Point, end: Point, progress: &mut dyn FnMut(Index)) -> Result<(), HistoryError> {
        // The entries after the moment can be damaged or missing, so they are not read unless it takes them to tell.
        while ![to, end].contains(&Point::Index(self.index())) {
            self.fill()?;
            let is_covered = |entry: &&Entry| [to, end].iter().all(|point| point.covers(entry.index, entry.time_ms));
            let max_count = self.piece.max_batch_entries(self.machine());
            let count = self.piece.entries.iter().take(max_count).take_while(is_covered).count();
            if count == 0 {
                break;
            }
            self.apply(count)?;
            progress(self.index());
        }
        Ok(())
    }

    fn apply(&mut self, count: usize) -> Result<Vec<Applied>, HistoryError> {
        for entry in self.piece.entries.iter().take(count) {
            if let Payload::Membership(configuration) = &entry.payload {
                self.voter_count = configuration.voters.len();
            }
        }
        let applied = self.piece.apply(count, &mut self.restored.machine, &mut self.components, self.span.warn);
        let applied = applied.map_err(|FailedBatch { from, to, fault }| HistoryError::Apply { from, to, fault })?;

        match self.piece.check(self.machine()) {
            Ok(true) => self.verified = self.index(),
            Err(contradiction) if self.span.checks_chain => return Err(HistoryError::Diverged(contradiction)),
            Ok(false) | Err(_) => {}
        }
        if self.restored.has_many_changes() {
            self.restored.commit(self.machine().cluster(), Configuration::default())?;
            self.commits += 1;
        }
        Ok(applied)
    }

    /// Reads pieces until there is an entry to apply, if any is left.
    fn fill(&mut self) -> Result<(), HistoryError> {
        while self.piece.entries.is_empty() {
            match self.pieces.next().transpose()? {
                Some((components, piece)) => self.begin(components, piece)?,
                None if self.is_in_span => break,
                None => {
                    (self.pieces, self.is_in_span) = (self.span.after(self.machine().cluster(), self.index())?, true);
                    self.of_backup.clear();
                }
            }
        }
        Ok(())
    }

    fn begin(&mut self, components: Vec<Bytes>, mut piece: Piece) -> Result<(), HistoryError> {
        let applied = self.index();
        piece.entries.retain(|entry| entry.index > applied);
        if piece.entries.front().is_some_and(|first| first.index != applied.next()) {
            let error = BackupError::Damaged(format!("the entries after {applied} are missing"));
            return Err(HistoryError::Backup { name: "the source".to_owned(), error });
        }
        self.components.keep_only(self.restored.machine.component());
        for component in components {
            let digest = self.components.add(component.clone());
            if !self.is_in_span || !self.span.begins_at_base() {
                self.of_backup.insert(digest, component);
            }
        }
        for entry in &piece.entries {
            if let Payload::Upgrade(upgrade) = &entry.payload
                && let Some(component) = self.of_backup.get(&upgrade.to)
            {
                self.components.add(component.clone());
            }
        }
        self.piece = piece;
        Ok(())
    }

    /// Has a backend write its state, and returns that.
    pub(super) fn backend_state(&mut self, engine: &Engine) -> Result<impl BufRead + Seek + use<>, HistoryError> {
        engine.spool(&mut |sink| write_state(self.machine_mut(), sink))
    }

    /// Writes the current state as a backup, which appears only once it is complete.
    pub(crate) fn save(&mut self, path: &Path, made_ms: u64) -> Result<(), HistoryError> {
        Ok(self.save_unpublished(path, made_ms)?.publish()?)
    }

    /// Like [`save`](Self::save), but the file appears only if the caller publishes it.
    pub(crate) fn save_unpublished(&mut self, path: &Path, made_ms: u64) -> Result<BackupFile, HistoryError> {
        self.save_with(path, made_ms, |machine, sink| machine.write_snapshot(sink).map_err(|error| error.to_string()))
    }

    /// Like [`save`](Self::save), but with a backend's state in its own form, which another build can take over.
    fn save_for_successor(&mut self, path: &Path, made_ms: u64) -> Result<(), HistoryError> {
        Ok(self.save_with(path, made_ms, write_state)?.publish()?)
    }

    fn save_with(&mut self, path: &Path, made_ms: u64, write: WriteChunks) -> Result<BackupFile, HistoryError> {
        let (mut file, mut failure) = (BackupFile::create(path)?, None);
        let mut sink = |chunk: Bytes| file.write(&chunk).map_err(|error| failure.insert(error).to_string());
        let written = self.write_backup(made_ms, BackupEncoder::begin(&mut sink), write);
        written.map_err(|reason| failure.map_or(HistoryError::Engine(reason), HistoryError::Store))?;
        Ok(file)
    }

    fn write_backup(&mut self, made_ms: u64, mut encoder: BackupEncoder<'_>, write: WriteChunks) -> Result<(), String> {
        let head = self.machine().snapshot_head(self.restored.meta(Configuration::default()));
        let component = self.components.bytes(head.backend).expect("the machine runs it").clone();
        let machine = &mut self.restored.machine;
        let state_bytes = machine.service().map(|service| service.state().stored_bytes());
        let state_bytes = state_bytes.or(machine.memory().map(|memory| memory.used_bytes)).unwrap_or(0);
        let header = BackupHeader {
            peer: self.peer.clone(),
            made_ms,
            members: Vec::new(),
            genesis: head.genesis(),
            component: head.backend,
            position: head.meta.position,
            chain: Some(head.chain),
            sessions: Some(machine.session_count() as u64),
            notes: ReplayNotes { engine: Some(THIS_ENGINE.clone()), ..ReplayNotes::default() },
            size_hint_bytes: state_bytes + component.len() as u64,
        };
        let (cluster, backend, chain, host) = (head.cluster, head.backend, head.chain, head.host.encode());
        let snapshot = SnapshotHeader { cluster, meta: head.meta, backend, chain, host };
        let mut add = |part: BackupPart| encoder.add(&part).map_err(|error| error.to_string());
        add(BackupPart::Header(header.into()))?;
        add(BackupPart::Component(component))?;
        add(BackupPart::Snapshot(snapshot.into()))?;
        let written = write(machine, &mut |chunk| add(BackupPart::State(chunk)));
        written.map_err(|error| format!("the state cannot be saved: {error}"))?;
        encoder.finish().map_err(|error| error.to_string())
    }
}

/// Writes the component's part of a snapshot in one of its forms.
type WriteChunks = fn(&mut Machine, ChunkSink<'_>) -> Result<(), String>;

/// Has the component write its state, and leaves its instance as it was.
fn write_state(machine: &mut Machine, sink: ChunkSink<'_>) -> Result<(), String> {
    let written = machine.undisturbed(|machine| machine.write_state(Machine::MAX_CHUNK_BYTES, sink));
    written.map_err(|fault| fault.to_string())?.map_err(|error| error.to_string())
}
