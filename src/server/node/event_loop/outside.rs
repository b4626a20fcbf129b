//! Hands out the feeds of peers, and runs the senders of leaders.

use std::sync::Arc;

use crate::access::Access;
use crate::client::local::BoxFuture;
use crate::protocol::fleet::qualify;
use crate::protocol::{Reply, RequestError};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::write_blockage::WriteBlockage;
use crate::server::node::messages::event::{AdminChange, ClientEvent, FeedUse, HostRead, PeerFeed};
use crate::server::node::peer::lifecycle::Need;
use crate::server::node::peer::outside::PeerOutside;
use crate::server::outbound::{Leader, Sender};
use crate::sys::clock::to_ms;
use crate::types::Incarnation;

/// How long a sender waits for one of its entries, in milliseconds.
const PROPOSAL_TIMEOUT_MS: u64 = 10_000;

impl EventLoop {
    /// Returns the feed of a peer, unless the peer might be stale, or its access list keeps `reader` out.
    pub(super) fn feed_of(
        &mut self,
        name: &str,
        reader: Option<&str>,
        usage: FeedUse,
    ) -> Result<PeerFeed, RequestError> {
        self.joining_redirect(name).map_or(Ok(()), Err)?;
        if usage == FeedUse::Leader {
            self.leader_named(name)?;
        }
        let workers = self.parts.workers.clone();
        let (incarnation, peer) = self.peer_named(name)?;
        peer.check_serves(Need::Replica)?;
        if peer.replica.quarantine().is_some() {
            return Err(RequestError::Quarantined);
        }
        let lags = || !peer.has_caught_up() || peer.limitation().is_some() || peer.replica.stale_by().is_some();
        if peer.replica.leader().is_none() || usage == FeedUse::Poll && lags() {
            return Err(RequestError::NoLeader);
        }
        let list = &peer.replica.access().list;
        reader.map_or(Ok(()), |reader| list.check_client(reader, Access::Read)).map_err(RequestError::AccessDenied)?;

        let is_first_consumer = !peer.outside.is_followed();
        let feed = PeerFeed {
            name: peer.record.peer.name().to_owned(),
            feed: peer.outside.feed(incarnation, peer.replica.machine().0, &workers),
            sender: peer.outside.sender.as_ref().map(|sender| sender.1.handle.clone()),
            is_quiescent: peer.is_quiescent(),
        };
        if is_first_consumer {
            // A follower subscribes at its leader with its next effects.
            self.touched.insert(incarnation);
        }
        Ok(feed)
    }

    /// Starts or stops the sender of a peer, and ends its feed if it might be stale.
    pub(super) fn update_outside(&mut self, incarnation: Incarnation) {
        let lacks_space = matches!(self.write_refusal(incarnation), Some(WriteBlockage::Disks(_)));
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let raft = peer.replica.raft();
        if !peer.is_running() || peer.is_leftover() || raft.leader().is_none() || peer.replica.quarantine().is_some() {
            peer.outside = PeerOutside::default();
            return;
        }

        let visible = peer.replica.machine().0;
        peer.outside.make_visible(visible);
        // A wrong replay can have requests and events that never existed.
        let may_send = raft.is_leader() && peer.replica.unconfirmed_record().is_none();
        let duty = (!peer.endpoints.is_empty() && may_send).then(|| raft.term());
        if peer.outside.sender.as_ref().map(|sender| sender.0) == duty {
            if let Some((_, sender)) = peer.outside.sender.as_deref_mut() {
                sender.set_lacks_space(lacks_space);
            }
            return;
        }
        peer.outside.sender = duty.map(|term| {
            let (name, events) = (peer.record.peer.name(), self.parts.events.clone());
            let qualified = qualify(name, peer.record.genesis.cluster);
            let read_barrier = {
                let (qualified, events) = (qualified.clone(), events.clone());
                move |timeout| -> BoxFuture<'static, bool> {
                    let peer = qualified.clone();
                    let events = events.clone();
                    Box::pin(async move {
                        let reply = events.read(peer, None, HostRead::Barrier, to_ms(timeout)).await;
                        !matches!(reply, Err(_) | Ok(Reply::Failed(_)))
                    })
                }
            };
            let propose = move |command| -> BoxFuture<'static, bool> {
                let peer = qualified.clone();
                let events = events.clone();
                Box::pin(async move {
                    let written = events.ask(|reply| ClientEvent::AdminWrite {
                        peer,
                        kind: AdminChange::Outside,
                        command,
                        timeout_ms: PROPOSAL_TIMEOUT_MS,
                        reply: reply.into(),
                    });
                    matches!(written.await, Ok(Reply::Written { .. }))
                })
            };
            let feed = peer.outside.feed(incarnation, visible, &self.parts.workers);
            let (endpoints, meter) = (self.parts.endpoints.clone(), Arc::clone(&peer.usage.meter));
            let leader =
                Leader::new(name.to_owned(), feed, endpoints, meter, Box::new(propose), Box::new(read_barrier));
            Box::new((term, Sender::start(leader, term, lacks_space)))
        });
    }
}
