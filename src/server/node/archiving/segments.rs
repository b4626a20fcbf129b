//! Reads a leader's log, and uploads it as segments. Everything here blocks.

use crate::archive::{Batch, Writer};
use crate::machine::Ruling;
use crate::raft::{Entry, LogRead, LogReadPurpose, Payload};
use crate::replica::SettledLog;
use crate::server::node::archiving::context::Context;
use crate::server::workers::restoration::contradiction::THIS_ENGINE;
use crate::store::StoreError;
use crate::types::Index;

/// A segment ends once its entries, or the rulings on them, have this many bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The log is read in steps of this many entries, because the store first locates all that it is asked for.
const READ_ENTRIES: u64 = 2_048;

/// Uploads the next segment of the settled log.
pub(super) fn append(context: &Context, writer: &mut Writer, log: &SettledLog, inherited: Index) -> Result<(), String> {
    let after = writer.header().map_or(Index::ZERO, |header| header.last.index);
    let entries = read(context, after.next(), end_by_rulings(log, after))?;
    let last = entries.last().map_or(after, |entry| entry.index);
    if last == after {
        return Err(format!("the log no longer has entry {}", after.next()));
    }
    let rulings = log.rulings.iter().filter(|(on, _)| (after.next()..=last).contains(on)).cloned().collect();
    for entry in &entries {
        if skips_archived(context, entry, inherited)? {
            writer.forget_base();
        }
    }

    let chain = (last == log.last.index).then_some(log.chain);
    let batch = Batch { entries, rulings, chain, engine: Some(THIS_ENGINE.clone()) };
    let component = |digest| context.node.store.components().get(digest).map_err(|error| error.to_string());
    writer.append(batch, &component).map_err(|error| error.to_string())
}

/// The last entry for whose ruling the next segment has room. A ruling can be far larger than its entry.
fn end_by_rulings(log: &SettledLog, after: Index) -> Index {
    let mut size_bytes = 0;
    for (on, ruling) in log.rulings.iter().filter(|(on, _)| *on > after) {
        size_bytes += ruling.encode().len();
        if size_bytes >= SEGMENT_BYTES {
            return *on;
        }
    }
    log.last.index
}

/// Whether this is a verdict to skip an entry that an earlier leader has applied and archived. That is the outcome if a
/// majority crashes on it later, and the entries from here on then need a new base.
fn skips_archived(context: &Context, entry: &Entry, inherited: Index) -> Result<bool, String> {
    let Payload::Verdict(verdict) = &entry.payload else { return Ok(false) };
    if verdict.on > inherited || !matches!(Ruling::decode(&verdict.ruling), Ok(Ruling::Skip(_))) {
        return Ok(false);
    }

    // Nobody has applied an entry that its own leader skips, so its segment has the ruling.
    Ok(read(context, verdict.on, verdict.on)?.first().is_none_or(|skipped| skipped.term != entry.term))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{BackendFault, GuestFault};
    use crate::types::{HashChain, LogPosition, Term};

    #[test]
    fn a_backlog_of_skipped_calls_is_spread_over_segments() {
        let skip = Ruling::Skip(BackendFault { kind: GuestFault::OutOfFuel, message: "x".repeat(SEGMENT_BYTES / 4) });
        let rulings = (1..=6).map(|on| (Index(on), skip.clone())).collect();
        let last = LogPosition::new(Term(1), Index(20));
        let log = SettledLog { first: Index(1), last, time_ms: 0, chain: HashChain(0), rulings };
        assert_eq!([0, 4].map(|after| end_by_rulings(&log, Index(after))), [Index(4), Index(20)]);
    }
}
