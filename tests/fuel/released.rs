//! Components of 0.4.0, as its compilers and SDKs built them.

use std::io::Read as _;
use std::sync::Arc;

use flate2::read::GzDecoder;
use serde_json::json;
use zraft::machine::{BackendCommand, BackendFactory as _, Moment};
use zraft::settings::Budgets;
use zraft::types::ClusterId;
use zraft::wasm::{Meter, Wasm, with_script};
use zraft_test_support::components::cache_dir;

use crate::replica::{Replica, on_guest_thread};
use crate::{LEVEL, metered_call, with_service};

/// More timers than one entry runs.
const HOLDS: u64 = 600;

/// What `seats` uses when many holds expire at once.
#[derive(Debug, PartialEq)]
struct Burst {
    /// The fuel of the first call.
    first_call: u64,
    /// The fuel of all calls that set a timer.
    holds: u64,
    /// The number of timers that each entry runs, and their fuel.
    entries: Vec<(u64, u64)>,
}

#[test]
fn a_burst_of_timers_in_rust() {
    on_guest_thread(|| {
        let seats = unpack(include_bytes!("0.4.0/seats.wasm.gz"));
        let expected =
            Burst { first_call: 11_999, holds: 22_991_195, entries: vec![(395, 10_530_284), (205, 5_452_328)] };
        assert_eq!(with_service(&seats, burst), expected);
    });
}

#[test]
fn a_burst_of_timers_in_typescript() {
    on_guest_thread(|| {
        let script = String::from_utf8(unpack(include_bytes!("0.4.0/seats.js.gz"))).unwrap();
        let seats = with_script(&unpack(include_bytes!("0.4.0/quickjs.wasm.gz")), &script);
        let expected = Burst {
            first_call: 49_852,
            holds: 84_678_683,
            entries: vec![(256, 24_505_216), (256, 24_495_464), (88, 8_304_472)],
        };
        assert_eq!(with_service(&seats, burst), expected);
    });
}

#[test]
fn the_calls_of_a_backend() {
    on_guest_thread(|| {
        let wasm = Wasm::in_process(cache_dir()).unwrap();
        let counter = wasm.compile(&unpack(include_bytes!("0.4.0/counter.wasm.gz"))).unwrap();
        let meter = Arc::<Meter>::default();
        let factory = counter.factory(ClusterId(1), Budgets::default()).metered(Arc::clone(&meter));
        let at = Moment { index: 1, time_ms: 1 };

        let mut backend = factory.init(at, b"").unwrap();
        let init_fuel = meter.take().chunk_fuel;

        backend.set_level(LEVEL);
        backend.apply(&[BackendCommand { at, session: None, caller: None, data: "42".into() }]).unwrap();
        assert_eq!(backend.query(at, b"null").unwrap().reply.unwrap(), "42");
        backend.snapshot(at, 1024, &mut |_| Ok(())).unwrap();

        let used = meter.take();
        assert_eq!([init_fuel, used.apply_fuel, used.query_fuel, used.chunk_fuel], [547, 3525, 2090, 712]);
    });
}

fn burst(replica: &mut Replica) -> Burst {
    let mut fuel_of = |function, seats: u64| {
        let (fuel, outcome) = metered_call(replica, function, &json!(["concert", seats]));
        outcome.unwrap().unwrap();
        fuel
    };
    let first_call = fuel_of("set-capacity", HOLDS);
    let holds = (0..HOLDS).map(|_| fuel_of("hold", 1)).sum();

    let mut entries = Vec::new();
    let mut released = 0;
    replica.at.time_ms = replica.service.next_deadline_ms().unwrap();
    while released < HOLDS {
        let before = replica.meter.total_fuel();
        let at = replica.next_entry();
        replica.service.advance_time(at).unwrap();
        let fuel = replica.meter.total_fuel() - before;

        let free = replica.call("free", &json!(["concert"])).unwrap().unwrap().as_u64().unwrap();
        assert!(free > released, "an entry has run no timer");
        entries.push((free - released, fuel));
        released = free;
    }
    Burst { first_call, holds, entries }
}

fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    bytes
}
