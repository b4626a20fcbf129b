//! Checks the leaders' verdicts against the costs of entries. An entry that fits on every engine must run, and one that
//! fits on none must be skipped. In between, the history follows the verdict.

use std::collections::{BTreeMap, BTreeSet};

use zraft::feature_level::FeatureLevel;
use zraft::machine::{Budget, Command, GuestFault, Machine, Outcome, Ruling};
use zraft::protocol::{BackendFault, UpgradeRefusal};
use zraft::raft::{Entry, Payload};
use zraft::types::{Index, Term};

use super::backend::{BROKEN, HandOver, hand_over, number_of, version_of};
use super::fuel::{Cost, LIMIT, Price, USED_UP};
use super::seats;

#[derive(Default)]
pub struct Verdicts {
    /// The skipped entries whose verdicts have yet to be applied, with their terms.
    skipped: BTreeMap<Index, (Term, Need)>,
    /// The entries that have run without a verdict, although a dear engine might need the margin for them.
    near_limit: BTreeSet<Index>,
    /// The count of each event.
    pub counts: BTreeMap<&'static str, u64>,
}

/// What an entry needs if it calls the component.
#[derive(Clone, Copy, Debug)]
pub struct Need {
    work: Work,
    /// That of its dearest call.
    cost: Cost,
    /// Whether it can fail for a reason that `cost` does not cover.
    has_other_risk: bool,
    runs_service: bool,
    level: FeatureLevel,
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Command,
    Timers,
    End,
    Upgrade,
    Settings,
}

impl Need {
    /// Returns the need of a machine's next entry, or `None` if that cannot call the component.
    pub fn of(entry: &Entry, machine: &Machine, seats: Option<&seats::Model>) -> Option<Self> {
        let (runs_service, level) = (seats.is_some(), machine.level());
        let mut has_other_risk = false;
        let (work, mut cost) = match &entry.payload {
            Payload::Upgrade(upgrade) => {
                let version = version_of(upgrade.to);
                let ends_orphans = machine.orphaned() > 0 && level < FeatureLevel::FINISHED_ENDS;
                has_other_risk = hand_over(version) == HandOver::Died || ends_orphans;
                (Work::Upgrade, Cost::of_upgrade(runs_service, version, entry.index.0))
            }
            Payload::Data(data) => {
                work_of(entry, Command::decode(data).expect("a command as it was written"), machine, seats)?
            }
            _ => return None,
        };

        // Such a service refuses a call that lacks fuel without any verdict, which its model checks.
        if runs_service && level < FeatureLevel::ANY_ENGINE && cost < Cost::FATAL {
            cost = Cost::FREE;
        }
        Some(Self { work, cost, has_other_risk, runs_service, level })
    }

    /// Returns whether some replica can fail on the entry within a budget.
    fn can_fail(self, budget: Budget) -> bool {
        self.has_other_risk || self.cost.max_fuel(Price::DEAREST.at(self.level)) >= budget.scale(LIMIT)
    }

    fn has_prices(self) -> bool {
        self.level >= FeatureLevel::ANY_ENGINE
    }
}

fn work_of(entry: &Entry, command: Command, machine: &Machine, seats: Option<&seats::Model>) -> Option<(Work, Cost)> {
    let version = version_of(machine.component());
    let timers = |count: Option<u32>| {
        let seats = seats.filter(|_| machine.settings().extended.timers);
        seats.map(|seats| (Work::Timers, seats.cost_of_timers(count, entry.time_ms)))
    };

    match command.without_claims() {
        Command::Write { data }
        | Command::WriteBy { data, .. }
        | Command::WriteOnce { data, .. }
        | Command::SessionWrite { data, .. } => Some((Work::Command, Cost::of_call(number_of(&data), version))),
        Command::CloseSession { session } | Command::ExpireSession { session } => {
            Some((Work::End, Cost::of_end(session.0, version)))
        }
        Command::AdvanceTime => timers(None),
        Command::RunTimers { count } => timers(Some(count)),
        Command::ChangeSettings { .. } | Command::HandOver { .. } if machine.hands_over(entry) => {
            Some((Work::Settings, Cost::INIT.max(Cost::of_hand_over(entry.index.0))))
        }
        _ => None,
    }
}

