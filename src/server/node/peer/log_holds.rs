//! The holds that backups in progress place on a peer's log.

use std::sync::{Arc, Weak};

use crate::types::Index;

/// Holds on a peer's log. Each ends when its owner drops it.
#[derive(Default)]
pub(in crate::server::node) struct LogHolds(Vec<(Weak<()>, Index)>);

impl LogHolds {
    /// Retains the entries after `after` for as long as `hold` exists.
    pub(in crate::server::node) fn add(&mut self, hold: &Arc<()>, after: Index) {
        self.0.retain(|(hold, _)| hold.strong_count() > 0);
        self.0.push((Arc::downgrade(hold), after));
    }

    /// Returns the lowest index after which entries are still held.
    pub(in crate::server::node) fn earliest(&mut self) -> Option<Index> {
        self.0.retain(|(hold, _)| hold.strong_count() > 0);
        self.0.iter().map(|(_, after)| *after).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_held_until_the_last_backup_that_needs_it_has_ended() {
        let (mut holds, first, second) = (LogHolds::default(), Arc::new(()), Arc::new(()));
        assert_eq!(holds.earliest(), None);
        holds.add(&first, Index(5));
        holds.add(&second, Index(9));
        assert_eq!(holds.earliest(), Some(Index(5)));
        drop(first);
        assert_eq!(holds.earliest(), Some(Index(9)));
        drop(second);
        assert_eq!(holds.earliest(), None);
    }
}
