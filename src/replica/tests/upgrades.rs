//! A machine gets no upgrade whose component is missing, and an upgrade fires all older triggers.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{ApplyFailure, Budget, Ruling};
use crate::protocol::{BackendFault, GuestFault, TriggerReason, UpgradeRefusal, UpgradeStatus};
use crate::raft::{Upgrade, Verdict};

fn component(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

fn upgrade() -> Upgrade {
    Upgrade { from: component("old"), to: component("new"), migration: None }
}

impl Harness {
    /// Carries out all effects, and returns the component that the replica requests.
    fn settle_and_take_component(&mut self) -> Option<Digest> {
        self.settle();
        self.components.pop()
    }

    /// Proposes an upgrade. All peers support it.
    fn upgrade(&mut self, ticket: u64) {
        let now = self.now();
        self.replica.levels.cluster = FeatureLevel::UPGRADES;
        self.replica.upgrade(Ticket(ticket), upgrade(), NO_DEADLINE_MS, now);
    }

    fn scheduled_entries(&self) -> Vec<u64> {
        let indexes = |job: &Job| match job {
            Job::Apply(run) => run.entries.iter().map(|entry| entry.index.0).collect(),
            _ => vec![],
        };
        self.jobs.iter().flat_map(indexes).collect()
    }

    /// The machine reports the outcome of an upgrade.
    fn notify(&mut self, on: Index, outcome: Outcome) {
        let position = LogPosition::new(self.replica.raft().term(), on);
        self.replica.applied(
            vec![Applied { position, outcome, changed: vec![], events: vec![], chain: chain_at(on) }],
            Duration::ZERO,
        );
        self.settle();
    }
}

fn upgraded() -> Outcome {
    Outcome::Upgraded { component: component("new"), version: "2".to_owned() }
}

#[test]
fn the_machine_waits_for_a_missing_component_and_then_resumes() {
    let mut harness = Harness::alone(settings());
    harness.write(1, "before");
    harness.settle();
    harness.upgrade(2);
    harness.write(3, "behind");
    assert_eq!(harness.settle_and_take_component(), Some(component("new")));
    let on = harness.replica.raft().upgrades()[0].0;
    assert!(!harness.scheduled_entries().contains(&on.0), "{:?}", harness.scheduled_entries());
    harness.run_jobs();
    harness.tick();
    assert_eq!(harness.settle_and_take_component(), None, "it is requested once");
    assert!(harness.answer(1).is_some_and(Result::is_ok) && harness.answer(3).is_none());

    harness.replica.component_ready(component("another"));
    harness.settle();
    assert!(harness.scheduled_entries().is_empty());
    harness.replica.component_ready(component("new"));
    harness.settle();
    assert_eq!(harness.scheduled_entries().first(), Some(&on.0));
    harness.notify(on, upgraded());
    assert_eq!(harness.answer(2), Some(&Ok((on, Ok(Bytes::from("2"))))));
    assert_eq!(harness.replica.moved_to(), Some(component("new")));
    assert_eq!(harness.replica.latest_upgrade(), Some(&UpgradeStatus { index: on, result: Ok("2".to_owned()) }));
}

#[test]
fn a_skipped_upgrade_needs_no_component() {
    let mut harness = Harness::follower();
    let fault = BackendFault { kind: GuestFault::Trap, message: "told to".to_owned() };
    let entry = |index, payload| Entry { term: Term(1), index: Index(index), time_ms: 5, payload };
    let ruling = Ruling::Skip(fault).encode();
    let entries = vec![
        entry(2, Payload::Upgrade(upgrade().into())),
        entry(3, Payload::Verdict(Verdict { on: Index(2), ruling }.into())),
    ];
    harness.receive_entries(TWO, 1, (1, 1), entries, 2);
    assert_eq!(harness.settle_and_take_component(), Some(component("new")), "the verdict is not committed");
    assert_eq!(harness.scheduled_entries(), [1]);
    let heartbeat = Message::Heartbeat { commit: Index(3), round: 1 };
    harness.receive(TWO, 1, heartbeat);
    assert_eq!(harness.scheduled_entries(), [1, 2, 3]);
}

#[test]
fn an_upgrade_that_kills_a_backend_is_skipped_and_reported() {
    let mut harness = Harness::alone(settings());
    harness.upgrade(1);
    harness.settle();
    harness.replica.component_ready(component("new"));
    harness.settle();
    let on = harness.replica.raft().upgrades()[0].0;
    harness.jobs.clear();
    let fault = BackendFault { kind: GuestFault::Trap, message: "told to".to_owned() };
    harness.replica.apply_failed(ApplyFailure { on, budget: Budget::Configured, fault: fault.clone() });
    harness.settle();
    let Some(Job::Apply(run)) = harness.jobs.iter().find(|job| matches!(job, Job::Apply(_))) else { panic!("no run") };
    assert_eq!(run.rulings.on(on), Some(&Ruling::Skip(fault.clone())));
    let refusal = UpgradeRefusal::Fault(fault);
    harness.notify(on, Outcome::NotUpgraded(refusal.clone()));
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotUpgraded(refusal.clone()))));
    assert_eq!(harness.replica.moved_to(), None);
    assert_eq!(harness.replica.latest_upgrade(), Some(&UpgradeStatus { index: on, result: Err(refusal) }));
}

