//! Reports the results of store operations and machine jobs to the replicas.

use crate::machine::{Applied, Outcome};
use crate::protocol::{CommandError, RequestError};
use crate::raft::{Entry, LogRead, WriteToken};
use crate::server::node::event_loop::chains::log_unchecked_replay;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::archive::PeerArchive;
use crate::server::node::peer::lifecycle::Transition;
use crate::server::node::peer::outside::PeerOutside;
use crate::server::telemetry::recent::{Recent, Severity};
use crate::server::workers::job::MachineEvent;
use crate::store::{Completion, StoreError};
use crate::types::{Incarnation, LogPosition};
use crate::util::task;

impl EventLoop {
    /// Handles a write, or the creation or removal of a peer, that has become durable.
    pub(super) fn store_completed(&mut self, completion: Completion) {
        match completion {
            Completion::Written(incarnation, token) => {
                let Some(peer) = self.peers.get_running(&incarnation) else { return };
                peer.replica.persisted(token);
                peer.durable_write = token;
                // A leader that still waits for its followers has nothing to do.
                if peer.replica.has_effects() {
                    self.touched.insert(incarnation);
                }
                self.delete_old_snapshots(incarnation);
            }
            Completion::Created(incarnation) => self.peer_created(incarnation),
            Completion::Removed(incarnation) => self.remove_files(incarnation),
        }
    }

    /// Handles entries that the store has read for a replica.
    pub(super) fn entries_read(
        &mut self,
        incarnation: Incarnation,
        read: LogRead,
        entries: Result<Vec<Entry>, StoreError>,
    ) {
        match entries {
            Ok(entries) => {
                if let Some(peer) = self.running_peer(incarnation) {
                    peer.replica.log_read(read, entries);
                }
            }
            // A snapshot has replaced them since the replica asked.
            Err(StoreError::NotInLog { .. }) => self.entries_read(incarnation, read, Ok(Vec::new())),
            Err(error) => self.stop_peer(incarnation, &format!("its log cannot be read: {error}")),
        }
    }

