//! Tests that reads are linearizable at every peer.

use crate::harness::{Nodes, until_some};

#[test]
fn a_frozen_leader_or_follower_that_resumes_gives_no_old_answer() {
    let nodes = Nodes::start(3);
    nodes.create("counter", "counter", &[]);

    for offset in [0, 1] {
        let frozen = (nodes.leader("counter") + offset) % 3;
        let others = nodes.list("counter", &[(frozen + 1) % 3, (frozen + 2) % 3]);
        nodes.pause(frozen);
        // An attempt that is redirected to the frozen node times out.
        let write = || Some(nodes.zraft(&["write", &others, "1"])).filter(|output| output.status.success());
        let sum = String::from_utf8(until_some("the others take a write", write).stdout).unwrap();

        nodes.resume(frozen);
        assert_eq!(nodes.run_ok(&["query", &nodes.list("counter", &[frozen]), "null"]), sum.trim_end());
    }
}
