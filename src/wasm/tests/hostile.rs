//! Hostile components. Whatever they do must harm neither the node nor other clusters.
//! `docs/reference/security-model.md` describes what must happen. `tests/server/hostile.rs` runs such components on
//! real nodes.
//!
//! An empty snapshot is accepted, since a component can have an empty state. If the snapshot is wrong, the hash chain
//! reveals it, because the chain does not depend on snapshots.

use super::*;
use crate::machine::{
    BackendFactory, Command, ComponentSource, Factory, Fault, Genesis, Machine, NoOtherBackends, Outcome, Rebuild,
    Ruling, Rulings, Run, RunOutcome, Runner, SnapshotError,
};
use crate::raft::{Entry, Payload};
use crate::settings::Settings;
use crate::types::{Digest, Index, Term};
use crate::wasm::ComponentError;

const BROKEN: &[u8] = include_bytes!("../../../tests/components/broken.wasm");
const MINIMAL: &str = include_str!("../../../tests/components/minimal.wat");

static BROKEN_BACKEND: LazyLock<WasmBackend> = LazyLock::new(|| WASM.compile(BROKEN).unwrap());

/// Every tenth command misbehaves in the component `broken`.
const BAD: u64 = 10;

fn start(backend: &WasmBackend, config: &str) -> Result<Box<dyn Backend>, StartError> {
    backend.factory(CLUSTER, SMALL).init(at(0), config.as_bytes())
}

fn broken(config: &str) -> Box<dyn Backend> {
    start(&BROKEN_BACKEND, config).unwrap()
}

/// The minimal component, with a part of it replaced.
fn minimal(part: &str, replacement: &str) -> Result<WasmBackend, ComponentError> {
    assert!(MINIMAL.contains(part), "there is no {part}");
    WASM.compile(&wat::parse_str(MINIMAL.replace(part, replacement)).unwrap())
}

fn fault_of<T: std::fmt::Debug>(result: Result<T, Fault>) -> (GuestFault, String) {
    match result {
        Err(Fault::Guest { kind, message }) => (kind, message),
        other => panic!("not a fault of the guest: {other:?}"),
    }
}

fn start_fault(backend: &WasmBackend, config: &str) -> (GuestFault, String) {
    match start(backend, config) {
        Err(StartError::Fault(fault)) => fault_of(Err::<(), _>(fault)),
        other => panic!("{config}: {:?}", other.err()),
    }
}

fn commands() -> Vec<BackendCommand> {
    (1..=BAD).map(|index| command(index, "x")).collect()
}

#[test]
fn the_minimal_component_is_a_backend() {
    let backend = minimal("(;apply;)", "").unwrap();
    let mut instance = start(&backend, "").unwrap();
    assert_eq!(instance.version().unwrap(), "minimal 1");
    assert_eq!(instance.apply(&commands()).unwrap().len() as u64, BAD);
    assert_eq!(instance.query(at(1), b"x").unwrap().reply, Ok(Bytes::new()));
    assert_eq!(instance.expire_session(at(2), 1), Ok(vec![]));
    assert_eq!(snapshot(&mut *instance, 100), Vec::<Bytes>::new());
    restore(&backend, "minimal 1", vec!["x".into()]).unwrap();
}

#[test]
fn a_proposal_that_is_not_allowed_is_refused_by_name() {
    let cases = [
        ("(func (param i32) (drop (i32.atomic.load (local.get 0))))", "threads"),
        ("(func (param v128 v128) (result v128) (i8x16.relaxed_swizzle (local.get 0) (local.get 1)))", "relaxed SIMD"),
        ("(memory i64 1)", "64-bit memories"),
        ("(tag) (func (throw 0))", "exceptions"),
        ("(type (struct))", "gc"),
        ("(func (param externref))", "gc"),
        ("(func (result i64 i64) (i64.mul_wide_u (i64.const 1) (i64.const 1)))", "wide arithmetic"),
        ("(memory 1 (pagesize 1))", "custom page sizes"),
    ];
    for (code, name) in cases {
        let core_module = wat::parse_str(format!("(module {code} (memory 1))")).unwrap();
        for compiled in [minimal("(;functions;)", code), WASM.compile(&core_module)] {
            let Err(ComponentError::Malformed(reason)) = compiled else { panic!("{code} is not refused") };
            assert!(reason.contains(name), "{code}: {reason}");
        }
    }
}

