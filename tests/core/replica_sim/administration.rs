//! Simulates an administrator who changes settings, timers and the seed, asks for hand-overs, imports rows, and prepares the
//! indexes of upgrades.

use rand::RngExt;
use rand::seq::IteratorRandom;
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{BackendReply, Command, Outcome, OutsideCommand, Seed};
use zraft::protocol::{Condition, DataWrite, DataWritten, ImportBatch, ImportItem, ImportPart, TimerAction};
use zraft::settings::Setting;
use zraft::types::{Incarnation, Index};

use super::backend::{HandOver, hand_over, version_of};
use super::clients::ClientRequest;
use super::fuel::LIMIT;
use super::outside::FIRST_EMITTING;
use super::seats::{self, guests};
use super::{HEALED_STEPS, Sim};

/// Maximum number of attempts at each request that ends a run. The log can be full, or a preparation can hold its lease.
const MAX_CLEANUP_REQUESTS: usize = 100;

#[derive(Default)]
pub struct Administrator {
    /// All commands so far.
    sent: Vec<Command>,
    /// The version that is being prepared.
    preparing: Option<u64>,
    /// The reply to its latest piece, until the administrator has acted on it.
    progress: Option<DataWritten>,
}

impl Sim {
    /// Upgrades the service to a version with a description. Under faults, that can take most of a run.
    pub(super) fn describe_service(&mut self) {
        self.step_until(HEALED_STEPS, |sim| sim.leaders().into_iter().any(|leader| sim.takes_claims(leader)));
        let Some(leader) = self.leaders().into_iter().find(|leader| self.takes_claims(*leader)) else { return };
        let may_emit = self.nodes[&leader].replica.feature_level() >= FeatureLevel::EVENTS;
        self.version = if may_emit { FIRST_EMITTING } else { guests::FIRST_DESCRIBED };
        self.upgrade_to(leader, self.version);
        self.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
    }

    pub(super) fn run_administrator(&mut self) {
        let Some(leader) = self.leaders().into_iter().choose(&mut self.rng) else { return };
        if self.administrator.preparing.is_some() && self.rng.random_bool(0.3) {
            return self.continue_upgrade(leader);
        }
        if self.is_quiet() {
            return;
        }

        // Without admin access, a client must be denied.
        let by = self.rng.random_bool(0.05).then(|| "stranger".to_owned());
        match self.rng.random_range(0..200) {
            0..3 => {
                let changes = (0..self.rng.random_range(1..3)).map(|_| self.any_setting()).collect();
                self.administer(leader, Command::ChangeSettings { by, changes });
            }
            199 => {
                let seed = Seed::new(self.rng.random());
                self.administer(leader, Command::SetSeed { by, seed });
            }
            // Less fuel moves a backend to a new instance, whose start has no margin below this level.
            3 if !self.plan.runs_service && self.oracle.level() >= FeatureLevel::ANY_ENGINE => {
                let changes = vec![Setting::QueryFuel(LIMIT - self.now)];
                self.administer(leader, Command::ChangeSettings { by, changes });
            }
            4..6 if !self.plan.runs_service => self.administer(leader, Command::HandOver { by }),
            _ if !self.plan.runs_service => {}
            3..7 => {
                let timers = self.oracle.seats.iter().flat_map(seats::Model::timer_names);
                let name = timers.choose(&mut self.rng).unwrap_or("none").to_owned();
                let action = if self.rng.random() { TimerAction::Run } else { TimerAction::Drop };
                self.administer(leader, Command::ChangeTimer { by, name, action });
            }
            7..13 => {
                let batch = self.any_batch();
                self.administer(leader, Command::Import { by, batch });
            }
            13..16 => {
                let write = DataWrite::Import(guests::any_items(0, &mut self.rng));
                self.administer(leader, Command::WriteData { by, write });
            }
            16..55 if self.oracle.level() >= FeatureLevel::DESCRIPTIONS => self.continue_upgrade(leader),
            _ => {}
        }
    }

    fn any_setting(&mut self) -> Setting {
        // Clients and the checks of liveness rely on the first settings as bounds.
        let first = self.plan.genesis.settings;
        match self.rng.random_range(0..11) {
            0 => Setting::MaxLogCount(self.rng.random_range(5..=first.max_log_count)),
            1 => Setting::MaxLogCount(0),
            2 => Setting::KeptLogCount(self.rng.random_range(0..6)),
            3 => Setting::MaxSessions(first.max_sessions + self.rng.random_range(0..2)),
            4 => Setting::MaxUnacknowledged(first.max_unacknowledged + self.rng.random_range(0..2)),
            5 => Setting::Timers(!self.promises.settings().extended.timers),
            6..8 if self.oracle.level() >= FeatureLevel::EVENTS => {
                Setting::EventRetentionMs(self.rng.random_range(1_000..4_000))
            }
            _ => Setting::ArchiveTarget(self.rng.random_bool(0.85).then(|| "vault".parse().expect("a name"))),
        }
    }

    fn any_batch(&mut self) -> ImportBatch {
        let (table, part) = match self.rng.random_range(0..4) {
            0 => (0, Some(part(false))),
            1 => (1, Some(part(true))),
            other => (other % 2, None),
        };
        let condition = if self.rng.random_bool(0.3) { Condition::Absent } else { Condition::Always };
        let items = guests::any_items(table, &mut self.rng).into_iter().map(|item| ImportItem::new(item, condition));
        // The client can have read the description before the latest upgrade.
        let version = version_of(self.oracle.component()).saturating_sub(self.rng.random_bool(0.1).into());
        ImportBatch {
            items: items.collect(),
            last_id: self.oracle.last().0 + self.rng.random_range(0..50),
            part,
            migration: Some(guests::last_migration(version)),
        }
    }

