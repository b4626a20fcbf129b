//! Measures how the cost of a write grows with the state, compared with the same code running natively.

use zraft::machine::{BackendFactory, Budget, Moment};
use zraft::wasm::WasmFactory;
use zraft_test_support::judge::judge;

use super::calls::{commands, fill, puts};
use super::native::NativeFactory;

/// The number of keys in a small state and in a 1 GB state.
const KEYS: [usize; 2] = [1_000, 4_000_000];
const VALUE_BYTES: usize = 240;
const BATCH: usize = 128;

/// Maximum growth of the cost in a component, as a multiple of its growth in native code.
const MOST_OF_NATIVE: f64 = 1.15;

/// Runs the benchmark, prints the table, and returns whether the target is met.
pub fn measure(component: &WasmFactory) -> bool {
    println!("\nPuts of {VALUE_BYTES} bytes with a small state and with one of 1 GB, in ns each.\n");
    println!("   keys  call          | native  component | component/native");
    let [small, large] = KEYS.map(|keys| {
        let mut sides =
            [NativeFactory.init(Moment::default(), b"").unwrap(), component.init(Moment::default(), b"").unwrap()];
        for side in &mut sides {
            // With small values, the per-entry overhead pushes the state over the configured memory budget.
            side.set_budget(Budget::Relaxed);
            fill(side.as_mut(), keys, VALUE_BYTES);
        }
        puts(keys, BATCH, &commands(keys, VALUE_BYTES), &mut sides)
    });
    println!();
    let target = format!("growth of a put's cost from a small state to 1 GB / native growth: at most {MOST_OF_NATIVE}");
    judge(&target, large / small, "", large / small <= MOST_OF_NATIVE)
}
