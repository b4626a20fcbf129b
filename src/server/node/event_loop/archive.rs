//! Serves the archivers of the leaders on this node, and tells followers how far they have come.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::protocol::RequestError;
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::ArchiveEvent;
use crate::server::node::messages::plan::ArchivePlan;
use crate::server::node::messages::wire::NodeFrame;
use crate::server::node::peer::HostedPeer;
use crate::types::{Incarnation, Index, NodeAddr, Term};
use crate::util::task;

impl EventLoop {
    /// Tells a follower how far its leader has archived the log.
    pub(super) fn leader_archived(&mut self, from: &NodeAddr, to: Incarnation, index: Index) {
        let is_led = |peer: &&mut HostedPeer| peer.replica.leader().is_some_and(|it| it.node() == from);
        if let Some(peer) = self.running_peer(to).filter(is_led) {
            peer.archived_elsewhere(index);
        }
    }

    pub(super) fn handle_archive_event(&mut self, event: ArchiveEvent) {
        match event {
            ArchiveEvent::Plan { peer, term, reply } => {
                let times = self.round_times;
                let Some(hosted) = self.archiving_peer(peer, term) else { return };
                let now = hosted.now(times);
                let replica = &mut hosted.replica;
                let settings = replica.settings().extended;
                let plan = replica.settled_log().map(|log| ArchivePlan {
                    log,
                    needed: replica.archive_needs(),
                    retention_ms: settings.archive_retention_ms,
                    interval_ms: settings.archive_interval_ms,
                    wall_ms: now.wall_ms,
                    archived: replica.archived(),
                    made_ms: now.monotonic_ms,
                });
                replica.archive_resumes();
                let _ = reply.send(plan.map_err(|error| format!("a verdict cannot be read: {error}")));
            }
            ArchiveEvent::Progress { peer, term, progress } => {
                let Some(hosted) = self.archiving_peer(peer, term) else { return };
                let before = hosted.replica.archived();
                hosted.archive_progressed(progress);
                if hosted.replica.archived() != before {
                    self.touched.insert(peer);
                    self.announce_archived(peer);
                }
            }
            ArchiveEvent::Deleted { review, mut reply } => {
                let fleet = self.parts.coordinator.fleet.clone();
                let archiving = Arc::clone(&self.parts.archiving);
                let wall_ms = self.now().wall_ms;
                task::spawn(async move {
                    tokio::select! {
                        problems = archiving.review_deletion(review, fleet, wall_ms) => drop(reply.send(problems)),
                        () = reply.closed() => {}
                    }
                });
            }
            ArchiveEvent::Request { peer, request, reply } => self.serve_archive_request(&peer, request, reply),
        }
    }

    fn serve_archive_request(
        &mut self,
        name: &str,
        request: ArchiveRequest,
        mut reply: oneshot::Sender<Result<ArchiveAnswer, RequestError>>,
    ) {
        let times = self.round_times;
        let archiving = Arc::clone(&self.parts.archiving);
        let (incarnation, peer) = match self.peer_named(name) {
            Ok(found) => found,
            Err(error) => return drop(reply.send(Err(error))),
        };
        let target = match (request, peer.replica.settings().extended.archive_target) {
            (ArchiveRequest::Expiring { target, .. } | ArchiveRequest::Find { target }, _) | (_, Some(target)) => {
                target
            }
            (_, None) => return drop(reply.send(Ok(ArchiveAnswer::Off))),
        };

        // The target can have changed since the last tick.
        let now = peer.now(times);
        if peer.is_running() {
            peer.tick_archive(incarnation, &archiving, now.monotonic_ms);
        }
        let context = archiving.context(incarnation, &peer.record, (target, peer.replica.raft().term()));
        let answer = context.answer(request, peer.archiver().as_deref(), now.wall_ms);
        task::spawn(async move {
            tokio::select! {
                answer = answer => drop(reply.send(answer)),
                () = reply.closed() => {}
            }
        });
    }

    /// Begins an upload to each archive that lacks writes.
    pub(super) fn flush_archives(&mut self) {
        let behind = self.peers.values_mut().filter(|peer| peer.is_archive_behind());
        behind.filter_map(|peer| peer.archiver()).for_each(|archiver| archiver.flush());
    }

    pub(super) fn warn_of_unarchived_writes(&self) {
        for peer in self.peers.values().filter(|peer| peer.is_archive_behind()) {
            tracing::warn!(peer = %peer.record.peer, "the archive lacks the last entries until the cluster runs again");
        }
    }

    pub(super) fn access_was_read(&mut self, name: &str) {
        let now_ms = self.now().monotonic_ms;
        if let Ok((_, peer)) = self.peer_named(name) {
            peer.access_was_read(now_ms);
        }
    }

    pub(super) fn status_was_read(&mut self) {
        let now_ms = self.now().monotonic_ms;
        self.peers.values_mut().for_each(|peer| peer.status_was_read(now_ms));
    }

    /// Unlike [`running_peer`](Self::running_peer), this schedules no effects.
    fn archiving_peer(&mut self, incarnation: Incarnation, term: Term) -> Option<&mut HostedPeer> {
        self.peers.get_mut(&incarnation).filter(|peer| peer.is_archiving_in(term))
    }

    /// Lets the other members discard the archived entries. One that misses this keeps them until the next segment.
    fn announce_archived(&mut self, leader: Incarnation) {
        let Some(peer) = self.peers.get(&leader) else { return };
        let index = peer.replica.archived();
        for to in peer.replica.raft().configuration().members().into_iter().filter(|member| *member != leader) {
            if let Some(node) = peer.node_of(to) {
                self.parts.network.send(node, true, &NodeFrame::Archived { to, index });
            }
        }
    }
}
