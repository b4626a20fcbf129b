//! How far a cluster's commands have been read, in terms that hold for the replicated log of any peer.

use crate::protocol::{LogPage, LogRecord};
use crate::types::Index;

#[derive(Debug, Default)]
pub(super) struct Position {
    /// The last entry of which records were read.
    index: Index,
    /// How many of its records were read. An entry can have several calls, such as those of timers.
    read: usize,
    /// How many of its records the current log has had. This is less than `read` while a new log catches up.
    passed: usize,
}

impl Position {
    /// Removes from a page what was read in another log before, and moves past the rest.
    pub(super) fn advance(&mut self, page: &mut LogPage, is_same_log: bool) {
        if !is_same_log {
            self.passed = 0;
        }
        let is_behind = !is_same_log || self.passed < self.read;
        if is_behind && self.read > 0 && page.dropped_through <= self.index {
            page.dropped = 0;
        }
        page.records.retain(|record| self.is_new(record));
    }

    fn is_new(&mut self, record: &LogRecord) -> bool {
        if record.last_index > self.index {
            *self = Self { index: record.last_index, read: 0, passed: 0 };
        }
        // A batch of another peer has another number of lines, all of which were read.
        let is_read_batch = record.index < record.last_index && self.passed < self.read;
        if record.last_index < self.index || is_read_batch {
            return false;
        }
        self.passed += 1;
        let is_new = self.passed > self.read;
        self.read = self.read.max(self.passed);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{LogCursor, LogLevel};

    /// Reads a page of records, each given by its first and last entry, from a log that has dropped those up to
    /// `dropped_through`. Returns the last entries of the new records, and whether a gap is reported.
    fn read(
        position: &mut Position,
        is_same_log: bool,
        dropped_through: u64,
        calls: &[(u64, u64)],
    ) -> (Vec<u64>, bool) {
        let record = |(index, last_index): &(u64, u64)| LogRecord {
            time_ms: 0,
            level: LogLevel::Info,
            function: String::new(),
            caller: None,
            index: Index(*index),
            last_index: Index(*last_index),
            failure: None,
            text: String::new(),
        };
        let mut page = LogPage {
            records: calls.iter().map(record).collect(),
            cursor: LogCursor { log: 0, records: 0 },
            dropped: dropped_through,
            dropped_through: Index(dropped_through),
            members: Vec::new(),
            is_current: true,
        };
        position.advance(&mut page, is_same_log);
        (page.records.iter().map(|record| record.last_index.0).collect(), page.dropped > 0)
    }

    #[test]
    fn another_peer_continues_within_an_entry_even_if_it_lags() {
        let position = &mut Position::default();
        assert_eq!(read(position, false, 0, &[(3, 3), (5, 5), (5, 5)]).0, [3, 5, 5]);
        assert!(read(position, false, 0, &[(3, 3)]).0.is_empty());
        assert_eq!(read(position, true, 0, &[(5, 5), (5, 5), (5, 5), (6, 6)]).0, [5, 6]);
    }

    #[test]
    fn batches_that_were_read_in_other_portions_are_skipped() {
        let position = &mut Position::default();
        assert_eq!(read(position, false, 0, &[(1, 2), (1, 2), (3, 3)]).0, [2, 2, 3]);
        assert_eq!(read(position, false, 0, &[(1, 3), (1, 3), (1, 3), (4, 5), (4, 5)]).0, [5, 5]);
    }

    #[test]
    fn only_dropped_records_that_were_not_read_elsewhere_are_a_gap() {
        let position = &mut Position::default();
        assert_eq!(read(position, false, 2, &[(5, 5)]), (vec![5], true));
        assert_eq!(read(position, false, 4, &[(5, 5), (6, 6)]), (vec![6], false));
        assert_eq!(read(position, false, 8, &[(9, 9)]), (vec![9], true));
    }
}
