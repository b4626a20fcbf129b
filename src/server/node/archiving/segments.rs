//! Reads a leader's log, and uploads it as segments. Everything here blocks.

use crate::archive::{Batch, Writer};
use crate::machine::Ruling;
use crate::raft::{Entry, LogRead, LogReadPurpose, Payload};
use crate::replica::SettledLog;
use crate::server::node::archiving::context::Context;
use crate::store::StoreError;
use crate::types::Index;

/// A segment ends once its entries have this many bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The log is read in steps of this many entries, because the store first locates all that it is asked for.
const READ_ENTRIES: u64 = 2_048;

/// Uploads the next segment of the settled log.
pub(super) fn append(context: &Context, writer: &mut Writer, log: &SettledLog, inherited: Index) -> Result<(), String> {
    let after = writer.header().map_or(Index::ZERO, |header| header.last.index);
    let entries = read(context, after.next(), log.last.index)?;
    let last = entries.last().map_or(after, |entry| entry.index);
    if last == after {
        return Err(format!("the log no longer has entry {}", after.next()));
    }
    let rulings = log.rulings.iter().filter(|(on, _)| (after.next()..=last).contains(on)).cloned().collect();
    if entries.iter().any(|entry| skips_archived(entry, inherited)) {
        writer.forget_base();
    }
    let batch = Batch { entries, rulings, chain: (last == log.last.index).then_some(log.chain) };
    let component = |digest| context.node.store.components().get(digest).map_err(|error| error.to_string());
    writer.append(batch, &component).map_err(|error| error.to_string())
}

/// Whether this is a verdict to skip an entry that an earlier leader has applied and archived. That is the outcome if a
/// majority crashes on it later, and the entries from here on then need a new base.
fn skips_archived(entry: &Entry, inherited: Index) -> bool {
    let Payload::Verdict(verdict) = &entry.payload else { return false };
    verdict.on <= inherited && matches!(Ruling::decode(&verdict.ruling), Ok(Ruling::Skip(_)))
}

/// Reads a segment's worth of entries. There are none if the log lacks the first.
pub(super) fn read(context: &Context, mut from: Index, to: Index) -> Result<Vec<Entry>, String> {
    let (mut entries, mut size_bytes) = (Vec::new(), 0);
    while from <= to && size_bytes < SEGMENT_BYTES {
        let to = to.min(Index(from.0 + READ_ENTRIES - 1));
        let read = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes: SEGMENT_BYTES - size_bytes };
        let mut more = match context.node.store.read(context.incarnation, &read) {
            Err(StoreError::NotInLog { .. }) => break,
            more => more.map_err(|error| format!("the log cannot be read: {error}"))?,
        };
        size_bytes += more.iter().map(Entry::size_bytes).sum::<usize>();
        from = Index(from.0 + more.len() as u64);
        entries.append(&mut more);
    }
    Ok(entries)
}
