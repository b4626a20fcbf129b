//! Tests that an instance from an image continues exactly like its original, also if the image was encoded.

use std::sync::Arc;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;
use wasmtime::component::Component;
use wit_component::{StringEncoding, embed_component_metadata};

use super::stored_images::{encoded, load};
use super::*;
use crate::codec::encode;
use crate::feature_level::FeatureLevel;
use crate::machine::{BackendImage, Budget, Caller, Seed};
use crate::protocol::LogScope;
use crate::wasm::config::new_engine;
use crate::wasm::watchdog::Watchdog;
use crate::wasm::{Meter, WasmFactory, to_component, with_growth_check};

const CORE: &str = include_str!("../../../tests/components/core.wat");

/// Steps draw a number below this. It is also the number of slots in `juggler.wat`.
const CHOICES: u64 = 12;

/// The calls that a backend understands.
struct Workload {
    command: fn(u64) -> Vec<u8>,
    query: &'static [u8],
}

const NUMBERS: Workload = Workload { command: |number| number.to_string().into(), query: b"null" };

/// An instance with a meter of its own.
struct Subject {
    factory: WasmFactory,
    meter: Arc<Meter>,
    instance: Box<dyn Backend>,
    /// The number from which the instance has its budgets and its seed.
    configured: Option<u64>,
}

impl Subject {
    fn new(backend: &WasmBackend) -> Self {
        let meter = Arc::new(Meter::default());
        let factory = backend.factory(CLUSTER, Budgets::default()).metered(Arc::clone(&meter));
        Self { instance: factory.init(at(0), b"").unwrap(), factory, meter, configured: None }
    }

    /// Makes a random call, and describes its result.
    fn step(&mut self, workload: &Workload, index: u64, seed: u64) -> String {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let number = rng.random_range(0..CHOICES);
        let instance = &mut *self.instance;
        match rng.random_range(0..40) {
            0..14 => {
                let caller = Some(Caller { client: Some("user".to_owned()), ..Caller::default() }.into());
                let session = Some(rng.random_range(0..CHOICES));
                let command = BackendCommand { session, caller, ..command(index, (workload.command)(number)) };
                format!("{:?}", instance.apply(&[command]).unwrap())
            }
            14..28 => format!("{:?}", instance.expire_session(at(index), number).unwrap()),
            28..31 => format!("{:?}", instance.query(at(index), workload.query).unwrap()),
            31..33 => format!("{:?}", instance.advance_time(at(index)).unwrap()),
            33..35 => Digest::of(&snapshot(instance, 1 << 16).concat()).to_string(),
            35 => {
                let version = instance.version().unwrap();
                let origin = Origin { version, config: Bytes::new(), migration: None, seed: None };
                let mut chunks = snapshot(instance, 1 << 16).into_iter();
                self.instance = self.factory.restore(at(index), &origin, &mut || Ok(chunks.next())).unwrap();
                self.configured = None;
                origin.version
            }
            _ => {
                configure(instance, number);
                self.configured = Some(number);
                String::new()
            }
        }
    }

    fn load(&self, image: &dyn BackendImage, is_encoded: bool) -> Box<dyn Backend> {
        if !is_encoded {
            return image.load().unwrap();
        }

        // As a machine does, since a snapshot has these in its head.
        let mut instance = load(&self.factory, &encoded(image)).unwrap();
        instance.set_budget(Budget::Configured);
        if let Some(number) = self.configured {
            configure(&mut *instance, number);
        }
        instance
    }

    /// Describes all that the host can see after an entry.
    fn observe(&mut self) -> String {
        let usage = (self.meter.take(), self.meter.total_fuel(), self.instance.memory());
        format!("{usage:?} {:?}", self.instance.next_deadline_ms())
    }

    /// The guest's output. The host repeats its own advice after a snapshot.
    fn lines(&self) -> Vec<String> {
        let logs = [LogScope::Replicated, LogScope::Local].map(|scope| self.meter.log(scope).read(None));
        logs.into_iter()
            .flat_map(|log| log.records)
            .map(|record| record.text)
            .filter(|text| !text.starts_with("zraft: "))
            .collect()
    }
}

fn configure(instance: &mut dyn Backend, number: u64) {
    instance.set_budgets(Budgets { memory_bytes: (200 + number) << 20, ..Budgets::default() });
    instance.set_level(FeatureLevel::NEWEST);
    instance.set_seed(Some(Seed::new([number as u8; 32])));
}

