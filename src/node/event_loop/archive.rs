//! Serves the archivers of the leaders on this node, and tells followers how far they have come.

use crate::node::event_loop::state::EventLoop;
use crate::node::messages::event::ArchiveEvent;
use crate::node::messages::plan::ArchivePlan;
use crate::node::messages::wire::NodeFrame;
use crate::node::peer::HostedPeer;
use crate::types::{Incarnation, Term};

impl EventLoop {
    pub(super) fn handle_archive_event(&mut self, event: ArchiveEvent) {
        match event {
            ArchiveEvent::Plan { peer, term, reply } => {
                let made_ms = self.now().monotonic_ms;
                let Some(HostedPeer { replica, .. }) = self.archiving_peer(peer, term) else { return };
                let (retention_ms, archived) = (replica.settings().extended.archive_retention_ms, replica.archived());
                replica.archive_resumes();
                let plan = replica.settled_log().map(|log| ArchivePlan { log, retention_ms, archived, made_ms });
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
            ArchiveEvent::Archived { from, to, index } => {
                let is_led = |peer: &&mut HostedPeer| peer.replica.leader().is_some_and(|it| *it.node() == from);
                if let Some(peer) = self.running_peer(to).filter(is_led) {
                    peer.archived_elsewhere(index);
                }
            }
        }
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
