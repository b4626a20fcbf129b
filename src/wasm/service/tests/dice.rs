//! Random numbers, IDs and expiry, in a machine that is upgraded, forked and restored.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, Value, encode_arguments};
use crate::machine::{
    Applied, Caller, Command, ComponentSource, Factory, Fault, Genesis, HostPart, Machine, Outcome, Rulings, Seed,
};
use crate::protocol::{CommandError, HostRefusal, LogScope};
use crate::raft::{Configuration, Entry, Payload, SnapshotMeta, Upgrade};
use crate::service::{IDS_PER_MS, MAX_ID, ServiceFactory, first_id_at, split_changes};
use crate::settings::{Budgets, Setting, Settings};
use crate::types::{ClusterId, Digest, Term};
use crate::wasm::Meter;

const WIT: &str = "package demo:dice;
    interface api { roll: func() -> u64; id: func() -> u64; plan: func() -> u64; }
    world dice {
        include zraft:service/service@0.1.0;
        import wasi:random/random@0.2.0;
        export api;
        export zraft:service/events@0.1.0;
        export zraft:service/migration@0.1.0;
    }
    package wasi:random@0.2.0 { interface random { get-random-u64: func() -> u64; } }";

/// `plan` sets two timers for time 5, and two keys that expire at 10 and 20. A timer, and each piece of the migration,
/// stores a random number and an ID as keys, and traps if one exists. All pieces return the same progress.
const CODE: &str = r#"(module
    (import "wasi:random/random@0.2.0" "get-random-u64" (func $random (result i64)))
    (import "zraft:service/context@0.1.0" "next-id" (func $id (result i64)))
    (import "zraft:service/context@0.1.0" "set-timer" (func $timer (param i32 i32 i64 i32 i32)))
    (import "zraft:service/store@0.1.0" "get" (func $get (param i32 i32 i32)))
    (import "zraft:service/store@0.1.0" "put" (func $put (param i32 i32 i32 i32)))
    (import "zraft:service/store@0.1.0" "put-for" (func $put_for (param i32 i32 i32 i32 i32 i64) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "ab")
    (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 4096))
    (func $insert (param i64)
        (i64.store (i32.const 8) (local.get 0))
        (call $get (i32.const 8) (i32.const 8) (i32.const 16))
        (if (i32.load8_u (i32.const 16)) (then unreachable))
        (call $put (i32.const 8) (i32.const 8) (i32.const 0) (i32.const 0)))
    (func $draw (call $insert (call $random)) (call $insert (call $id)))
    (func $plan (param i32 i64)
        (call $timer (local.get 0) (i32.const 1) (i64.const 5) (i32.const 0) (i32.const 0))
        (drop (call $put_for (local.get 0) (i32.const 1) (i32.const 0) (i32.const 0) (i32.const 1) (local.get 1))))
    (func (export "demo:dice/api#roll") (result i64) (call $random))
    (func (export "demo:dice/api#id") (result i64) (call $id))
    (func (export "demo:dice/api#plan") (result i64)
        (call $plan (i32.const 0) (i64.const 10)) (call $plan (i32.const 1) (i64.const 20)) (i64.const 0))
    (func (export "zraft:service/events@0.1.0#timer") (param i32 i32 i32 i32) (call $draw))
    (func (export "zraft:service/events@0.1.0#session-ended") (param i64 i32 i32))
    (func (export "zraft:service/migration@0.1.0#migrate") (param i32 i32 i32 i32 i32) (result i32)
        (call $draw)
        (i32.store8 (i32.const 68) (i64.lt_u (i64.load (i32.const 8)) (i64.const 6)))
        (i32.const 64)))"#;

static DICE: LazyLock<WasmService> = LazyLock::new(|| service(&component(WIT, CODE)).unwrap());

const CLUSTER: ClusterId = ClusterId(7);
const NOW_MS: u64 = 1_800_000_000_000;

#[derive(Default)]
struct Source(Arc<Meter>);

impl ComponentSource for Source {
    fn factory(&mut self, _: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        let functions = DICE.functions(CLUSTER, budgets, Arc::clone(&self.0));
        Ok(Factory::Service(ServiceFactory::new(functions, budgets.memory_bytes)))
    }
}

struct Dice {
    machine: Machine,
    source: Source,
}

impl Dice {
    fn after(first: &Command) -> Self {
        let genesis = Genesis {
            cluster: CLUSTER,
            component: Digest::default(),
            config: Bytes::new(),
            settings: Settings::default(),
        };
        let mut source = Source::default();
        let factory = source.factory(genesis.component, Budgets::default()).unwrap();
        let mut dice = Self { machine: Machine::start(genesis, &factory).unwrap(), source };
        dice.apply(0, first);
        dice
    }

    fn seeded(byte: u8) -> Self {
        Self::after(&set_seed(None, byte))
    }

    fn unseeded() -> Self {
        Self::after(&Command::RaiseLevel { level: FeatureLevel::ARCHIVES })
    }