/// Makes the same calls of two instances. The second is often imaged, and often replaced by its copy.
fn compare(reference: &WasmBackend, backend: &WasmBackend, workload: &Workload) {
    let mut image: Option<Box<dyn BackendImage>> = kv().image(None);
    for seed in 0..3 {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut original = Subject::new(reference);
        let mut copy = Subject::new(backend);
        let mut earlier: Option<Box<dyn Backend>> = None;
        for index in 1..150 {
            let step = rng.random();
            let place = format!("seed {seed}, entry {index}");
            assert_eq!(copy.step(workload, index, step), original.step(workload, index, step), "{place}");
            assert_eq!(copy.instance.take_events(index), original.instance.take_events(index), "{place}");

            while rng.random_ratio(1, 5) {
                let outdated = if rng.random() { image } else { None };
                let taken = copy.instance.image(outdated).expect(&place);
                if rng.random() {
                    // An earlier copy becomes the current one if it can, as for queries.
                    let reused = earlier.take().and_then(|mut it| it.overwrite(&*taken).then_some(it));
                    let mut next = reused.unwrap_or_else(|| copy.load(&*taken, rng.random()));
                    assert_eq!(next.state_hash(), copy.instance.state_hash(), "{place}");
                    earlier = Some(std::mem::replace(&mut copy.instance, next));
                }
                image = Some(taken);
            }
            assert_eq!(copy.observe(), original.observe(), "{place}");
        }
        assert_eq!(copy.lines(), original.lines(), "seed {seed}");
    }
}

