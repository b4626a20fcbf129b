//! Passes each event to its handler.

use crate::access::Access;
use crate::server::node::event_loop::Ended;
use crate::server::node::event_loop::requests::ClientWrite;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::waiting_clients::RequestKind;
use crate::server::node::messages::event::{ClientEvent, CoordinatorEvent, Event, LocalEvent, NodeEvent};

impl EventLoop {
    /// Returns why the loop must end, if it must.
    pub(super) fn handle(&mut self, event: Event) -> Option<Ended> {
        match event {
            Event::Client(event) => self.handle_client_event(event),
            Event::Node(event) => self.handle_node_event(event),
            Event::Coordinator(event) => self.handle_coordinator_event(event),
            Event::Local(event) => return self.handle_local_event(event),
        }
        None
    }

    fn handle_client_event(&mut self, event: ClientEvent) {
        match event {
            ClientEvent::Write { peer, client, command, has_id, needs_callers, timeout_ms, trace, reply } => {
                let needed = client.map(|client| (client, Access::Write));
                let kind = if has_id { RequestKind::WriteOnce } else { RequestKind::Write };
                self.write(&peer, ClientWrite { kind, needed, needs_callers, command, trace }, timeout_ms, reply);
            }
            ClientEvent::Query { peer, client, claims, request, is_live, timeout_ms, reply } => {
                let kind = if is_live { RequestKind::Live } else { RequestKind::Query };
                self.query_component(&peer, (client, claims), kind, request, timeout_ms, reply);
            }
            ClientEvent::Read { peer, client, read, timeout_ms, reply } => {
                self.read(&peer, client, read, timeout_ms, reply)
            }
            ClientEvent::Component { peer, client, reply } => {
                drop(reply.send(self.component_of(&peer, client.as_deref())));
            }
            ClientEvent::View { peer, reply } => self.send_view(&peer, reply),
            ClientEvent::Feed { peer, reader, usage, reply } => {
                drop(reply.send(self.feed_of(&peer, reader.as_deref(), usage)))
            }
            ClientEvent::Meter { peer, client, reply } => drop(reply.send(self.meter_of(&peer, client.as_deref()))),
            ClientEvent::WatchLive { peer, caller, client, request, known, updates } => {
                self.watch_live(&peer, caller, client, request, known, updates);
            }
            ClientEvent::AdminWrite { peer, kind, command, timeout_ms, reply } => {
                let kind = RequestKind::AdminWrite(kind);
                let write = ClientWrite { kind, needed: None, needs_callers: false, command, trace: None };
                self.write(&peer, write, timeout_ms, reply);
            }
            ClientEvent::SetAccess { peer, set, timeout_ms, reply } => self.set_access(&peer, set, timeout_ms, reply),
            ClientEvent::Requests(events) => events.into_iter().for_each(|event| self.handle_client_event(event)),

            ClientEvent::AttachSession { stream, peer, identity, claims, start, sender } => {
                self.attach_session(stream, &peer, (&identity, claims), start, sender);
            }
            ClientEvent::SessionRequest { stream, request, trace } => self.session_request(stream, request, trace),
            ClientEvent::PingSession { ping, identity, reply } => self.ping_session(&ping, &identity, reply),
            ClientEvent::RenewSessions { streams } => self.renew_sessions(streams),
            ClientEvent::EndSessionStream { stream, error } => self.end_session_stream(stream, error),
            ClientEvent::DetachSession { stream } => self.detach_session(stream),

            ClientEvent::Admissions { reply } => drop(reply.send(self.admissions.clone())),
            ClientEvent::Status { reply } => {
                self.status_was_read();
                drop(reply.send(self.status()));
            }
            ClientEvent::Report { reply } => drop(reply.send(self.report())),
            ClientEvent::Metrics { reply } => drop(reply.send(self.metrics())),
            ClientEvent::Locate { peer, reply } => drop(reply.send(self.locate(&peer))),
            ClientEvent::SharesCluster { node, reply } => drop(reply.send(self.shares_cluster(&node))),
            ClientEvent::Survey { survey, reply } => drop(reply.send(self.answer_survey(&survey))),
            ClientEvent::Time { reply } => drop(reply.send(self.now().wall_ms)),
        }
    }

