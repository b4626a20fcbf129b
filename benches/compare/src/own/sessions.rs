//! Measures the cost of exactly-once writes.

use super::{TURNS, us, warm_up_cluster, writes};
use crate::DURATION;
use crate::table::median;
use crate::zraft_nodes::{FIRST, Zraft};

const CLIENTS: [usize; 3] = [64, 256, 1024];

pub fn measure(zraft: &Zraft) {
    warm_up_cluster(zraft, FIRST);
    for clients in CLIENTS {
        let plan = writes(clients, DURATION);
        let drive = |has_sessions| {
            let (measured, cpu_time) = zraft.drive_and_time(vec![zraft.peers(FIRST)], has_sessions, &plan);
            [measured.throughput(), us(cpu_time) / measured.writes.count() as f64]
        };
        let turns: Vec<_> = (0..TURNS).map(|_| [false, true].map(drive)).collect();
        let of = |kind: usize, part: usize| median(turns.iter().map(|turn| turn[kind][part]).collect());
        let [light, exact] = [0, 1].map(|kind| [of(kind, 0), of(kind, 1)]);
        let [ratio, cost] = [0, 1].map(|part| median(turns.iter().map(|turn| turn[1][part] / turn[0][part]).collect()));
        println!(
            "writes of {clients} clients: {:.0} a second through light sessions, {:.0} through sessions, ratio {ratio:.2}; \
             CPU time for each {:.1} and {:.1} us, ratio {cost:.2}",
            light[0], exact[0], light[1], exact[1],
        );
    }
}