    /// A replica that starts from this one's snapshot.
    fn copy(&mut self) -> Self {
        let machine = &mut self.machine;
        let meta = SnapshotMeta {
            position: machine.applied(),
            time_ms: machine.time_ms(),
            configuration: Configuration::default(),
        };
        let mut head = machine.snapshot_head(meta);
        assert_eq!(head.host.encode(), machine.encode_host_part());
        head.host = HostPart::decode(&head.host.encode()).unwrap();
        let mut chunks = Vec::new();
        machine
            .write_snapshot(&mut |chunk| {
                chunks.insert(0, chunk);
                Ok(())
            })
            .unwrap();

        let mut source = Source::default();
        let factory = source.factory(head.backend, Budgets::default()).unwrap();
        Self { machine: Machine::restore(head, &factory, &mut || Ok(chunks.pop())).unwrap(), source }
    }

    /// A new cluster from this one's backup.
    fn restore(&mut self, now_ms: u64, seed: u8) -> Self {
        let mut copy = self.copy();
        copy.machine.begin_timeline(self.machine.time_ms(), now_ms, Seed::new([seed; 32])).unwrap();
        copy
    }

    fn append(&mut self, time_ms: u64, payload: Payload) -> Applied {
        let entry = Entry { term: Term(1), index: self.machine.applied().index.next(), time_ms, payload };
        self.machine.apply(&[entry], &Rulings::default(), &mut self.source).unwrap().remove(0)
    }

    fn apply(&mut self, time_ms: u64, command: &Command) -> Applied {
        self.append(time_ms, Payload::Data(command.encode()))
    }

    /// Returns how many keys have changed.
    fn advance(&mut self, time_ms: u64) -> usize {
        let changed = self.apply(time_ms, &Command::AdvanceTime).changed;
        split_changes(&changed).map_or(0, |(keys, _)| keys.count())
    }