    fn handle_node_event(&mut self, event: NodeEvent) {
        match event {
            NodeEvent::PeerMessage { from, frame } => self.handle_peer_message(from, *frame),
            NodeEvent::RemovalCheck { from, frame } => self.handle_removal_check(&from, frame),
            NodeEvent::NodeAlive { from, process, is_disk_full } => self.node_alive(&from, process, is_disk_full),
            NodeEvent::Clock { node, wall_ms } => {
                self.clocks.compared.received(&node, wall_ms, self.now().monotonic_ms)
            }
            NodeEvent::ProcessEnded { node } => self.process_ended(&node),
            NodeEvent::Architecture { node, name } => self.architectures.received(&node, &name),
            NodeEvent::Connected { node } => {
                self.parts.network.node_connected(&node);
                self.send_time(&node);
                self.node_reconnected(&node);
                self.notify_of_deletions(&node);
            }
            NodeEvent::History(event) => self.handle_history_event(event),
            NodeEvent::Archived { from, to, index } => self.leader_archived(&from, to, index),
            NodeEvent::SnapshotReceived { from, frame, handled } => self.receive_snapshot(from, *frame, handled),
            NodeEvent::AuthorizeSnapshot { from, cluster, envelope, reply } => {
                let _ = reply.send(self.receiver_of(&from, cluster, &envelope).map(drop));
            }
        }
    }

    fn handle_coordinator_event(&mut self, event: CoordinatorEvent) {
        match event {
            CoordinatorEvent::ReservePeers { spec, reply } => drop(reply.send(self.reserve_peers(*spec))),
            CoordinatorEvent::StartPeers { id, reply } => self.start_peers(id, reply),
            CoordinatorEvent::DiscardPeers { peers, reply } => self.discard_peers(&peers, reply),
            CoordinatorEvent::ClusterContinues(location) => self.record_departure(*location),
            CoordinatorEvent::Surveyed(surveyed) => self.survey_ended(*surveyed),
            CoordinatorEvent::Campaign { peers } => self.campaign(&peers),
            CoordinatorEvent::ReachCommonLevel { peer, reply } => drop(reply.send(self.reach_common_level(peer))),
            CoordinatorEvent::Members { peer, reply } => drop(reply.send(self.membership(&peer))),
            CoordinatorEvent::PlanMembership { peer, change, reply } => {
                drop(reply.send(self.plan_membership(&peer, &change)))
            }
            CoordinatorEvent::ChangeMembership { change, reply } => self.change_membership(*change, reply),
            CoordinatorEvent::Leftovers { peer, reply } => {
                drop(reply.send(self.leftovers_named(&peer).map(|peer| peer.location()).collect()));
            }
            CoordinatorEvent::DeletionsLearned => self.deletions_learned(),
            CoordinatorEvent::PlanDeletion { peer, is_forced, reply } => {
                drop(reply.send(self.plan_deletion(&peer, is_forced)))
            }
            CoordinatorEvent::TransferLeadership { peer, to, timeout_ms, reply } => {
                self.transfer_leadership(&peer, to, timeout_ms, reply);
            }
            CoordinatorEvent::PinLeader { peer, reply } => drop(reply.send(self.pin_leader(&peer))),
            CoordinatorEvent::Upgrade(event) => self.handle_upgrade_event(*event),
            CoordinatorEvent::Canary(event) => self.handle_canary_event(event),
            CoordinatorEvent::BeginBackup { peer, reply } => drop(reply.send(self.begin_backup(&peer))),
            CoordinatorEvent::Archive(event) => self.handle_archive_event(*event),
            CoordinatorEvent::Erasure(event) => self.handle_erasure_event(*event),
        }
    }

    fn handle_local_event(&mut self, event: LocalEvent) -> Option<Ended> {
        match event {
            LocalEvent::Durable(completions) => {
                completions.into_iter().for_each(|completion| self.store_completed(completion));
            }
            LocalEvent::FilesRemoved(incarnation) => self.creations.files_removed(incarnation),
            LocalEvent::StoreFailed(error) => return Some(Ended::StoreFailed(error)),
            LocalEvent::DiskFull(is_full) => self.disk_full_changed(is_full),
            LocalEvent::DiskLatency(troubles) => self.disk_latency_changed(troubles),
            LocalEvent::CertificateWarning(warning) => self.certificate_warning = warning,
            LocalEvent::ListWarnings(warnings) => self.list_warnings = warnings,
            LocalEvent::LogRead { incarnation, read, entries } => self.entries_read(incarnation, read, entries),
            LocalEvent::Machine { incarnation, event } => self.handle_machine_event(incarnation, *event),
            LocalEvent::SnapshotSent { from, to, ok } => {
                if let Some(peer) = self.running_peer(from) {
                    peer.replica.snapshot_sent(to, ok);
                }
            }
            LocalEvent::SendDeferred => self.send_deferred(),
            LocalEvent::Stop if !self.begin_shutdown() => {}
            LocalEvent::Stop | LocalEvent::StopNow => return Some(Ended::Stopped),
        }
        None
    }
}
