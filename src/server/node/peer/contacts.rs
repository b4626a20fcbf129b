//! When the other members of a cluster were last heard from.

use std::collections::BTreeMap;

use crate::protocol::MAX_PEERS;
use crate::types::Incarnation;

/// Maximum number of senders to track: enough for all members during a change, and some that have left.
const MAX_CONTACTS: usize = 4 * MAX_PEERS;

/// The time of each member's last message, in milliseconds on the node's monotonic clock.
#[derive(Default)]
pub(in crate::server::node) struct Contacts {
    heard_ms: BTreeMap<Incarnation, u64>,
}

impl Contacts {
    /// Records that a member was heard from at `at_ms`, which can be in the past.
    pub(in crate::server::node) fn heard(&mut self, member: Incarnation, at_ms: u64) {
        if let Some(heard_ms) = self.heard_ms.get_mut(&member) {
            *heard_ms = at_ms.max(*heard_ms);
            return;
        }
        if self.heard_ms.len() >= MAX_CONTACTS {
            let longest_silent = self.heard_ms.iter().min_by_key(|(_, heard_ms)| **heard_ms).map(|(member, _)| *member);
            if let Some(member) = longest_silent {
                self.heard_ms.remove(&member);
            }
        }
        self.heard_ms.insert(member, at_ms);
    }

    /// Returns the time since a member was last heard from, or `None` if it has been silent since this node started.
    pub(in crate::server::node) fn silent_ms(&self, member: Incarnation, now_ms: u64) -> Option<u64> {
        self.heard_ms.get(&member).map(|heard_ms| now_ms.saturating_sub(*heard_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_contact_counts_and_the_oldest_are_forgotten() {
        let mut contacts = Contacts::default();
        contacts.heard(Incarnation(1), 100);
        contacts.heard(Incarnation(1), 50);
        assert_eq!(contacts.silent_ms(Incarnation(1), 130), Some(30));
        assert_eq!(contacts.silent_ms(Incarnation(2), 130), None);
        for other in 2..=MAX_CONTACTS as u64 + 1 {
            contacts.heard(Incarnation(other), 200);
        }
        assert_eq!(contacts.silent_ms(Incarnation(1), 300), None);
        assert_eq!(contacts.heard_ms.len(), MAX_CONTACTS);
    }
}
