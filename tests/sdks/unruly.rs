//! Interpreters keep the promises of services: calls are deterministic, share nothing, and fail alone.

use std::collections::BTreeSet;

use serde_json::json;

use crate::languages::{Language, read};
use crate::replica::{Replica, compile, on_guest_thread};

/// Makes the same calls in a replica that rolls back and in one that does not. They must agree to the unit of fuel.
fn check(language: Language, (source, file): (&'static str, &'static str), recursion: &'static str) {
    on_guest_thread(move || {
        let service = compile(&language.component("unruly")).unwrap();
        let mut replicas = [Replica::new(&service), Replica::new(&service.without_rollback())];
        let mut call = |function: &str| {
            let [one, other] = replicas.each_mut().map(|replica| {
                replica.wait(1);
                (replica.call(function, &json!([])), replica.meter.total_fuel())
            });
            assert_eq!(one, other, "{function}");
            one.0
        };

        let draws: Vec<_> = (0..4).map(|_| call("draw").unwrap().unwrap()).collect();
        for source in 0..5 {
            let distinct: BTreeSet<_> = draws.iter().map(|draw| draw[source].as_str().unwrap()).collect();
            assert_eq!(distinct.len(), draws.len(), "{draws:?}");
        }
        assert!(draws[0][3].as_str().unwrap().starts_with("1780000000001"), "{draws:?}");

        let text = String::from_utf8(read(source)).unwrap();
        let line = 1 + text.lines().position(|line| line.contains("on purpose")).unwrap();
        let place = format!("trap: {file}:{line}: ");
        let failures =
            [("spin", "(out of fuel): "), ("recurse", recursion), ("hoard", "out of memory: "), ("crash", &place)];
        for (function, expected) in failures {
            let reason = call(function).unwrap_err();
            assert!(reason.contains(expected), "{function}: {reason}");
            // Only fuel depends on the engine, and so needs a leader's verdict.
            assert_eq!(reason.starts_with("fault"), function == "spin", "{function}: {reason}");
            assert_eq!([(); 3].map(|()| call("count")), [(); 3].map(|()| Ok(Ok(json!(1)))));
        }

        // Not even a call that logs costs the instance.
        let fresh = |replica: &Replica| replica.meter.fresh_calls();
        let before = fresh(&replicas[0]);
        (0..20).for_each(|turn| assert!(replicas[0].call(["talk", "draw"][turn % 2], &json!([])).is_ok()));
        assert!(fresh(&replicas[0]) <= before + 2, "{} fresh instances", fresh(&replicas[0]) - before);
    });
}

#[test]
fn typescript_cannot_disturb_its_replicas() {
    check(
        Language::TypeScript,
        ("guests/sdks/typescript/examples/unruly.ts", "unruly.ts"),
        "RangeError: Maximum call stack size exceeded",
    );
}

#[test]
#[ignore = "needs ZRAFT_PYTHON_SERVICES"]
fn python_cannot_disturb_its_replicas() {
    check(Language::Python, ("guests/sdks/python/examples/unruly.py", "service.py"), "RecursionError");
}
