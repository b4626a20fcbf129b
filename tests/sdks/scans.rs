//! Scans follow the writes of their own call. The SDKs test that against their test stores, and this against the host.

use serde_json::json;
use zraft::machine::Caller;

use crate::replica::{Replica, compile, on_guest_thread};

const CATALOG: &[u8] = include_bytes!("../components/catalog-grouped.wasm");

#[test]
fn a_rust_scan_of_an_index_follows_raw_writes() {
    on_guest_thread(|| {
        let mut replica = Replica::new(&compile(CATALOG).unwrap());
        // Item N costs N, and is in group N % 1000. The scan reads the last ones only after the writes.
        replica.call("fill", &json!([0, 100])).unwrap().unwrap();
        replica.call("fill", &json!([1002, 1])).unwrap().unwrap();

        let moved_ahead = [0, 90];
        let deleted = [1, 500];
        let changed_in_its_group = [2, 1002];
        let added = [200, 95];
        let seen = replica.call("scan-and-copy", &json!([[moved_ahead, deleted, changed_in_its_group, added]]));

        let mut expected = vec![[0, 0], [2, 1002], [1002, 1002]];
        expected.extend((3..100).map(|id| [id, id]));
        assert_eq!(seen, Ok(Ok(json!(expected))));
        for (group, count) in [(0, 0), (1, 0), (2, 2), (90, 2), (95, 2)] {
            let counted = replica.query_as(&Caller::default(), "by-group", &json!([group]));
            assert_eq!(counted, Ok(Ok(json!(count))), "group {group}");
        }
    });
}
