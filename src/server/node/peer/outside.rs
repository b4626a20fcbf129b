//! A peer's feed for the consumers of its streams, and its sender while it leads.

use std::sync::Arc;

use tokio::sync::watch;

use crate::server::feed::Feed;
use crate::server::outbound::Sender;
use crate::server::workers::job::MachineJob;
use crate::server::workers::pool::WorkerPool;
use crate::types::{Incarnation, Index, Term};

/// Dropping it ends the polls of consumers, and the attempts of the sender.
#[derive(Default)]
pub(in crate::server::node) struct PeerOutside {
    /// Created by its first use.
    feed: Option<(Arc<Feed>, watch::Sender<Index>)>,
    /// With the term in which the peer leads. Boxed, because most peers have none.
    pub(in crate::server::node) sender: Option<Box<(Term, Sender)>>,
}

impl PeerOutside {
    /// Returns the feed, in which the entries up to `visible` are then final.
    pub(in crate::server::node) fn feed(
        &mut self,
        peer: Incarnation,
        visible: Index,
        workers: &WorkerPool,
    ) -> Arc<Feed> {
        self.make_visible(visible);
        let (feed, _) = self.feed.get_or_insert_with(|| {
            let ((sender, visible), workers) = (watch::channel(visible), workers.clone());
            (Arc::new(Feed::new(visible, move |look| workers.give(peer, MachineJob::Inspect(look)))), sender)
        });
        Arc::clone(feed)
    }

    /// Whether a request, a tail or the sender uses the feed.
    pub(in crate::server::node) fn is_followed(&self) -> bool {
        self.feed.as_ref().is_some_and(|(feed, _)| Arc::strong_count(feed) > 1)
    }

    pub(in crate::server::node) fn make_visible(&self, index: Index) {
        if let Some((_, visible)) = &self.feed {
            visible.send_if_modified(|visible| std::mem::replace(visible, index) != index);
        }
    }
}