impl Verdicts {
    /// Checks an entry when it is first applied. `ruling` must be the committed one, if there is any.
    pub fn follow(&mut self, entry: &Entry, need: Option<Need>, ruling: Option<&Ruling>, outcome: &Outcome) {
        if let Payload::Verdict(verdict) = &entry.payload {
            if self.near_limit.remove(&verdict.on) {
                assert_eq!(verdict.ruling, Ruling::Keep.encode(), "entry {} is undone", verdict.on);
                self.count("fuel: a dear leader keeps an entry that has run before");
            }
            return self.check_later_leader(verdict.on, entry.term);
        }

        match (ruling, need) {
            // A diverged leader can skip anything.
            (Some(Ruling::Skip(fault)), _) if fault.message == BROKEN => {}
            // The checks of upgrades cover the reason.
            (Some(Ruling::Skip(_)), Some(need)) if is_refused(outcome) && !need.runs_service => {
                assert!(need.level >= FeatureLevel::EXACT_SNAPSHOTS, "a refusal at {} needs no verdict", entry.index);
                self.count("memory: a refused upgrade is skipped");
            }
            (Some(Ruling::Skip(fault)), Some(need)) => self.check_skipped(entry, need, fault),
            (Some(ruling), None) => panic!("entry {} calls nothing, and gets the ruling {ruling:?}", entry.index),
            (_, Some(need)) if has_run(entry, outcome) => self.check_run(entry, need, ruling.is_some()),
            _ => {}
        }
    }

    fn check_run(&mut self, entry: &Entry, need: Need, is_kept: bool) {
        let budget = if is_kept { Budget::Relaxed } else { Budget::Configured };
        assert!(need.cost.min_fuel() <= budget.scale(LIMIT), "entry {} exceeds {budget:?}: {need:?}", entry.index);
        if !need.has_prices() {
            return;
        }

        let [kept, passed] = if need.runs_service {
            ["fuel: a service's entry is kept", "fuel: a service runs what a dear leader might skip"]
        } else {
            ["fuel: a backend's entry is kept", "fuel: a backend runs what a dear leader might skip"]
        };
        if is_kept {
            self.count(kept);
        } else if need.cost.max_fuel(Price::DEAREST) > LIMIT {
            self.near_limit.insert(entry.index);
            self.count(passed);
        }
    }

    fn check_skipped(&mut self, entry: &Entry, need: Need, fault: &BackendFault) {
        assert!(need.can_fail(Budget::Configured), "entry {} fits everywhere: {need:?}, {fault}", entry.index);
        self.skipped.insert(entry.index, (entry.term, need));
        if !need.has_prices() || fault.kind != GuestFault::OutOfFuel {
            return;
        }

        self.count(match (need.work, need.runs_service) {
            (Work::Command, true) => "fuel: a service's call is skipped",
            (Work::Command, false) => "fuel: a backend's command is skipped",
            (Work::Timers, _) if fault.message == USED_UP => "fuel: an entry is skipped for one timer",
            (Work::Timers, _) => "fuel: timers exhaust their entry",
            (Work::End, true) => "fuel: the end of a service's session is skipped",
            (Work::End, false) => "fuel: the end of a backend's session is skipped",
            (Work::Upgrade, true) => "fuel: a migration is skipped",
            (Work::Upgrade, false) => "fuel: the upgrade of a backend is skipped",
            (Work::Settings, _) => "fuel: a change of budgets is skipped",
        });
        if !need.has_other_risk && need.cost.max_fuel(Price::CHEAPEST) < LIMIT {
            self.count("fuel: a dear leader skips what a cheap one would run");
        }
    }

    /// An earlier leader might have acknowledged the entry, so a later one may skip it only after a retry.
    fn check_later_leader(&mut self, on: Index, term: Term) {
        let Some((_, need)) = self.skipped.remove(&on).filter(|(own, _)| *own != term) else { return };
        assert!(need.can_fail(Budget::Relaxed), "a retry of entry {on} fits everywhere: {need:?}");
        if need.has_prices() {
            self.count("fuel: a majority skips at different prices");
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

fn is_refused(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::NotUpgraded(UpgradeRefusal::Refused(_)))
}

/// Returns whether an outcome proves that the entry has called the component.
fn has_run(entry: &Entry, outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Answered { index, reply, .. } => *index == entry.index && reply.is_ok(),
        Outcome::Written(reply) => reply.is_ok(),
        Outcome::Nothing
        | Outcome::Ended { .. }
        | Outcome::Upgraded { .. }
        | Outcome::SettingsChanged(_)
        | Outcome::HandedOver => true,
        _ => false,
    }
}