#[test]
fn an_upgrade_fires_all_older_triggers() {
    let (mut harness, _) = Harness::with_session(10_000);
    harness.ask(1, SessionRequest::Query { id: TriggerId(1), request: data("a"), watch: true });
    harness.run_jobs();
    let since = harness.last();
    let behind = Index(since.0 + 100);
    harness.ask(1, SessionRequest::Rearm { id: TriggerId(2), keys: vec![data("a")], since: behind });
    harness.events_on(1);

    harness.upgrade(1);
    harness.settle();
    harness.replica.component_ready(component("new"));
    harness.settle();
    harness.jobs.clear();
    let on = harness.replica.raft().upgrades()[0].0;
    harness.notify(on, upgraded());
    let in_doubt = |id| SessionEvent::Fired { id: TriggerId(id), reason: TriggerReason::LeaderChanged };
    assert_eq!(harness.events_on(1), [in_doubt(1)]);

    // A trigger that is armed again with an earlier index fires too.
    harness.ask(1, SessionRequest::Rearm { id: TriggerId(3), keys: vec![data("b")], since });
    assert_eq!(harness.events_on(1), [in_doubt(3)]);
    harness.ask(1, SessionRequest::Rearm { id: TriggerId(4), keys: vec![data("b")], since: on });
    assert_eq!(harness.events_on(1), []);
}

#[test]
fn a_replica_without_the_component_gets_a_snapshot() {
    let mut harness = Harness::follower();
    let entry = |index, payload| Entry { term: Term(1), index: Index(index), time_ms: 5, payload };
    harness.receive_entries(TWO, 1, (1, 1), vec![entry(2, Payload::Upgrade(upgrade().into()))], 1);
    harness.replica.component_missing(component("new"));
    assert_eq!(harness.replica.quarantine(), None, "no replica is known to have applied it");
    harness.receive(TWO, 1, Message::Heartbeat { commit: Index(2), round: 1 });
    harness.replica.component_missing(component("another"));
    assert_eq!(harness.replica.quarantine(), None);
    harness.replica.component_missing(component("new"));
    assert_eq!(harness.replica.quarantine(), Some(Index(2)));
    // The members that have applied the upgrade might have left since.
    harness.replica.component_ready(component("another"));
    assert_eq!(harness.replica.quarantine(), Some(Index(2)));
    harness.replica.component_ready(component("new"));
    assert_eq!(harness.replica.quarantine(), None, "its own state is correct");
}