    fn call(&mut self, function: &str) -> Result<u64, String> {
        match self.apply(self.machine.time_ms(), &Command::Write { data: request(function) }).outcome {
            Outcome::Written(Ok(reply)) => Ok(number(&reply)),
            Outcome::Written(Err(CommandError::Refused(reason))) => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    fn roll(&mut self) -> u64 {
        self.call("roll").unwrap()
    }

    fn query(&self, function: &str) -> Result<u64, String> {
        let answer = self.machine.view().unwrap().query(&Caller::default(), &request(function)).unwrap();
        answer.reply.map(|reply| number(&reply))
    }
}

fn set_seed(by: Option<&str>, byte: u8) -> Command {
    Command::SetSeed { by: by.map(str::to_owned), seed: Seed::new([byte; 32]) }
}

fn request(function: &str) -> Bytes {
    let digest = DICE.interface().functions[function].digest();
    Call { window: 1, function: function.to_owned(), digest, arguments: encode_arguments(&[]) }.encode()
}

fn number(reply: &[u8]) -> u64 {
    let Ok(Some(Value::U64(number))) = DICE.interface().functions["roll"].decode_result(reply) else { panic!() };
    number
}

#[test]
fn commands_draw_from_the_seed_which_replicas_and_forks_keep() {
    on_guest_thread(|| {
        let mut dice = Dice::seeded(1);
        let mut copy = dice.copy();
        let machine = dice
            .machine
            .fork(Digest::default(), None, crate::machine::Budget::Unlimited, &mut dice.source)
            .unwrap()
            .unwrap();
        let mut fork = Dice { machine, source: Source::default() };
        let first = dice.roll();
        assert_eq!([copy.roll(), fork.roll()], [first; 2]);
        assert_ne!(Dice::seeded(2).roll(), first);
        assert_ne!(dice.roll(), first);
        assert_ne!(dice.restore(NOW_MS, 3).roll(), dice.restore(NOW_MS, 4).roll());
    });
}

#[test]
fn only_an_admin_rotates_the_seed() {
    on_guest_thread(|| {
        let roll_after = |command| {
            let mut dice = Dice::seeded(1);
            dice.apply(0, &command);
            dice.roll()
        };
        let unchanged = roll_after(Command::AdvanceTime);
        assert_eq!(roll_after(set_seed(Some("ann"), 2)), unchanged);
        assert_ne!(roll_after(set_seed(None, 2)), unchanged);
    });
}

#[test]
fn queries_draw_fresh_numbers_except_in_checks() {
    on_guest_thread(|| {
        for mut dice in [Dice::seeded(1), Dice::unseeded()] {
            let drawn = BTreeSet::from([dice.roll(), dice.query("roll").unwrap(), dice.query("roll").unwrap()]);
            assert_eq!(drawn.len(), 3);
            assert_eq!(dice.machine.query(&request("roll")), Dice::seeded(2).machine.query(&request("roll")));
        }
    });
}

#[test]
fn a_draw_without_a_seed_warns_once() {
    on_guest_thread(|| {
        for (mut dice, warnings) in [(Dice::unseeded(), 1), (Dice::seeded(1), 0)] {
            assert_ne!(dice.roll(), dice.roll());
            let records = dice.source.0.log(LogScope::Replicated).read(None).records;
            assert_eq!(format!("{records:?}").matches("predictable").count(), warnings);
        }
    });
}

#[test]
fn the_timers_and_the_migration_of_one_entry_get_different_numbers_and_ids() {
    on_guest_thread(|| {
        let mut dice = Dice::seeded(1);
        let upgrade = Upgrade { from: Digest::default(), to: Digest::of(b"next"), migration: None };
        let outcome = dice.append(0, Payload::Upgrade(upgrade.into())).outcome;
        assert!(matches!(outcome, Outcome::Upgraded { .. }), "{outcome:?}");
        assert_eq!(dice.call("id"), Ok(7));
        dice.call("plan").unwrap();
        assert_eq!(dice.advance(5), 4);
    });
}

#[test]
fn ids_follow_the_index_and_the_time_up_to_their_limit() {
    on_guest_thread(|| {
        let mut dice = Dice::seeded(1);
        assert_eq!(dice.call("id"), Ok(3), "above index 2");
        dice.advance(NOW_MS);
        assert_eq!(dice.call("id"), Ok(first_id_at(NOW_MS)));
        assert_eq!(dice.copy().call("id"), Ok(first_id_at(NOW_MS) + 1));

        assert_eq!(dice.query("id"), Err(HostRefusal::QueryWrites.encode()));
        assert!(Dice::unseeded().call("id").unwrap_err().contains("feature level 7"));
        dice.machine.service_mut().unwrap().set_last_id(MAX_ID).unwrap();
        assert!(dice.call("id").unwrap_err().contains("exceeds the largest"));
    });
}

#[test]
fn ids_and_indexes_rise_across_restores_without_adding_margins() {
    on_guest_thread(|| {
        let mut backups = vec![Dice::seeded(1)];
        backups[0].advance(NOW_MS);
        let mut issued = backups[0].copy().call("id").unwrap();
        let mut leads = BTreeSet::new();
        for (seconds, backup) in (1..).zip([0, 1, 2, 0, 3, 1]) {
            let now_ms = NOW_MS + 1_000 * seconds;
            let mut restored = backups[backup].restore(now_ms, 2);
            let index = restored.machine.applied().index.0;
            assert!(index > issued);
            issued = restored.copy().call("id").unwrap();
            assert!(issued > index);
            leads.insert(index - first_id_at(now_ms));
            backups.push(restored);
        }
        assert_eq!(leads.len(), 1);

        let imported = MAX_ID / 2;
        backups[0].machine.service_mut().unwrap().set_last_id(imported).unwrap();
        assert!(backups[0].restore(NOW_MS + 10, 2).call("id").unwrap() > imported + 10 * IDS_PER_MS);
    });
}

#[test]
fn ids_rise_across_the_restore_of_a_log_that_is_ahead_even_if_its_time_is_set_back() {
    const DAY_MS: u64 = 86_400_000;
    on_guest_thread(|| {
        let mut original = Dice::seeded(1);
        original.advance(NOW_MS + 30 * DAY_MS);
        let mut restored = original.copy();
        original.advance(NOW_MS + 31 * DAY_MS);
        let issued = original.call("id").unwrap();

        restored.machine.begin_timeline(NOW_MS, NOW_MS + DAY_MS, Seed::new([2; 32])).unwrap();
        assert!(restored.copy().call("id").unwrap() > issued);
        restored.machine.set_time_back(NOW_MS + DAY_MS).unwrap();
        assert_eq!(restored.machine.time_ms(), NOW_MS + DAY_MS);
        assert!(restored.copy().call("id").unwrap() > issued);
    });
}

#[test]
fn setting_the_time_back_rescues_the_ids_of_a_log_that_is_beyond_their_range() {
    on_guest_thread(|| {
        let mut dice = Dice::seeded(1);
        dice.advance(NOW_MS);
        let issued = dice.call("id").unwrap();
        dice.advance(3 * NOW_MS);
        assert!(dice.call("id").unwrap_err().contains("exceeds the largest"));

        dice.machine.begin_timeline(NOW_MS, NOW_MS + 1_000, Seed::new([2; 32])).unwrap();
        dice.machine.set_time_back(NOW_MS + 1_000).unwrap();
        assert!(!dice.machine.has_used_up_ids().unwrap());
        assert!(dice.copy().call("id").unwrap() > issued);

        dice.machine.service_mut().unwrap().set_last_id(MAX_ID).unwrap();
        assert!(dice.machine.has_used_up_ids().unwrap());
    });
}

#[test]
fn the_time_passes_each_expiry_while_timers_are_off() {
    on_guest_thread(|| {
        for (mut dice, deleted) in [(Dice::seeded(1), 1), (Dice::unseeded(), 0)] {
            dice.call("plan").unwrap();
            dice.machine.override_settings(vec![Setting::Timers(false)], &mut dice.source).unwrap();
            for expiry_ms in [10, 20] {
                assert_eq!(dice.machine.next_deadline_ms(), Some(expiry_ms));
                assert_eq!(dice.advance(expiry_ms), deleted);
            }
            assert_eq!(dice.machine.next_deadline_ms(), None);
            assert_eq!(dice.machine.service().unwrap().usage().timers, 2);
        }
    });
}