fn compare_file(path: &str, workload: &Workload) {
    let bytes = std::fs::read(std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let backend = WASM.compile(&bytes).unwrap();
    compare(&backend, &backend, workload);
}

fn without_instrumentation(bytes: &[u8]) -> WasmBackend {
    let engine = new_engine().unwrap();
    let component = Component::new(&engine, to_component(bytes.to_vec()).unwrap()).unwrap();
    WasmBackend::new(&engine, component, bytes, Digest::of(bytes), Watchdog::default()).unwrap()
}

/// The module `core.wat`, with items that include another `expire-session`.
fn core_with(items: &str) -> Vec<u8> {
    let text = CORE.replace(r#"(export "zraft:backend/machine@0.1.0#expire-session")"#, "");
    let mut module = wat::parse_str(text.replacen("(memory ", &format!("{items} (memory "), 1)).unwrap();
    let (resolve, world) = with_wasi::world("backend-with-wasi");
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    module
}

/// A backend whose end of a session grows its memory by as many pages, after checking the mark at its former end.
fn growing() -> WasmBackend {
    let items = r#"
        (data (i32.const 262143) "x")
        (func $end (result i32) (i32.sub (i32.shl (memory.size) (i32.const 16)) (i32.const 1)))
        (func (export "zraft:backend/machine@0.1.0#expire-session") (param i64 i64 i64) (result i32)
          (if (i32.eqz (i32.load8_u (call $end))) (then unreachable))
          (drop (memory.grow (i32.wrap_i64 (local.get 2))))
          (i32.store8 (call $end) (i32.const 1))
          (i32.const 512))"#;
    WASM.compile(&core_with(items)).unwrap()
}

#[test]
fn copies_of_the_template_continue_alike_on_both_targets() {
    let command = |number: u64| {
        let action = match number % 3 {
            0 => format!(r#"{{"fill":{{"accounts":{},"note_bytes":900}}}}"#, number * 40),
            1 => format!(r#"{{"transfer":{{"from":{number},"to":0,"amount":5}}}}"#),
            _ => format!(r#"{{"sign_in":"user {number}"}}"#),
        };
        format!(r#"{{"action":{action}}}"#).into()
    };
    for path in ["tests/components/accounts.wasm", "tests/components/accounts-unknown.wasm"] {
        compare_file(path, &Workload { command, query: br#"{"view":"summary"}"# });
    }
}

#[test]
fn copies_keep_deadlines_and_events() {
    let command = |number: u64| {
        let side = ["buy", "sell"][number as usize % 2];
        format!(r#"{{"place":{{"side":"{side}","price":{number},"size":3,"ttl_ms":20}}}}"#).into()
    };
    compare_file("tests/components/book.wasm", &Workload { command, query: br#""top""# });
    compare_file("tests/components/ticker.wasm", &Workload { command: |key| vec![1, key as u8], query: &[3] });
}

#[test]
fn copies_of_the_bundled_backends_continue_alike() {
    let command = |number: u64| encode(&(0u32, number.to_string(), "value"));
    compare_file("guests/dist/kv.wasm", &Workload { command, query: b"\x00\x017" });
    let command = |number| format!(r#"{{"acquire":"{}"}}"#, number % 2).into();
    compare_file("guests/dist/lock.wasm", &Workload { command, query: br#"{"holder":"0"}"# });
    let command = |number| [r#"{"put":{"queue":"q","item":"i"}}"#, r#"{"take":"q"}"#][number as usize % 2].into();
    compare_file("guests/dist/queue.wasm", &Workload { command, query: br#"{"count":"q"}"# });
    compare_file("guests/dist/counter.wasm", &NUMBERS);
}

#[test]
fn handles_globals_and_fuel_are_as_without_instrumentation() {
    let module = core_with(include_str!("juggler.wat"));
    compare(&without_instrumentation(&module), &WASM.compile(&module).unwrap(), &NUMBERS);
}

#[test]
fn a_component_with_other_state_runs_without_images() {
    let composed = wat::parse_str(include_str!("../../../tests/components/minimal.wat")).unwrap();
    let dropping = CORE.replacen("(memory ", r#"(data $once "a") (func (data.drop $once)) (memory "#, 1);
    for bytes in [composed, wat::parse_str(dropping).unwrap()] {
        let mut instance = Subject::new(&WASM.compile(&bytes).unwrap()).instance;
        assert!(instance.image(kv().image(None)).is_none());
        assert_eq!(instance.apply(&[command(1, "a")]).unwrap().len(), 1);
    }
}

#[test]
fn an_image_outlasts_the_traps_of_its_instances() {
    let mut original = hostile();
    original.apply(&[command(1, "look")]).unwrap();
    let image = original.image(None).unwrap();
    let fault = original.apply(&[command(2, "panic")]).unwrap_err();
    assert!(original.image(None).is_none());
    for _ in 0..2 {
        assert_eq!(image.load().unwrap().apply(&[command(2, "panic")]).unwrap_err(), fault);
    }
}

#[test]
fn an_image_overwrites_only_an_instance_of_its_component_that_is_not_larger() {
    let mut original = Subject::new(&growing()).instance;
    let image = original.image(None).unwrap();
    let mut copy = image.load().unwrap();
    assert!(copy.overwrite(&*image));
    assert!(!kv().overwrite(&*image));

    copy.expire_session(at(1), 1).unwrap();
    assert!(!copy.overwrite(&*image));
}

#[test]
fn an_instance_grows_to_the_size_of_an_image_if_the_node_has_room() {
    let Subject { instance: mut original, meter, .. } = Subject::new(&growing());
    let small = original.image(None).unwrap();
    let [mut copy, mut denied] = [(); 2].map(|()| small.load().unwrap());
    let small_bytes = original.memory().unwrap().used_bytes;
    original.expire_session(at(1), 12).unwrap();
    let large = original.image(None).unwrap();

    let before_bytes = meter.linear_memory_bytes();
    assert!(copy.overwrite(&*large));
    assert_eq!((copy.memory(), copy.state_hash()), (original.memory(), original.state_hash()));
    assert_eq!(meter.linear_memory_bytes() - before_bytes, original.memory().unwrap().used_bytes - small_bytes);

    assert!(!with_growth_check(Box::new(|_, _| false), || denied.overwrite(&*large)));
}

#[test]
fn loading_needs_room_in_the_node_but_not_in_the_budgets() {
    let Subject { mut instance, meter, .. } = Subject::new(&growing());
    instance.expire_session(at(1), 12).unwrap();
    instance.set_budgets(Budgets { chunk_fuel: 0, memory_bytes: 1, ..SMALL });
    let image = with_growth_check(Box::new(|_, _| false), || instance.image(None)).unwrap();
    assert_eq!(meter.linear_memory_bytes(), 2 << 20);

    for room_bytes in [0, 1 << 19] {
        let denied = with_growth_check(Box::new(move |_, bytes| bytes <= room_bytes), || image.load());
        assert!(matches!(denied, Err(Fault::Host(message)) if message.contains("no room")));
    }
    let mut copy = image.load().unwrap();
    assert_eq!(meter.linear_memory_bytes(), 3 << 20);
    assert!(matches!(copy.expire_session(at(2), 1), Err(Fault::Guest { kind: GuestFault::OutOfMemory, .. })));

    drop((image, copy));
    assert_eq!(meter.linear_memory_bytes(), 1 << 20);
}

#[test]
fn memories_below_4_gib_have_images() {
    let mut instance = Subject::new(&growing()).instance;
    instance.set_budget(Budget::Relaxed);
    instance.expire_session(at(1), 1 << 15).unwrap();

    let mut copy = instance.image(None).unwrap().load().unwrap();
    copy.expire_session(at(2), (1 << 15) - 4).unwrap();
    assert!(copy.image(None).is_none());
    copy.expire_session(at(3), 0).unwrap();
}
