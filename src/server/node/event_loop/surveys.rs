//! Carries out the surveys that `discovery` plans, and passes their findings on.

use crate::client::survey::Findings;
use crate::server::discovery::leaderless::{ClusterOutcome, later_view};
use crate::server::discovery::{LeaderlessPeer, NameHolder, SurveyAction};
use crate::server::fleet::Fleet;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::{CoordinatorEvent, Surveyed};
use crate::server::node::timing::LEADERLESS_TICKS;
use crate::util::task;

/// A peer that has had no leader for longer than this gets only routine surveys, which cost every node some work.
const URGENT_LEADERLESS_TICKS: u32 = 10 * LEADERLESS_TICKS;

impl EventLoop {
    /// Starts a survey if one is due.
    pub(super) fn tick_surveys(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let coordinator = &self.parts.coordinator;
        let leaderless = self.peers.active().filter(|peer| peer.is_long_leaderless()).map(|peer| LeaderlessPeer {
            cluster: peer.cluster(),
            is_recent: peer.directory.leaderless_ticks < URGENT_LEADERLESS_TICKS,
        });

        match self.parts.discovery.tick(now_ms, leaderless, || coordinator.fleet.as_ref().map(Fleet::seed_nodes)) {
            Some(SurveyAction::Ask { survey, nodes, reach }) => {
                let coordinator = coordinator.clone();
                task::spawn(async move {
                    // Both only fail if the event loop has ended.
                    let Ok(findings) = coordinator.survey(survey.clone(), nodes, reach).await else { return };
                    let _ = coordinator
                        .events
                        .send(CoordinatorEvent::Surveyed(Box::new(Surveyed { survey, findings })))
                        .await;
                });
            }
            Some(SurveyAction::Disconnect) => coordinator.client.disconnect(),
            None => {}
        }
    }

    pub(super) fn survey_ended(&mut self, Surveyed { survey, findings }: Surveyed) {
        let now = self.now();
        self.parts.discovery.survey_ended(&survey, &findings, now, |name| {
            Some(match self.peers.get(&self.peers.holder_of(name)?) {
                Some(peer) => NameHolder::Hosted { cluster: peer.cluster(), has_caught_up: peer.has_caught_up() },
                None => NameHolder::Starting,
            })
        });
        self.inform_leaderless_peers(&findings);
        self.publish_absent_peers();
    }

    /// Tells the peers without a leader where to ask whether they are still members.
    fn inform_leaderless_peers(&mut self, findings: &Findings) {
        let mut removed = Vec::new();
        let mut informed = Vec::new();
        for (incarnation, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_long_leaderless()) {
            let outcome = ClusterOutcome::of(&peer.location(), findings, |term| peer.shares_history_with(term));
            peer.directory.found_cluster = outcome.current.map(Box::new);
            peer.directory.found_deletion = outcome.is_deleted;
            if peer.is_isolated()
                && let Some(view) = later_view(&peer.location(), findings)
            {
                peer.directory.found_view = Some(Box::new(view.clone()));
            }
            informed.push(*incarnation);
            // A forked peer keeps its entries, since it might have acknowledged them on its own.
            if let Some(departure) = outcome.departure
                && !peer.replica.raft().has_forked()
            {
                removed.push((*incarnation, departure));
            }
        }
        for (incarnation, departure) in removed {
            self.remove_former_member(incarnation);
            self.record_departure(departure);
        }
        for incarnation in informed {
            self.review_standing(incarnation);
        }
    }
}
