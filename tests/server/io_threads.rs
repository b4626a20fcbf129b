//! Nodes with several I/O threads, which a small machine does not get by default. The chaos tests have them too.

use tokio::task::JoinSet;
use zraft::client::{Kv, LightSession};

use crate::harness::{Nodes, runtime, until};
use crate::http::get;
use crate::load::put_surely;

const CLIENTS: u8 = 12;

fn start(nodes: &mut Nodes, number: usize) {
    nodes.start_node_with(number, &format!("io_threads = 3\nhttp_addr = '{}'", nodes.address(number)));
}

/// Each client writes and reads its own key, on a connection of its own.
fn write_and_read(nodes: &Nodes, value: u8) {
    runtime().block_on(async {
        let mut clients = JoinSet::new();
        for key in 0..CLIENTS {
            let kv = Kv::new(LightSession::new(nodes.client(), nodes.peers("kv")));
            clients.spawn(async move {
                put_surely(&kv, [key], vec![value]).await;
                assert_eq!(kv.get([key]).await.unwrap().unwrap().value, [value]);
            });
        }
        clients.join_all().await;
    });
}

#[test]
fn clients_are_served_across_a_kill_and_a_stop_and_each_thread_reports_its_work() {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| start(&mut nodes, number));
    nodes.create("kv", "kv", &[]);
    write_and_read(&nodes, 1);

    let killed = nodes.leader("kv");
    nodes.kill(killed);
    write_and_read(&nodes, 2);
    start(&mut nodes, killed);
    nodes.until_equal("kv");

    let leader = nodes.leader("kv");
    let threads = ["event_loop", "network", "io", "log_writer"];
    let series = threads.map(|thread| format!("zraft_thread_busy_seconds_total{{thread=\"{thread}\"}} "));
    for name in series.iter().map(String::as_str).chain(["zraft_cluster_apply_seconds_total{cluster=\"kv\"} "]) {
        until(name, || {
            let metrics = get(nodes.address(leader).as_str(), "/metrics").body;
            metrics.lines().filter_map(|line| line.strip_prefix(name)).any(|value| value.parse::<f64>().unwrap() > 0.0)
        });
    }

    assert!(nodes.terminate(leader));
    write_and_read(&nodes, 3);
    assert!((0..3).all(|number| !nodes.log(number).contains("panicked")));
}
