//! Compares the two ways for random modules: their globals, data, start functions and code all vary.

use super::*;

const CALLS_PER_MODULE: usize = 60;
const FUNCTIONS: usize = 6;

/// Each type of global, with instructions that turn an `i64` into it and back.
const TYPES: [(&str, &str, &str, &str); 5] = [
    ("i32", "i32.const 3", "i32.wrap_i64", "i64.extend_i32_u"),
    ("i64", "i64.const 4", "", ""),
    ("f32", "f32.const 5", "f32.convert_i64_u", "i64.trunc_sat_f32_u"),
    ("f64", "f64.const 6", "f64.convert_i64_u", "i64.trunc_sat_f64_u"),
    ("v128", "v128.const i64x2 7 8", "i64x2.splat", "i64x2.extract_lane 1"),
];

/// Writes a random module. Its code keeps a sum of all that it reads in the local `$sum`.
struct Generator {
    rng: ChaCha12Rng,
    pages: u32,
    /// The type of each global, as an index of [`TYPES`].
    globals: Vec<usize>,
    /// The code uses few addresses, so that it often reads what other calls have written.
    addresses: Vec<u32>,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let pages = rng.random_range(1..20);
        let globals = (0..rng.random_range(0..6)).map(|_| rng.random_range(0..TYPES.len())).collect();
        let mut addresses: Vec<u32> = (0..8).map(|_| rng.random_range(0..(pages << 16) - 8)).collect();
        // The ends of the memory, and a value that spans two pages.
        addresses.extend([0, (pages << 16) - 8, 4092]);
        Self { rng, pages, globals, addresses }
    }

    fn component(&mut self) -> Vec<u8> {
        let mut items = format!(r#"(memory (export "memory") {}) (data $passive "12345678")"#, self.pages);
        for (ty, initial, ..) in self.globals.iter().map(|ty| TYPES[*ty]) {
            items += &format!("(global (mut {ty}) ({initial}))");
        }
        for _ in 0..self.rng.random_range(0..4) {
            items += &format!(r#"(data (i32.const {}) "initial!")"#, self.address());
        }
        // The first function is the start, if there is one. It never fails.
        for number in 0..FUNCTIONS {
            let code: String = (0..self.rng.random_range(1..12)).map(|_| self.statement(number > 0)).collect();
            items += &format!("(func $f{number} (param $sum i64) (result i64) {code} local.get $sum)");
        }
        let names: String = (0..FUNCTIONS).map(|number| format!(" $f{number}")).collect();
        items += &format!("(table funcref (elem{names}))");
        if self.rng.random() {
            items += "(func $start (drop (call $f0 (i64.const 9)))) (start $start)";
        }
        let function = format!("(i32.rem_u (local.get $number) (i32.const {FUNCTIONS}))");
        runner(
            &items,
            &format!("(call_indirect (param i64) (result i64) (i64.extend_i32_u (local.get $number)) {function})"),
        )
    }

    fn address(&mut self) -> u32 {
        self.addresses[self.rng.random_range(0..self.addresses.len())]
    }

    fn statement(&mut self, may_fail: bool) -> String {
        let add = |value: &str| format!("{value} local.get $sum i64.const 31 i64.mul i64.add local.set $sum ");
        let sometimes =
            |code: &str| format!("(if (i64.eqz (i64.rem_u (local.get $sum) (i64.const 7))) (then {code})) ");
        let (at, other) = (self.address(), self.address());
        let length = self.rng.random_range(0..20_000).min((self.pages << 16) - at.max(other));
        let global = self.rng.random_range(0..self.globals.len().max(1));
        match (self.rng.random_range(0..20), self.globals.get(global).map(|ty| TYPES[*ty])) {
            (0..2, Some((_, _, _, to_i64))) => add(&format!("global.get {global} {to_i64}")),
            (2..4, Some((_, _, from_i64, _))) => format!("local.get $sum {from_i64} global.set {global} "),
            (4..8, _) => format!("(i64.store (i32.const {at}) (local.get $sum)) "),
            (8, _) => format!("(memory.fill (i32.const {at}) (i32.wrap_i64 (local.get $sum)) (i32.const {length})) "),
            (9, _) => format!("(memory.copy (i32.const {at}) (i32.const {other}) (i32.const {length})) "),
            (10, _) => format!("(memory.init $passive (i32.const {at}) (i32.const 0) (i32.const 8)) "),
            (11, _) => add("memory.size i64.extend_i32_u"),
            (12, _) if !may_fail => "(drop (memory.grow (i32.const 1))) ".to_owned(),
            (12, _) => sometimes("(drop (memory.grow (i32.const 1)))"),
            (13, _) if may_fail => sometimes("unreachable"),
            (14, _) if may_fail => sometimes(&add(&format!("(i64.load (i32.const {}))", self.pages << 16))),
            _ => add(&format!("(i64.load (i32.const {at}))")),
        }
    }
}

#[test]
fn generated_modules_behave_the_same_in_both_ways() {
    on_guest_thread(|| {
        let cache = tempfile::tempdir().unwrap();
        let wasm = Wasm::in_process(cache.path()).unwrap();
        for seed in 0..from_environment("ROLLBACK_MODULES", 30) {
            println!("seed {seed}");
            let mut generator = Generator::new(seed);
            let mut pair = Pair::in_engine(&wasm, &generator.component());
            (0..CALLS_PER_MODULE).for_each(|_| drop(pair.command("run", &[generator.rng.random()])));
            assert!(pair.meter.rolled_back_calls() > 0);
        }
    });
}