    /// Takes the next step of an upgrade to a version with a description, as `zraft upgrade` does.
    fn continue_upgrade(&mut self, leader: Incarnation) {
        let Some(version) = self.administrator.preparing else {
            if self.rng.random_bool(0.1) {
                let least = match self.rng.random_range(0..5) {
                    0 if self.oracle.level() >= FeatureLevel::NAMED_MIGRATIONS => guests::FIRST_NAMED,
                    1..3 if self.oracle.level() >= FeatureLevel::EVENTS => FIRST_EMITTING,
                    _ => guests::FIRST_DESCRIBED,
                };
                self.version = self.version.max(least) + 1;
                while hand_over(self.version) != HandOver::Taken && self.rng.random_bool(0.8) {
                    self.version += 1;
                }
                self.administrator.preparing = Some(self.version);
            }
            return;
        };
        match self.administrator.progress.take() {
            Some(DataWritten::Done) => {
                self.administrator.preparing = None;
                self.upgrade_to(leader, version);
            }
            Some(DataWritten::Preparing { .. }) => match self.rng.random_range(0..20) {
                0 => self.administrator.preparing = None,
                1..4 => self.crash(leader),
                4..14 => self.transfer(),
                _ => self.prepare(leader, version),
            },
            Some(DataWritten::Refused { .. }) if version < self.version => self.administrator.preparing = None,
            // It waits for the lease of another preparation.
            refused @ Some(DataWritten::Refused { .. }) if self.rng.random_bool(0.9) => {
                self.administrator.progress = refused
            }
            _ if self.awaits_piece(leader) => {}
            _ => self.prepare(leader, version),
        }
    }

    fn awaits_piece(&self, leader: Incarnation) -> bool {
        self.waiting.values().any(|waiting| {
            let ClientRequest::Administer { position } = waiting.request else { return false };
            waiting.node == leader
                && matches!(self.administrator.sent[position], Command::WriteData { write: DataWrite::Prepare(_), .. })
        })
    }

    fn prepare(&mut self, leader: Incarnation, version: u64) {
        self.administer(leader, preparation(version));
    }

    pub(super) fn administer(&mut self, leader: Incarnation, command: Command) {
        let request = ClientRequest::Administer { position: self.administrator.sent.len() };
        let (ticket, deadline_ms) = self.ask(0, leader, request);
        let level = match &command {
            Command::ChangeSettings { changes, .. } => changes.iter().map(|it| it.level()).max().expect("a change"),
            Command::Outside { command, .. } if matches!(**command, OutsideCommand::Skip { .. }) => {
                FeatureLevel::SKIPPED_EVENTS
            }
            Command::Outside { .. } => FeatureLevel::EVENTS,
            Command::SetSeed { .. } => FeatureLevel::SECRET_SEED,
            Command::HandOver { .. } => FeatureLevel::HAND_OVERS,
            Command::Import { .. } => FeatureLevel::CHECKED_IMPORTS,
            _ => FeatureLevel::SETTINGS,
        };
        self.replica(leader).write_at_level(ticket, None, command.encode(), level, deadline_ms);
        self.administrator.sent.push(command);
    }

    pub(super) fn on_administered(&mut self, position: usize, index: Index, reply: &BackendReply) {
        let Administrator { sent, preparing, progress } = &mut self.administrator;
        self.oracle.administered(&sent[position], index, reply);
        if preparing.is_some_and(|version| sent[position] == preparation(version)) {
            *progress = Some(codec::decode(reply.as_ref().expect("a result")).expect("a result as it was written"));
        }
    }

    pub(super) fn count_administration(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::SettingsChanged(_) => self.count("settings: changed"),
            Outcome::SettingsNotChanged(_) => self.count("settings: refused"),
            Outcome::HandedOver => self.count("memory: handed over"),
            Outcome::NoSuchTimer => self.count("timer: not found"),
            _ => {}
        }
    }

    /// Turns the timers on and ends any import or preparation, so that a healed cluster has no distant deadline.
    pub(super) fn end_administration(&mut self) {
        for _ in 0..MAX_CLEANUP_REQUESTS {
            let command = if !self.promises.settings().extended.timers {
                Command::ChangeSettings { by: None, changes: vec![Setting::Timers(true)] }
            } else if self.oracle.seats.as_ref().is_some_and(|seats| seats.guests.has_staged()) {
                Command::Import { by: None, batch: ImportBatch { part: Some(part(true)), ..ImportBatch::default() } }
            } else {
                break;
            };
            let leader = self.settled_leader();
            self.administer(leader, command);
            self.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
        }
        if !self.plan.runs_service || self.version < guests::FIRST_DESCRIBED {
            return;
        }

        let version = version_of(self.oracle.component());
        self.administrator.preparing = Some(version);
        self.administrator.progress = None;
        for _ in 0..MAX_CLEANUP_REQUESTS {
            let leader = self.settled_leader();
            self.prepare(leader, version);
            self.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
            if self.administrator.progress == Some(DataWritten::Done) {
                return;
            }
            (0..30).for_each(|_| self.step(false));
        }
        panic!("an abandoned preparation blocks all others: {:?}", self.administrator.progress);
    }
}

/// Returns one of the two parts of an import. All imports have the same ID, so any last part completes any first one.
fn part(is_last: bool) -> ImportPart {
    ImportPart { id: 1, number: is_last.into(), is_last }
}

fn preparation(version: u64) -> Command {
    Command::WriteData { by: None, write: DataWrite::Prepare(guests::target(version)) }
}