#[test]
fn a_change_that_leaves_only_replicas_before_the_upgrade_is_refused() {
    let mut harness = Harness::settled_leader();
    harness.upgrade(1);
    harness.settle();
    harness.replica.component_ready(component("new"));
    harness.replicate();
    harness.settle();
    let on = harness.replica.raft().upgrades()[0].0;
    harness.notify(on, upgraded());

    let has_applied = |index| {
        Piggyback::Report(Report {
            applied: Some((index, chain_at(index))),
            mark: None,
            retry: None,
            needs_after: None,
            level: FeatureLevel::UPGRADES,
        })
    };

    let voters = BTreeMap::from([(TWO, address(TWO).expect("a peer"))]);
    harness.receive_with(TWO, harness.term(), Message::HeartbeatReply { round: 0 }, Some(has_applied(on.prev())));
    let now = harness.now();
    assert_eq!(harness.replica.change_members(voters.clone(), now), Err(MembershipError::Diverged));

    harness.receive_with(TWO, harness.term(), Message::HeartbeatReply { round: 0 }, Some(has_applied(on)));
    assert!(harness.replica.change_members(voters, now).is_ok());
}

#[test]
fn finding_the_component_does_not_repair_a_diverged_state() {
    let mut harness = Harness::follower();
    harness.receive_entries(TWO, 1, (1, 1), vec![entry(1, 2, Payload::Noop)], 2);
    harness.replica.machine_missing(component("old"));
    harness.replica.enter_quarantine(Index(1));
    harness.replica.component_ready(component("old"));
    assert_eq!(harness.replica.quarantine(), Some(Index(1)));
}

#[test]
fn an_upgrade_proposed_twice_keeps_the_first_result() {
    let mut harness = Harness::alone(settings());
    assert!(harness.replica.knows_component());
    harness.upgrade(1);
    harness.upgrade(2);
    assert!(!harness.replica.knows_component(), "an upgrade waits in the log");
    harness.settle();
    harness.replica.component_ready(component("new"));
    harness.settle();
    let [(first, _), (second, _)] = harness.replica.raft().upgrades()[..] else { panic!("two were proposed") };
    harness.notify(first, upgraded());
    assert!(!harness.replica.knows_component());
    let changed = UpgradeRefusal::Changed { now: component("new") };
    harness.notify(second, Outcome::NotUpgraded(changed.clone()));
    assert!(harness.replica.knows_component());
    assert_eq!(harness.answer(2), Some(&Err(RequestError::NotUpgraded(changed))));
    assert_eq!(harness.replica.latest_upgrade(), Some(&UpgradeStatus { index: first, result: Ok("2".to_owned()) }));
}

#[test]
fn a_new_leader_knows_its_component_once_it_has_applied_all_earlier_terms() {
    let mut harness = Harness::follower();
    harness.receive_entries(TWO, 1, (1, 1), vec![entry(1, 2, Payload::Upgrade(upgrade().into()))], 1);
    harness.run_jobs();
    assert!(!harness.replica.knows_component(), "it does not lead");
    harness.win_election();
    assert!(!harness.replica.knows_component());
    harness.replicate();
    harness.replica.component_ready(component("new"));
    harness.settle();
    harness.run_jobs();
    assert!(harness.replica.knows_component());

    let mut harness = Harness::leader();
    assert!(!harness.replica.knows_component(), "it has not applied an entry of its own term");
    harness.replicate();
    harness.run_jobs();
    assert!(harness.replica.knows_component());
}

#[test]
fn a_replica_without_the_component_of_its_snapshot_gets_another_snapshot() {
    let mut harness = Harness::follower();
    harness.replica.machine_missing(component("old"));
    assert_eq!(harness.replica.quarantine(), None, "no replica is known to have a later state");
    harness.receive_entries(TWO, 1, (1, 1), vec![entry(1, 2, Payload::Noop)], 2);
    harness.replica.machine_missing(component("old"));
    assert_eq!(harness.replica.quarantine(), Some(Index::ZERO));
    harness.replica.component_ready(component("old"));
    assert_eq!(harness.replica.quarantine(), None);
    let mut alone = Harness::alone(settings());
    alone.replica.machine_missing(component("old"));
    assert_eq!(alone.replica.quarantine(), None, "a leader keeps its state");
}
