//! Tests that no client loses a request when nodes are stopped with SIGTERM.

use crate::harness::Nodes;
use crate::load::Load;

#[test]
fn leaders_are_restarted_one_after_another_under_load_without_a_lost_request() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let load = Load::start(&nodes);
    for _ in 0..3 {
        load.until_answered(500);
        let leader = nodes.leader("kv");
        assert!(nodes.terminate(leader), "{}", nodes.log(leader));
        load.until_answered(500);
        nodes.start_node(leader);
        nodes.leader("kv");
    }
    let (answered, longest) = load.end(&nodes);
    println!("of {answered} requests the longest took {longest:?}");
    nodes.until_equal("kv");
}

#[test]
fn nodes_that_stop_together_do_not_trade_leadership() {
    let mut nodes = Nodes::start(3);
    // Each node then has a cluster to hand over.
    let names = ["a", "b", "c"];
    for (number, name) in names.into_iter().enumerate() {
        nodes.create(name, "kv", &[]);
        nodes.run_ok(&["transfer", &nodes.list(name, &[0, 1, 2]), "--to", &nodes.list(name, &[number])]);
    }
    let terms = |nodes: &Nodes| {
        let term = |name| nodes.status_of(&nodes.peers(name)[0])["term"].as_u64().unwrap();
        names.into_iter().map(term).collect::<Vec<_>>()
    };
    let before = terms(&nodes);

    (0..3).for_each(|number| nodes.signal(number, "-TERM"));
    (0..3).for_each(|number| assert!(nodes.wait_for_end(number).success()));
    for number in 0..3 {
        assert!(!nodes.log(number).contains("no other node has taken over"), "{}", nodes.log(number));
    }

    // Alone, a node enters no further term. The nodes that stop last can each have taken over once.
    nodes.start_node(0);
    let after = terms(&nodes);
    assert!(before.iter().zip(&after).all(|(before, after)| *after <= before + 2), "{before:?}, then {after:?}");
}