    /// Handles an event from a peer's machine.
    pub(super) fn handle_machine_event(&mut self, incarnation: Incarnation, event: MachineEvent) {
        let Some(peer) = self.peers.get_running(&incarnation) else { return };
        if !matches!(event, MachineEvent::Applied(_)) {
            self.touched.insert(incarnation);
        }
        match event {
            MachineEvent::Started => {
                peer.replica.machine_started();
                self.machine_changed(incarnation, Transition::Started);
            }
            MachineEvent::Rebuilding => peer.replica.machine_starts(),
            MachineEvent::MissingComponent(missing) => self.machine_lacks_component(incarnation, missing),
            MachineEvent::Answered(answers) => peer.replica.answered(answers),
            MachineEvent::Declined(queries) => peer.replica.declined(queries),
            MachineEvent::QueryCrashed { origin, cost } => peer.replica.query_crashed(origin, cost),
            MachineEvent::Applied(applied) => self.entries_applied(incarnation, applied),
            MachineEvent::Outdated(query) => peer.replica.outdated(query),
            MachineEvent::ApplyPaused(next) => peer.replica.apply_paused(next),
            MachineEvent::ApplyFailure(failure) => peer.replica.apply_failed(failure),
            MachineEvent::Restored {
                meta,
                size_bytes,
                chain,
                sessions,
                orphans,
                access,
                level,
                component,
                settings,
            } => {
                if std::mem::replace(&mut peer.base_component, component) != component {
                    peer.trials.restored_other_build(peer.now(self.round_times).monotonic_ms);
                }
                peer.snapshot_failure = None;
                peer.trials.release_log();
                peer.update_kept_log();
                peer.used_components.switch(meta.position.index, component);
                peer.replica.restored(&meta, size_bytes, chain, sessions, access, level);
                peer.replica.settings_restored(*settings);
                peer.replica.orphans_restored(orphans);
                self.delete_old_snapshots(incarnation);
                self.delete_duplicate_snapshot(incarnation, meta.position);
                self.machine_changed(incarnation, Transition::Restored);
            }
            MachineEvent::SnapshotTaken(meta, size_bytes) => {
                peer.snapshot_failure = None;
                peer.keep_logged_components();
                peer.replica.hold_log_after(peer.log_holds.earliest());
                peer.replica.snapshot_taken(meta, size_bytes);
            }
            MachineEvent::SnapshotFailed(reason) => self.snapshot_failed(incarnation, reason),
            MachineEvent::SnapshotDeclined => peer.replica.snapshot_declined(),
            MachineEvent::ChangesFull(is_full) => peer.replica.changes_full(is_full),
            MachineEvent::LiveDeadline(at_ms) => peer.replica.live_queries_need_time(at_ms),
            MachineEvent::Endpoints(names) => peer.endpoints = names,
            MachineEvent::Webhooks(names) => peer.webhooks = names,
            MachineEvent::Reloaded => peer.machine_used(),
            MachineEvent::RunsService => {
                peer.replica.runs_service();
                log_unchecked_replay(peer);
            }
            MachineEvent::Exact(is_exact) => {
                peer.is_exact = is_exact;
                peer.replica.set_exact(is_exact);
                if is_exact && self.parts.witnesses.record_of(incarnation).is_some() {
                    self.schedule_trial_of_new_call(incarnation);
                }
            }
            MachineEvent::NewCall => self.schedule_trial_of_new_call(incarnation),
            MachineEvent::Hashed { at, fingerprint, took } => peer.replica.hashed(at, fingerprint, took),
            MachineEvent::SnapshotWanted => peer.replica.want_snapshot(),
            MachineEvent::LiveSnapshotWanted => peer.replica.want_live_snapshot(),
            MachineEvent::Defect(defect) => {
                self.defect_changed(incarnation, defect);
                self.record_chains();
            }
            MachineEvent::Deadline(next_ms) => {
                peer.replica.deadline_changed(next_ms);
                self.schedule_wake(incarnation);
            }
            MachineEvent::TimersPerEntry(count) => peer.replica.timers_per_entry_changed(count),
            MachineEvent::StateLost(reason) => self.state_lost(incarnation, reason),
            MachineEvent::LacksSpace(reason) => self.machine_lacks_space(incarnation, reason),
            MachineEvent::LacksMemory(shortage) => self.machine_lacks_memory(incarnation, shortage),
            MachineEvent::CannotHandOver(on) => self.machine_cannot_hand_over(incarnation, on),
            MachineEvent::Stopped(reason) => self.stop_peer(incarnation, &reason),
        }
    }

    fn entries_applied(&mut self, incarnation: Incarnation, applied: Vec<Applied>) {
        self.schedule_trial_of_entries(incarnation, &applied);
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        for applied in &applied {
            record_outcome(peer, applied, &self.parts.recent);
            if let Outcome::Upgraded { component, .. } = applied.outcome {
                self.creations.release_component(peer.record.genesis.cluster, component);
            }
        }
        let changes_admission =
            applied.iter().any(|it| matches!(it.outcome, Outcome::AccessSet(_) | Outcome::Upgraded { .. }));

        peer.replica.applied(applied, peer.usage.take_apply_time());
        peer.live_clients.make_visible(peer.replica.machine().0);
        peer.outside.make_visible(peer.replica.machine().0);

        match peer.replica.only_answers() {
            Some(answers) => answers.into_iter().for_each(|answer| self.answer_client(answer)),
            None => drop(self.touched.insert(incarnation)),
        }
        if changes_admission {
            self.publish_admission(incarnation);
        }
        self.watch_leaks(incarnation);
    }

