//! Describes the files of a stopped peer as a backup.

use crate::machine::Ruling;
use crate::raft::PersistentState;
use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::offline::records::RecordedChain;
use crate::store::{BackupHeader, ReplayNotes, SnapshotHeader};
use crate::sys::clock::wall_clock_ms;
use crate::types::{Index, LogPosition};

/// Returns the header of a backup that ends at `position`, or what is wrong with the log.
pub(crate) fn backup_header(
    record: &PeerRecord,
    state: &PersistentState,
    snapshot: Option<&SnapshotHeader>,
    recorded: Option<RecordedChain>,
    position: LogPosition,
) -> Result<BackupHeader, String> {
    let first = snapshot.map_or(Index(1), |snapshot| snapshot.meta.position.index);
    let end = position.index;
    let upgrade = state.upgrades.iter().rev().find(|(at, _)| (first.next()..=end).contains(at));
    let created_with = record.genesis.component;
    let mut rulings = Vec::new();
    for (_, verdict) in state.verdicts.iter().filter(|(_, verdict)| (first..=end).contains(&verdict.on)) {
        let ruling = Ruling::decode(&verdict.ruling);
        let unreadable = |error| format!("the verdict on entry {} cannot be read: {error}", verdict.on);
        rulings.push((verdict.on, ruling.map_err(unreadable)?));
    }

    let mut notes = ReplayNotes::of(rulings);
    if let Some(RecordedChain { at, chain, engine }) = recorded.filter(|recorded| recorded.at <= end) {
        notes.recorded = Some((at, chain));
        notes.engine = engine;
    }
    // Earlier releases check only a chain at the last entry.
    let known = notes.recorded.or(snapshot.map(|snapshot| (snapshot.meta.position.index, snapshot.chain)));
    let chain = known.filter(|(at, _)| *at == end).map(|(_, chain)| chain);

    let configuration = state.configuration_at(end);
    Ok(BackupHeader {
        peer: Some(record.peer.clone()),
        made_ms: wall_clock_ms(),
        members: configuration.map_or_else(Vec::new, |found| found.voters.values().cloned().collect()),
        genesis: record.genesis.clone(),
        component: upgrade.map_or(snapshot.map_or(created_with, |snapshot| snapshot.backend), |(_, to)| *to),
        position,
        chain,
        sessions: None,
        notes,
        size_hint_bytes: 0,
    })
}
