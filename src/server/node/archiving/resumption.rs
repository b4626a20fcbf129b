//! How an archive relates to the log of the leader that is about to continue it.

use crate::archive::SegmentName;
use crate::raft::Raft;
use crate::replica::SettledLog;
use crate::types::Term;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resumption {
    /// The log has the entries that follow the archived ones.
    Continue,
    /// It no longer has them, or the archive is empty.
    Gap,
    /// The archive has entries that are not the cluster's. Only a forced recovery or a loss of files leads to that.
    Fork,
}

/// The last archived entry.
pub(super) struct ArchiveEnd {
    pub(super) segment: SegmentName,
    /// `None` if the segment cannot be read.
    pub(super) term: Option<Term>,
    /// The term and the time of the leader's entry at the same index, if its log has one.
    pub(super) own: Option<(Term, u64)>,
}

/// `log` must have all entries that were committed when the archive was read.
pub(super) fn resumption(end: Option<ArchiveEnd>, log: &SettledLog) -> Resumption {
    let Some(ArchiveEnd { segment, term, own }) = end else { return Resumption::Gap };
    let is_recovered = term.is_some_and(|term| Raft::is_recovered_between(term, log.last.term));
    let differs = own.is_some_and(|(own, time_ms)| term.is_some_and(|term| term != own) || time_ms != segment.time_ms);
    if is_recovered || differs || segment.last.index > log.last.index || term > Some(log.last.term) {
        Resumption::Fork
    } else if term.is_none() || segment.last.index.next() < log.first {
        Resumption::Gap
    } else {
        Resumption::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Place;
    use crate::types::{Digest, HashChain, Index, LogPosition};

    /// The leader of `own_term` has entries 10 to 20, and the archive ends at `index`, in term 3 and at time 7.
    fn resumed(index: u64, own: Option<(u64, u64)>, own_term: u64) -> Resumption {
        let last = Place { timeline: 1, index: Index(index) };
        let segment = SegmentName { last, sequence: 1, after: Index(1), time_ms: 7, seal: Digest::default() };
        let end = ArchiveEnd { segment, term: Some(Term(3)), own: own.map(|(term, time_ms)| (Term(term), time_ms)) };
        let last = LogPosition::new(Term(own_term), Index(20));
        resumption(
            Some(end),
            &SettledLog { first: Index(10), last, time_ms: 9, chain: HashChain(0), rulings: Vec::new() },
        )
    }

    #[test]
    fn a_leader_continues_only_its_own_history() {
        use Resumption::{Continue, Fork, Gap};
        assert_eq!([resumed(15, Some((3, 7)), 4), resumed(9, None, 4), resumed(8, None, 4)], [Continue, Continue, Gap]);
        assert_eq!([resumed(21, None, 4), resumed(15, Some((2, 7)), 4), resumed(15, Some((3, 8)), 4)], [Fork; 3]);
        assert_eq!(resumed(15, Some((3, 7)), 3 + (1 << 20)), Fork, "a forced recovery, even if nothing was lost");
        assert_eq!(resumed(8, None, 2), Fork, "former members of a cluster that was recovered");
    }
}
