//! The router's rules: the active disturbances, each with its paths and a count of affected packets.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

/// A source place and a destination place. Nodes are numbered first, then the clients, then a node's clone.
pub type Path = (usize, usize);

/// The effect of a disturbance on a packet.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// Only counts packets.
    Watch,
    /// Drops all packets.
    Cut,
    /// Drops some packets.
    Lose { percent: u32 },
    /// Delays all packets by `by` plus a random amount up to `jitter`.
    Delay { by: Duration, jitter: Duration },
    /// Delays some packets, so that later ones overtake them.
    HoldBack { percent: u32, by: Duration },
    /// Duplicates some packets. The copy follows after a delay of up to `within`.
    Repeat { percent: u32, within: Duration },
}

/// An effect on some paths.
pub struct Disturbance {
    effect: Effect,
    paths: Vec<Path>,
    /// The number of affected packets. [`Effect::HoldBack`] counts only packets that were overtaken.
    affected: AtomicU64,
}

impl Disturbance {
    /// Returns the number of packets affected so far.
    pub fn affected(&self) -> u64 {
        self.affected.load(Ordering::Relaxed)
    }

    pub fn count_packet(&self) {
        self.affected.fetch_add(1, Ordering::Relaxed);
    }
}

/// The router's decision for one packet.
#[derive(Default)]
pub struct Decision {
    /// The delay of each copy to deliver. If this is empty, the packet is dropped.
    pub copies: Vec<Duration>,
    /// The disturbance that holds the packet back. It counts the packet if another overtakes it.
    pub held_by: Option<Arc<Disturbance>>,
}

/// All active disturbances.
pub struct Rules {
    nodes: usize,
    disturbances: Mutex<Vec<Arc<Disturbance>>>,
}

impl Rules {
    /// Creates rules without disturbances for `nodes` nodes and the clients.
    pub fn new(nodes: usize) -> Self {
        Self { nodes, disturbances: Mutex::default() }
    }

    /// Returns the place of the clients.
    pub fn clients(&self) -> usize {
        self.nodes
    }

    /// Returns the place of a node's clone.
    pub fn clone_of_node(&self) -> usize {
        self.nodes + 1
    }

    /// Returns all paths.
    pub fn everywhere(&self) -> Vec<Path> {
        let places = self.nodes + 2;
        let all = (0..places).flat_map(|from| (0..places).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to).collect()
    }

    /// Disturbs `paths` until the result is passed to [`Rules::stop`].
    pub fn begin(&self, effect: Effect, paths: Vec<Path>) -> Arc<Disturbance> {
        let disturbance = Arc::new(Disturbance { effect, paths, affected: AtomicU64::new(0) });
        self.lock().push(Arc::clone(&disturbance));
        disturbance
    }

    /// Ends a disturbance.
    pub fn stop(&self, disturbance: &Arc<Disturbance>) {
        self.lock().retain(|other| !Arc::ptr_eq(other, disturbance));
    }

    /// Decides what to do with a packet.
    pub fn decide(&self, path: Path, random: &mut ChaCha8Rng) -> Decision {
        let mut decision = Decision { copies: vec![Duration::ZERO], held_by: None };
        for disturbance in self.lock().iter().filter(|disturbance| disturbance.paths.contains(&path)) {
            let mut hits = |percent| random.random_range(0..100) < percent;
            match disturbance.effect {
                Effect::Watch => {}
                Effect::Cut => decision.copies.clear(),
                Effect::Lose { percent } if hits(percent) => decision.copies.clear(),
                Effect::Delay { by, jitter } => {
                    let delay = by + jitter.mul_f64(random.random());
                    decision.copies.iter_mut().for_each(|copy| *copy += delay);
                }
                Effect::HoldBack { percent, by } if hits(percent) => {
                    decision.copies.iter_mut().for_each(|copy| *copy += by);
                    decision.held_by = Some(Arc::clone(disturbance));
                    continue;
                }
                Effect::Repeat { percent, within } if hits(percent) => {
                    decision.copies.push(within.mul_f64(random.random()));
                }
                Effect::Lose { .. } | Effect::HoldBack { .. } | Effect::Repeat { .. } => continue,
            }
            disturbance.count_packet();
            if decision.copies.is_empty() {
                break;
            }
        }
        decision
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<Disturbance>>> {
        self.disturbances.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
