//! Compares writes to many clusters on the same nodes with writes to one.

use zraft::load::Plan;

use super::{Clusters, Compared, compare, drive};
use crate::KEYS;
use crate::zraft_nodes::{FIRST, Zraft};

const CLUSTERS: usize = 64;

/// The total number of clients. With 256, each of the 64 clusters has four, so its batches have at most four writes.
const CLIENTS: [usize; 2] = [256, 1024];

/// Creates all clusters.
pub fn create(zraft: &Zraft) -> Clusters {
    let names: Vec<_> = (0..CLUSTERS).map(|number| format!("many-{number}")).collect();
    names.iter().for_each(|name| zraft.create(name, "kv"));
    names.iter().map(|name| zraft.peers(name)).collect()
}

pub fn measure(zraft: &Zraft) {
    let many = create(zraft);
    // First spread the single cluster's number of keys over all clusters, then give each cluster that many.
    for (clients, keys) in CLIENTS.into_iter().flat_map(|clients| [(clients, KEYS / CLUSTERS as u64), (clients, KEYS)])
    {
        let Compared { first: one, second: all, ratio } = compare(
            clients,
            |plan| drive(zraft, vec![zraft.peers(FIRST)], plan),
            |plan| drive(zraft, many.clone(), &Plan { keys, ..plan.clone() }),
        );
        println!(
            "writes of {clients} clients: {one:.0} a second to one cluster of {KEYS} keys, {all:.0} to {CLUSTERS} of {keys}: ratio {ratio:.2}"
        );
    }
}