#[test]
#[ignore = "long: run by .ci/run campaigns"]
fn a_hundred_thousand_functions_are_accepted() {
    let functions = "(func)".repeat(100_000);
    let backend = minimal("(;functions;)", &functions).unwrap();
    assert_eq!(start(&backend, "").unwrap().version().unwrap(), "minimal 1");
}

#[test]
fn deep_types_are_refused() {
    let depth = 100_000;
    let types: String = (1..depth).map(|number| format!("(type $t{number} (list $t{}))", number - 1)).collect();
    let nested =
        format!("(component (type $t0 (list u8)) {types} (import \"deep\" (func (param \"x\" $t{}))))", depth - 1);
    let refused = WASM.compile(&wat::parse_str(nested).unwrap()).map(drop);
    assert!(refused.is_err(), "at least its import is not supported");
}

/// The function is as large as the engine accepts. It must either compile or be rejected cleanly.
#[test]
fn a_huge_function_is_compiled_or_refused() {
    let body = "(block (br_if 0 (i32.const 1)) (drop (i32.add (i32.const 1) (i32.const 2))))".repeat(20_000);
    match minimal("(;functions;)", &format!("(func {body})")) {
        Ok(backend) => assert_eq!(start(&backend, "").unwrap().version().unwrap(), "minimal 1"),
        Err(error) => assert!(matches!(error, ComponentError::Malformed(_)), "{error}"),
    }
}

/// A function that keeps 16 bytes per frame in linear memory, where languages have a stack of 1 MiB, overflows that
/// stack first, at the same depth on every CPU.
#[test]
fn the_native_stack_lasts_longer_than_the_one_in_linear_memory() {
    const DEEPEST: u32 = (1 << 20) / 16;
    let each = |text: &str| -> String { (0..8).map(|number| text.replace('#', &format!("$v{number}"))).collect() };
    let parameters = each("(param # i64)");
    let arguments = each("(i64.add (local.get #) (i64.const 1))");
    // The values are used after the call, so each frame keeps them.
    let uses = each("(global.set $sum (i64.add (global.get $sum) (local.get #)))");
    let zeroes = each("(i64.const 0)");
    let functions = format!(
        "(global $sum (mut i64) (i64.const 0))
         (func $recurse (param $left i32) {parameters}
           (if (local.get $left) (then (call $recurse (i32.sub (local.get $left) (i32.const 1)) {arguments})))
           {uses})
         (func $begin (call $recurse (i32.const {DEEPEST}) {zeroes}))
         (start $begin)"
    );
    let backend = minimal("(;functions;)", &functions).unwrap();
    on_guest_thread(move || assert_eq!(start(&backend, "").unwrap().version().unwrap(), "minimal 1"));
}

#[test]
fn initial_memories_and_tables_beyond_the_budget_are_refused() {
    let memory = minimal("\"memory\") 2)", "\"memory\") 65536)").unwrap();
    let (kind, message) = start_fault(&memory, "");
    assert_eq!(kind, GuestFault::OutOfMemory);
    assert!(message.contains("4294967296 bytes of memory and may have 16777216"), "{message}");
    let table = minimal("(table $table 1", "(table $table 5000000").unwrap();
    let (kind, message) = start_fault(&table, "");
    assert_eq!(kind, GuestFault::OutOfMemory);
    assert!(message.contains("5000000 table elements"), "{message}");
}

#[test]
fn start_functions_and_init_are_bounded() {
    let looping = minimal("(;functions;)", "(func $forever (loop (br 0))) (start $forever)").unwrap();
    assert_eq!(start_fault(&looping, "").0, GuestFault::OutOfFuel);
    assert_eq!(start_fault(&BROKEN_BACKEND, "init-loops").0, GuestFault::OutOfFuel);
    assert_eq!(start_fault(&BROKEN_BACKEND, "init-traps").0, GuestFault::Trap);
    assert_eq!(start_fault(&BROKEN_BACKEND, "init-hungry").0, GuestFault::OutOfMemory);
}

#[test]
fn endless_loops_run_out_of_fuel() {
    assert_eq!(fault_of(broken("loops").apply(&commands())).0, GuestFault::OutOfFuel);
    assert_eq!(fault_of(broken("query-loops").query(at(1), b"x")).0, GuestFault::OutOfFuel);
    let looping = minimal("(;version;)", "(loop (br 0))").unwrap();
    assert_eq!(fault_of(start(&looping, "").unwrap().version()).0, GuestFault::OutOfFuel);
}