    fn snapshot_failed(&mut self, incarnation: Incarnation, reason: String) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        if peer.snapshot_failure.as_ref() != Some(&reason) {
            tracing::error!(peer = %peer.record.peer, reason, "no snapshot could be taken; the log is kept");
            let text = format!("no snapshot could be taken, and the log is kept: {reason}");
            self.parts.recent.add(Severity::Error, Some(peer.record.peer.name()), text);
        }
        peer.replica.snapshot_failed();
        peer.snapshot_failure = Some(reason);
    }

    /// Handles a state that is missing or damaged on this node. The leader will send it again.
    fn state_lost(&mut self, incarnation: Incarnation, reason: String) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        peer.replica.state_lost();
        let is_first = peer.machine_state().obstacles().lost_state.is_none();
        self.machine_changed(incarnation, Transition::StateLost(reason));

        let peer = &self.peers[&incarnation];
        if is_first && let Some(text) = peer.describe_lost_state() {
            tracing::error!(peer = %peer.record.peer, "{text}");
            self.parts.recent.add(Severity::Error, Some(peer.record.peer.name()), text);
        }
    }

    /// Stops a peer permanently after a failure. The node's other peers keep running.
    pub(super) fn stop_peer(&mut self, incarnation: Incarnation, reason: &str) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        tracing::error!(peer = %peer.record.peer, reason, "the peer has stopped");
        self.parts.recent.add(
            Severity::Error,
            Some(peer.record.peer.name()),
            format!("the peer has stopped: {reason}"),
        );
        peer.archive = PeerArchive::default();
        peer.outside = PeerOutside::default();
        self.parts.workers.remove(incarnation);
        self.machine_changed(incarnation, Transition::Stopped(reason.to_owned()));
        self.fail_clients(incarnation, &RequestError::PeerStopped { reason: reason.to_owned() });
    }

    /// Deletes a peer's older snapshots once the log durably refers to a newer one and the machine has reached it.
    /// Until then, the machine might have to be restored from an older one.
    fn delete_old_snapshots(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let (durable, replica) = (peer.durable_write, &peer.replica);
        let is_done =
            |(token, position): &mut (WriteToken, LogPosition)| *token <= durable && replica.is_past(position.index);
        let Some((_, position)) = peer.snapshot_write.take_if(is_done) else { return };
        peer.used_components.snapshot_settled(position.index);

        let component_hold = peer.used_components.hold();
        let snapshots = self.parts.store.snapshots();
        task::spawn_blocking(move || {
            if let Err(error) = snapshots.archive(incarnation, position) {
                tracing::error!(peer = %incarnation, %error, "a snapshot could not be archived");
            }
            drop(component_hold);
            if let Err(error) = snapshots.remove_before(incarnation, position) {
                tracing::warn!(peer = %incarnation, %error, "could not delete old snapshots");
            }
        });
    }

    /// Deletes a received snapshot that a service has already imported. A leader sends it again if the first one was
    /// not confirmed in time, and the copy would take the size of the state until the next checkpoint.
    pub(super) fn delete_duplicate_snapshot(&self, incarnation: Incarnation, position: LogPosition) {
        let Some(HostedPeer { replica, .. }) = self.peers.get(&incarnation) else { return };
        let is_current = replica.raft().snapshot().is_some_and(|own| own.position == position);
        if !is_current || !replica.is_past(position.index) {
            return;
        }

        let snapshots = self.parts.store.snapshots();
        task::spawn_blocking(move || {
            if let Err(error) = snapshots.remove_export(incarnation, position) {
                tracing::warn!(peer = %incarnation, %error, "could not delete a duplicate snapshot");
            }
        });
    }
}

/// Records the effects of an applied entry other than its reply: upgrades, changed settings and faults.
fn record_outcome(peer: &mut HostedPeer, Applied { position, outcome, .. }: &Applied, recent: &Recent) {
    let (name, index) = (peer.record.peer.name(), position.index);
    let fault = match outcome {
        Outcome::Upgraded { component, version } => {
            // An earlier upgrade might have been undone by a verdict.
            peer.used_components.keep_until(index, peer.component());
            peer.used_components.switch(index, *component);
            // The version names only the format of the state, and is the same for all services.
            let digest = component.to_string();
            let text = format!("entry {index} has upgraded the component to {version} (digest {digest:.12})");
            recent.add(Severity::Info, Some(name), text);
            return;
        }
        Outcome::SettingsChanged(changes) if !changes.is_empty() => {
            let changes = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            recent.add(Severity::Info, Some(name), format!("entry {index} has changed settings: {changes}"));
            return;
        }
        Outcome::Written(Err(CommandError::Fault(fault))) | Outcome::Orphaned { fault, .. } => fault,
        // A retried command carries the reply of an earlier entry.
        Outcome::Answered { index: first, reply: Err(CommandError::Fault(fault)), .. } if *first == index => fault,
        _ => return,
    };
    recent.add(
        Severity::Warning,
        Some(name),
        // Any visitor of the console sees this, so the details stay in the logs.
        format!("the backend crashed on entry {index}, which was skipped: {}", fault.kind),
    );
    peer.usage.faults += 1;
}
