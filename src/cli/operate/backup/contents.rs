//! Verifies a backup and summarizes its contents.

use std::cell::Cell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde_json::{Value, json};

use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress::{Progress, amount};
use crate::cli::common::units;
use crate::cli::operate::backup::archived::{ArchivedSnapshot, unusable};
use crate::cli::operate::backup::restorable::{check_entries, check_snapshot};
use crate::cli::operate::members::names;
use crate::server::workers::restoration::contradiction::{NO_CHAIN, unverified};
use crate::store::{BackupError, BackupHeader, BackupPart, BackupReader, SnapshotHeader};
use crate::types::{Digest, Index};

/// The summary of a backup that was read in full and found intact.
pub(in crate::cli) struct Contents {
    pub(super) header: BackupHeader,
    components: Vec<(Digest, u64)>,
    /// The last entry that the state covers.
    snapshot: Option<Index>,
    /// The time of the last entry.
    pub(super) time_ms: u64,
    state_bytes: u64,
    entry_count: u64,
    size_bytes: u64,
}

impl Contents {
    /// Reads a backup and checks it. `source` returns its next bytes. Shows progress as `work`.
    pub(in crate::cli) fn read(
        work: &str,
        size_bytes: Option<u64>,
        mut source: impl FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Self, BackupError> {
        let read_bytes = Cell::new(0);
        let mut backup = BackupReader::new(|| {
            let chunk = source()?;
            read_bytes.set(read_bytes.get() + chunk.as_ref().map_or(0, Bytes::len) as u64);
            Ok(chunk)
        });
        let mut progress = Progress::begin();
        let mut contents = Self::of(backup.header()?);
        let expected_bytes = size_bytes.unwrap_or(contents.header.size_hint_bytes);
        let mut next_part = || {
            let done_bytes = read_bytes.get();
            progress.show(|| format!("{work}: {}", amount(done_bytes, expected_bytes.max(done_bytes))));
            backup.next()
        };
        let mut next = next_part()?;
        while let Some(part) = next {
            match part {
                BackupPart::Snapshot(snapshot) => {
                    next = contents.read_state(&snapshot, &mut next_part)?;
                    continue;
                }
                BackupPart::Component(bytes) => contents.components.push((Digest::of(&bytes), bytes.len() as u64)),
                BackupPart::Entries(entries) => {
                    check_entries(&contents.header, &contents.components, &entries).map_err(BackupError::Damaged)?;
                    contents.time_ms = entries.last().map_or(contents.time_ms, |entry| entry.time_ms);
                    contents.entry_count += entries.len() as u64;
                }
                BackupPart::Header(_) | BackupPart::State(_) | BackupPart::End => {}
            }
            next = next_part()?;
        }
        contents.size_bytes = read_bytes.get();
        Ok(contents)
    }

    /// Reads and checks the state that follows a snapshot's header, and returns the next part of the backup.
    fn read_state(
        &mut self,
        snapshot: &SnapshotHeader,
        next_part: &mut dyn FnMut() -> Result<Option<BackupPart>, BackupError>,
    ) -> Result<Option<BackupPart>, BackupError> {
        self.snapshot = Some(snapshot.meta.position.index);
        self.time_ms = snapshot.meta.time_ms;
        let mut behind = Ok(None);
        let mut chunks = || match next_part() {
            Ok(Some(BackupPart::State(chunk))) => {
                self.state_bytes += chunk.len() as u64;
                Ok(Some(chunk))
            }
            other => {
                behind = other;
                Ok(None)
            }
        };
        let component = self.components.first().map(|(digest, _)| *digest);
        let checked = check_snapshot(&self.header, component, snapshot, &mut chunks);
        // A truncated file is the more useful explanation for an incomplete state.
        let behind = behind?;
        checked.map(|()| behind).map_err(BackupError::Damaged)
    }

    /// Reads and checks a copy of a snapshot, which is a backup without a component.
    pub(super) fn of_snapshot(archived: ArchivedSnapshot, size_bytes: u64) -> Result<Self, Failure> {
        let ArchivedSnapshot { mut snapshot, header } = archived;
        let at = header.position.index;
        let mut contents = Self { snapshot: Some(at), size_bytes, ..Self::of(header) };
        let (of_snapshot, mut failure) = (snapshot.header().clone(), None);
        let mut chunks = || {
            let chunk = snapshot.next().map_err(|error| failure.insert(error).to_string())?;
            contents.state_bytes += chunk.as_ref().map_or(0, Bytes::len) as u64;
            Ok(chunk)
        };
        let checked = check_snapshot(&contents.header, Some(of_snapshot.backend), &of_snapshot, &mut chunks);
        let invalid = |reason| Failure::failed(format!("the snapshot cannot be used: it is damaged: {reason}"));
        checked.map_err(|reason| failure.map_or_else(|| invalid(reason), unusable))?;
        Ok(contents)
    }

    fn of(header: BackupHeader) -> Self {
        Self {
            header,
            components: Vec::new(),
            snapshot: None,
            time_ms: 0,
            state_bytes: 0,
            entry_count: 0,
            size_bytes: 0,
        }
    }

    /// The last entry that the snapshot or a recorded hash chain covers.
    fn verifiable(&self) -> Index {
        self.header.last_chain().map(|(at, _)| at).max(self.snapshot).unwrap_or(Index::ZERO)
    }

    pub(in crate::cli) fn warn_if_unverified(&self) {
        let (first, last) = (self.verifiable().next(), self.header.position.index);
        if first <= last {
            complain(format_args!("warning: {}: {NO_CHAIN}", unverified(first, last)));
        }
    }

    pub(in crate::cli) fn as_text(&self) -> String {
        let BackupHeader { peer, made_ms, members, genesis, component, position, chain, sessions, .. } = &self.header;
        let age = units::age(UNIX_EPOCH + Duration::from_millis(*made_ms), SystemTime::now());
        let by = peer.as_ref().map_or_else(String::new, |peer| format!(" by {peer}"));
        let chain = chain.map_or_else(|| "unknown, since the node was stopped".to_owned(), |chain| chain.to_string());
        let mut lines = vec![
            format!("cluster {}  members {}", genesis.cluster, names(members).join(" ")),
            format!("made{by} at {}, {age}", units::utc(*made_ms)),
            format!("up to entry {} of term {}, chain {chain}", position.index, position.term),
            format!("backend {component}"),
        ];
        if let Some((at, chain)) = self.header.notes.recorded.filter(|(at, _)| *at < position.index) {
            lines.push(format!("recorded chain {chain} at entry {at}"));
        }
        lines.extend(self.header.notes.engine.iter().map(|engine| format!("engine {engine}")));
        lines.extend(sessions.map(|count| format!("sessions {count}")));
        lines.push(match self.snapshot {
            Some(at) => format!(
                "state at entry {at}, {}, and {} entries behind it",
                units::size(self.state_bytes),
                self.entry_count
            ),
            None => format!("all {} entries since the beginning", self.entry_count),
        });
        for (digest, size_bytes) in &self.components {
            lines.push(format!("component {digest}, {}", units::size(*size_bytes)));
        }
        if self.components.is_empty() {
            lines.push("no component: name it with --backend or --service to create a cluster from this".to_owned());
        }
        lines.push(format!("{} in all", units::size(self.size_bytes)));
        lines.join("\n")
    }

    pub(in crate::cli) fn as_json(&self) -> Value {
        let BackupHeader { peer, made_ms, members, genesis, component, position, chain, sessions, .. } = &self.header;
        let component_as_json =
            |(digest, size_bytes): &(Digest, u64)| json!({ "digest": digest.to_string(), "size_bytes": size_bytes });
        json!({
            "cluster": genesis.cluster.to_string(),
            "members": names(members),
            "peer": peer.as_ref().map(ToString::to_string),
            "made_ms": made_ms,
            "index": position.index.0,
            "term": position.term.0,
            "chain": chain.map(|chain| chain.to_string()),
            "unverified": position.index.0.saturating_sub(self.verifiable().0),
            "engine": self.header.notes.engine,
            "backend": component.to_string(),
            "sessions": sessions,
            "snapshot": self.snapshot.map(|index| index.0),
            "state_bytes": self.state_bytes,
            "entries": self.entry_count,
            "components": self.components.iter().map(component_as_json).collect::<Vec<_>>(),
            "size_bytes": self.size_bytes,
        })
    }
}