#[test]
fn growth_beyond_the_budget_is_a_fault_that_the_guest_cannot_handle() {
    for (grow, what) in [
        ("(loop (drop (memory.grow (i32.const 1))) (br 0))", "bytes of memory"),
        ("(loop (drop (table.grow $table (ref.null func) (i32.const 1000))) (br 0))", "table elements"),
    ] {
        let backend = minimal("(;apply;)", grow).unwrap();
        let (kind, message) = fault_of(start(&backend, "").unwrap().apply(&commands()));
        assert_eq!(kind, GuestFault::OutOfMemory, "{grow}: {message}");
        assert!(message.contains(what), "{grow}: {message}");
    }
    assert_eq!(fault_of(broken("hungry").apply(&commands())).0, GuestFault::OutOfMemory);
}

#[test]
fn growth_beyond_a_maximum_of_the_component_does_not_blame_the_budget() {
    let grow = "(drop (memory.grow (i32.const 2)))";
    let text = MINIMAL.replace("\"memory\") 2)", "\"memory\") 2 3)").replace("(;apply;)", grow);
    let backend = WASM.compile(&wat::parse_str(text).unwrap()).unwrap();
    let (kind, message) = fault_of(start(&backend, "").unwrap().apply(&commands()));
    assert_eq!(kind, GuestFault::Trap);
    assert!(message.contains("built with a maximum of 196608"), "{message}");
}

#[test]
fn a_reply_that_is_too_large_names_the_limit() {
    let body = "(drop (memory.grow (i32.const 300))) (i32.store (i32.const 16) (i32.const 0))
                (i32.store (i32.const 24) (i32.const 17000000)) (i32.const 16) return";
    let budgets = Budgets { memory_bytes: 32 << 20, ..SMALL };
    let mut backend = minimal("(;query;)", body).unwrap().factory(CLUSTER, budgets).init(at(0), b"").unwrap();
    let (kind, message) = fault_of(backend.query(at(1), b"x"));
    assert_eq!(kind, GuestFault::BrokenContract);
    assert!(message.starts_with("its reply") && message.contains("16 MiB"), "{message}");
}

/// Returned values are validated.
#[test]
fn invalid_pointers_and_strings_break_the_contract() {
    let query = |body: &str| {
        let backend = minimal("(;query;)", body).unwrap();
        fault_of(start(&backend, "").unwrap().query(at(1), b"x"))
    };
    let returning = |kind: u32, pointer: u32, length: u32| {
        format!(
            "(i32.store (i32.const 16) (i32.const {kind})) (i32.store (i32.const 20) (i32.const {pointer}))
             (i32.store (i32.const 24) (i32.const {length})) (i32.const 16) return"
        )
    };
    for (body, what) in [
        ("(return (i32.const 0x7fffff00))".to_owned(), "an answer beyond memory"),
        ("(return (i32.const 17))".to_owned(), "an answer that is not aligned"),
        (returning(0, 0x7fff_0000, 8), "a reply beyond memory"),
        (returning(0, 0, u32::MAX), "a reply longer than memory"),
        (returning(7, 0, 0), "neither a reply nor a refusal"),
        ("(i32.store (i32.const 128) (i32.const 0xffffffff))".to_owned() + &returning(1, 128, 4), "not UTF-8"),
    ] {
        let (kind, message) = query(&body);
        assert_eq!(kind, GuestFault::BrokenContract, "{what}: {message}");
    }
    // The guest also returns the pointers at which its arguments are written, starting with those of `init`.
    let end = "(local.get $at))\n      (func (export \"version\")";
    let beyond = minimal(end, &end.replace("(local.get $at)", "(i32.const 0x7fffff00)")).unwrap();
    assert_eq!(start_fault(&beyond, "").0, GuestFault::BrokenContract);
    let handle = minimal("(call $new-reader (i32.const 0))", "(i32.const 77)").unwrap();
    let failed = start(&handle, "").unwrap().snapshot(at(1), 100, &mut |_| Ok(()));
    let Err(SnapshotError::Fault(fault)) = failed else { panic!("{failed:?}") };
    fault_of(Err::<(), _>(fault));
}

#[test]
fn an_answer_of_128_mib_breaks_the_contract() {
    let roomy = Budgets { memory_bytes: 512 << 20, apply_fuel: 1_000_000_000, ..SMALL };
    let mut backend = BROKEN_BACKEND.factory(CLUSTER, roomy).init(at(0), b"floods").unwrap();
    let bad = commands();
    let (good, bad) = bad.split_at(bad.len() - 1);
    backend.apply(good).unwrap();
    let (kind, message) = fault_of(backend.apply(bad));
    assert_eq!(kind, GuestFault::BrokenContract, "{message}");
}

