//! The clients of a peer's live queries: how many there are, and what they may see.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::access::ANONYMOUS;
use crate::protocol::HostRefusal;
use crate::server::node::timing::ELECTION_TICKS;
use crate::types::Index;

/// Maximum number of live queries per peer.
pub(in crate::server::node) const MAX_LIVE_QUERIES: usize = 65_536;

/// Maximum number of live queries per client and peer. All administrators count as one client.
pub(in crate::server::node) const MAX_LIVE_QUERIES_OF_CLIENT: usize = 1024;

/// The same for all anonymous callers together. It is half of a client's quota of requests, which live queries use too.
const MAX_ANONYMOUS_LIVE_QUERIES: usize = 8_192;

/// Clients without live queries are removed whenever the number of clients reaches a multiple of this.
const PRUNE_INTERVAL: usize = 256;

/// Ticks without a leader after which live queries end, since this peer might be stale: three election timeouts.
const MAX_LEADERLESS_TICKS: u32 = 3 * ELECTION_TICKS;

/// The clients of a peer's live queries.
#[derive(Default)]
pub(in crate::server::node) struct LiveClients {
    /// The last entry whose effects are visible to clients. The machine can be ahead by entries that are later rolled
    /// back.
    visible: watch::Sender<Index>,
    /// A reference count per client. Each live query holds a clone of its client's.
    counts: BTreeMap<Option<String>, Arc<()>>,
    /// Each live query holds a receiver, and ends when this sends.
    all: watch::Sender<()>,
    leaderless_ticks: u32,
}

/// Counts a live query against the limits until it is dropped.
#[derive(Debug)]
pub(in crate::server::node) struct LiveQueryPermit {
    _of_client: Arc<()>,
    of_all: watch::Receiver<()>,
}

impl LiveQueryPermit {
    /// Waits until the query must end.
    pub(in crate::server::node) async fn revoked(&mut self) {
        // An error means that the peer is gone.
        let _ = self.of_all.changed().await;
    }
}

impl LiveClients {
    /// Admits one more live query, unless that would exceed a limit.
    pub(in crate::server::node) fn admit(&mut self, client: Option<String>) -> Result<LiveQueryPermit, String> {
        if self.counts.len().is_multiple_of(PRUNE_INTERVAL) {
            self.counts.retain(|_, count| Arc::strong_count(count) > 1);
        }
        if self.count() >= MAX_LIVE_QUERIES {
            let advice = format!("a peer answers {MAX_LIVE_QUERIES} at a time: try another peer");
            return Err(HostRefusal::TooManyLiveQueries { advice: &advice }.encode());
        }
        let max =
            if client.as_deref() == Some(ANONYMOUS) { MAX_ANONYMOUS_LIVE_QUERIES } else { MAX_LIVE_QUERIES_OF_CLIENT };
        let count = self.counts.entry(client).or_default();
        if Arc::strong_count(count) > max {
            let advice = format!("a client may have {max} at a peer: end one of them first");
            return Err(HostRefusal::TooManyLiveQueries { advice: &advice }.encode());
        }
        Ok(LiveQueryPermit { _of_client: Arc::clone(count), of_all: self.all.subscribe() })
    }

    /// How many live queries there are.
    pub(in crate::server::node) fn count(&self) -> usize {
        self.all.receiver_count()
    }

    /// Ends all live queries.
    pub(in crate::server::node) fn revoke_all(&self) {
        self.all.send_replace(());
    }

    /// Makes the effects of the entries up to `index` visible to clients.
    pub(in crate::server::node) fn make_visible(&self, index: Index) {
        if self.count() > 0 {
            self.visible.send_if_modified(|visible| std::mem::replace(visible, index) != index);
        }
    }

    /// Subscribes to the index of the last visible entry.
    pub(in crate::server::node) fn visible(&self) -> watch::Receiver<Index> {
        self.visible.subscribe()
    }

    /// Counts a tick. Returns whether the live queries must end because this peer might be stale.
    pub(in crate::server::node) fn tick(&mut self, has_leader: bool, is_stale: bool) -> bool {
        if self.count() == 0 {
            self.counts.clear();
        }
        self.leaderless_ticks = if has_leader { 0 } else { self.leaderless_ticks.saturating_add(1) };
        self.count() > 0 && (is_stale || self.leaderless_ticks >= MAX_LEADERLESS_TICKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_queries_are_limited_per_client_and_per_peer() {
        let mut clients = LiveClients::default();
        let ann = Some("ann".to_owned());
        let mut permits: Vec<_> =
            (0..MAX_LIVE_QUERIES_OF_CLIENT).map(|_| clients.admit(ann.clone()).unwrap()).collect();
        assert!(clients.admit(ann.clone()).unwrap_err().contains("end one of them"));
        permits
            .extend((permits.len()..MAX_LIVE_QUERIES).map(|number| clients.admit(Some(number.to_string())).unwrap()));
        assert!(clients.admit(None).unwrap_err().contains("another peer"));
        permits.remove(0);
        assert_eq!(clients.count(), MAX_LIVE_QUERIES - 1);
        permits.push(clients.admit(ann).unwrap());
        drop(permits);
        clients.tick(true, false);
        let last = clients.admit(None).unwrap();
        assert_eq!((clients.count(), clients.counts.len()), (1, 1));
        drop(last);
    }

    #[test]
    fn live_queries_end_at_a_peer_that_might_be_stale() {
        let mut clients = LiveClients::default();
        assert!(!clients.tick(true, true), "there is none");
        let _permit = clients.admit(None).unwrap();
        assert!(clients.tick(true, true));
        let ended = (1..=MAX_LEADERLESS_TICKS).find(|_| clients.tick(false, false));
        assert_eq!(ended, Some(MAX_LEADERLESS_TICKS));
        assert!(!clients.tick(true, false));
        assert!(!clients.tick(false, false), "an election is no reason");
    }
}
