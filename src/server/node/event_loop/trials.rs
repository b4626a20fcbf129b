//! Runs the trials that nobody has asked for, as their [`schedule`] says, and tells other nodes which queries to try.
//!
//! [`schedule`]: crate::server::workers::backend::trial::schedule

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::machine::{Applied, Outcome, Sample};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::MachineState;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::backend::trial::order::Purpose;
use crate::server::workers::backend::trial::schedule::{Verdict, Witness};
use crate::server::workers::job::MachineJob;
use crate::sys::limits;
use crate::trial::{Trial, TrialError};
use crate::types::{ClusterId, Incarnation, NodeAddr};

impl EventLoop {
    pub(super) fn schedule_trial_of_new_call(&mut self, incarnation: Incarnation) {
        let now_ms = self.now().monotonic_ms;
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        peer.trials.served_new_call(now_ms);
        peer.update_kept_log();
        self.unasked_trials.waiting.insert(incarnation);
    }

    pub(super) fn schedule_trial_of_entries(&mut self, incarnation: Incarnation, applied: &[Applied]) {
        let now_ms = self.now().monotonic_ms;
        let Some(peer) = self.peers.get_mut(&incarnation).filter(|peer| peer.is_exact) else { return };

        // An upgrade or a hand-over is applied by itself. It outdates what a trial has found, or is about to.
        match applied.first().map(|first| &first.outcome) {
            Some(Outcome::Upgraded { .. }) => peer.trials.upgraded(now_ms),
            Some(Outcome::HandedOver) if peer.trials.risk().is_some() => peer.trials.served_new_call(now_ms),
            _ => return self.unasked_trials.waiting.extend(peer.trials.changed(now_ms).then_some(incarnation)),
        }
        peer.update_kept_log();
        self.unasked_trials.running.take_if(|(running, _)| *running == incarnation);
        self.unasked_trials.waiting.insert(incarnation);
    }

    /// Frees the memory of the running trial for one that is needed.
    pub(super) fn abandon_unasked_trial(&mut self) {
        if let Some((incarnation, _)) = self.unasked_trials.running.take() {
            self.schedule_trial_of_new_call(incarnation);
        }
    }

    pub(super) fn tick_trials(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let trials = &mut self.unasked_trials;
        trials.share.spend(trials.spent_us.swap(0, Ordering::Relaxed), now_ms);

        if let Some((incarnation, result)) = &mut trials.running {
            let result = match result.try_recv() {
                Err(TryRecvError::Empty) => return,
                result => result.ok().flatten(),
            };
            let incarnation = *incarnation;
            trials.running = None;
            if let Some(Ok(trial)) = &result {
                self.save_witness(incarnation, trial.witness.as_ref());
            }
            self.unasked_trial_ended(incarnation, verdict_of(result));
        }
        self.begin_unasked_trial(now_ms);
    }

    fn begin_unasked_trial(&mut self, now_ms: u64) {
        let trials = &mut self.unasked_trials;
        // The trial of an unloaded peer stays due until its next entry.
        let can_wait =
            |peer: &HostedPeer| peer.trials.due_ms().is_some() && *peer.machine_state() == MachineState::Loaded;
        trials.waiting.retain(|incarnation| self.peers.get(incarnation).is_some_and(can_wait));

        // A log is waiting for an urgent one. Its time counts all the same.
        let is_allowed = trials.share.allows_trial(now_ms);
        let rank = |incarnation: &Incarnation| {
            let schedule = &self.peers[incarnation].trials;
            let due_ms = schedule.due_ms().filter(|due_ms| *due_ms <= now_ms)?;
            (is_allowed || schedule.is_urgent()).then_some((!schedule.is_urgent(), due_ms, *incarnation))
        };
        let Some((.., incarnation)) = trials.waiting.iter().filter_map(rank).min() else { return };
        let Ok(slot) = Arc::clone(&trials.slot).try_acquire_owned() else { return };

        let peer = self.peers.get_mut(&incarnation).expect("the peer was just found");
        peer.trials.begin();
        // The instances of a trial could use up a limited address space, which the node's clusters need.
        if !peer.is_exact || limits::address_space_bytes().is_some() {
            return self.unasked_trial_ended(incarnation, Verdict::NotRun);
        }

        let (reply, result) = oneshot::channel();
        trials.running = Some((incarnation, result));
        let purpose = Purpose::Unasked { spent_us: Arc::clone(&trials.spent_us) };
        let order = self.parts.coordinator.order_trial(purpose, reply, slot);
        self.parts.workers.give(incarnation, MachineJob::Trial(order));
    }

    fn unasked_trial_ended(&mut self, incarnation: Incarnation, verdict: Verdict) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let former_risk = peer.trials.risk().map(str::to_owned);
        let kept_log = peer.trials.keeps_log();
        peer.trials.tried(verdict);

        if kept_log {
            peer.update_kept_log();
            self.touched.insert(incarnation);
        }
        if let Some(risk) = peer.trials.risk().filter(|risk| former_risk.as_deref() != Some(risk)) {
            let text = format!("an upgrade or an erasure of this backend would fail or lose data: {risk}");
            tracing::warn!(peer = %peer.record.peer, "{}", text.replace(char::is_control, " "));
            self.parts.recent.add(Severity::Warning, Some(peer.record.peer.name()), text);
        }
    }

    /// Replaces the witness of a peer, and removes those of peers that are gone.
    fn save_witness(&self, incarnation: Incarnation, query: Option<&Sample>) {
        let witness = query.map(|query| Witness { client: query.caller.client.clone(), query: query.data.clone() });
        self.parts.witnesses.update(|saved| {
            let others = saved.iter().filter(|(other, _)| **other != incarnation && self.peers.get(other).is_some());
            let others = others.map(|(other, witness)| (*other, witness.clone()));
            others.chain(witness.map(|witness| (incarnation, witness))).collect()
        });
    }

    /// Answers with a peer's samples, if it belongs to this cluster and shares it with that node.
    pub(super) fn send_samples(
        &mut self,
        (name, cluster): (&str, ClusterId),
        node: &NodeAddr,
        reply: oneshot::Sender<Vec<Sample>>,
    ) {
        let is_shared = |peer: &HostedPeer| {
            peer.record.genesis.cluster == cluster && peer.other_nodes(&self.parts.node).any(|other| other == node)
        };
        if let Some(incarnation) = self.peers.holder_of(name)
            && self.peers.get(&incarnation).is_some_and(is_shared)
        {
            self.parts.workers.give(incarnation, MachineJob::Samples(reply));
        }
    }
}

fn verdict_of(result: Option<Result<Trial, TrialError>>) -> Verdict {
    match result {
        Some(Ok(trial)) => Verdict::Restored { loss: trial.summarize_losses() },
        Some(Err(TrialError::Refused(refusal))) => Verdict::Failed(TrialError::Refused(refusal).into_reason()),
        Some(Err(TrialError::NotRun(reason))) => {
            tracing::debug!(reason, "a backend's hand-over was not tried");
            Verdict::NotRun
        }
        None => Verdict::NotRun,
    }
}
