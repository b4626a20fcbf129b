//! An import stores nothing that the service cannot read.

use serde_json::{Value as Json, json};
use zraft::protocol::{Condition, ImportBatch, ImportItem, Imported};

use crate::languages::Language;
use crate::replica::{Replica, compile, on_guest_thread};

#[test]
fn typescript_refuses_keys_and_timers_that_do_not_fit_its_numbers() {
    on_guest_thread(|| {
        let service = compile(&Language::TypeScript.component("seats")).unwrap();
        let mut replica = Replica::new(&service);
        let mut import = |lines: &[Json]| {
            let description = service.description().unwrap();
            let item = |line| ImportItem::new(description.item_from_json(line).unwrap(), Condition::Always);
            let batch = ImportBatch { items: lines.iter().map(item).collect(), ..ImportBatch::default() };
            let at = replica.next_entry();
            replica.service.import(at, batch).unwrap().0
        };

        let hold = json!({ "event": "gig", "seats": 1, "until_ms": 1 });
        let row = |key: u64| json!({ "table": "holds", "key": key, "row": hold });
        let timer = |data: u64| json!({ "timer": format!("hold/{data}"), "at_ms": 1, "data": data });
        let largest = (1 << 53) - 1;

        for unreadable in [row(largest + 1), timer(largest + 1)] {
            let imported = import(&[row(1), timer(1), unreadable]);
            let Imported::Refused { item: Some(2), reason } = &imported else { panic!("{imported:?}") };
            assert!(reason.starts_with("the service cannot read it"), "{reason}");
        }
        assert!(matches!(import(&[row(largest), timer(largest)]), Imported::Done { skipped_count: 0, .. }));
    });
}