#[test]
fn too_many_handles_are_a_fault() {
    let (kind, message) = fault_of(broken("leaks").apply(&commands()));
    assert!(matches!(kind, GuestFault::Trap | GuestFault::BrokenContract), "{kind}: {message}");
    assert!(message.contains("handle") || message.contains("resource"), "{message}");
}

#[test]
fn nans_have_the_same_bits_everywhere() {
    let outcomes = broken("nans").apply(&commands()).unwrap();
    let reply = outcomes[0].reply.clone().unwrap();
    let bits = reply.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
    assert_eq!(bits.collect::<Vec<_>>(), [0x7ff8_0000_0000_0000; 6]);
}

#[test]
fn each_kind_of_failed_snapshot_is_reported() {
    let failed = |config: &str| {
        let mut backend = broken(config);
        backend.apply(&commands()).unwrap();
        match backend.snapshot(at(BAD), 1 << 16, &mut |_| Ok(())) {
            Err(SnapshotError::Fault(fault)) => fault_of(Err::<(), _>(fault)),
            other => panic!("{config}: {other:?}"),
        }
    };
    assert_eq!(failed("snapshot-traps").0, GuestFault::Trap);
    assert_eq!(failed("snapshot-loops").0, GuestFault::OutOfFuel);
    let (kind, message) = failed("snapshot-endless");
    assert_eq!(kind, GuestFault::BrokenContract);
    assert!(message.contains("does not end"), "{message}");

    let mut empty = broken("snapshot-empty");
    empty.apply(&commands()).unwrap();
    assert_eq!(snapshot(&mut *empty, 100), Vec::<Bytes>::new());
    let refused = |config: &'static str, chunks: Vec<Bytes>| {
        let origin = Origin { version: "broken 1".to_owned(), config: config.into(), migration: None, seed: None };
        let mut chunks = chunks.into_iter();
        let restored = BROKEN_BACKEND.factory(CLUSTER, SMALL).restore(at(0), &origin, &mut || Ok(chunks.next()));
        assert!(matches!(restored, Err(StartError::Refused(_))), "{config}");
    };
    refused("snapshot-empty", Vec::new());
    refused("refuses", snapshot(&mut *broken("refuses"), 100));
}

/// A log that starts at its first entry.
struct Log(Vec<Entry>);

impl Log {
    fn genesis(config: &'static str) -> Genesis {
        let settings = Settings { budgets: SMALL, ..Settings::default() };
        Genesis { cluster: CLUSTER, component: Digest::of(BROKEN), config: config.into(), settings }
    }
}

impl ComponentSource for Log {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        NoOtherBackends.factory(component, budgets)
    }
}

impl Rebuild for Log {
    type Error = StartError;

    fn begin(&mut self) -> Result<Machine, StartError> {
        Machine::start(Self::genesis("traps"), &BROKEN_BACKEND.factory(CLUSTER, SMALL))
    }

    fn entries(&mut self, from: Index, to: Index) -> Result<Option<Vec<Entry>>, StartError> {
        Ok(Some(self.0.iter().filter(|entry| (from..=to).contains(&entry.index)).cloned().collect()))
    }
}

#[test]
fn a_command_that_traps_halfway_leaves_no_changes() {
    let entry = |index| {
        let payload = Payload::Data(Command::Write { data: "x".into() }.encode());
        Entry { term: Term(1), index: Index(index), time_ms: 0, payload }
    };
    let mut log = Log((1..=BAD + 1).map(entry).collect());
    let mut runner = Runner::new(log.begin().unwrap());
    let all = Run { entries: log.0.clone(), rulings: Rulings::default() };
    let RunOutcome { applied, died } = runner.apply(&all, &mut log).unwrap();
    let died = died.expect("the tenth command is bad");
    assert_eq!((applied.len() as u64, died.on), (BAD - 1, Index(BAD)));

    // The command added itself to the state before it trapped. Once that is undone, the next command is the tenth, and
    // fails too.
    let skip = |index, fault| (Index(index), Ruling::Skip(fault));
    let rest = log.0[BAD as usize - 1..].to_vec();
    let rulings = Rulings { rulings: vec![skip(BAD, died.fault)], ..Rulings::default() };
    let ran = runner.apply(&Run { entries: rest, rulings }, &mut log).unwrap();
    assert!(matches!(ran.applied[0].outcome, Outcome::Written(Err(_))));
    assert_eq!(ran.died.map(|died| died.on), Some(Index(BAD + 1)));
}
