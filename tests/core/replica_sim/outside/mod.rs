//! Simulates what a cluster exchanges with the outside.
//!
//! - `consumers` follow streams at any peer.
//! - `sender` stands in for the leader's node and its endpoints, a provider of webhooks, and an operator.
//! - `model` keeps every event and follows the pushes. Requests and webhooks are in the model of the service.

mod consumers;
mod model;
mod sender;

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use zraft::description::UpgradeArgument;
use zraft::machine::Machine;
use zraft::types::{Incarnation, Index};

use super::Sim;
use super::backend::command;
use super::seats::guests::TABLES;
use super::seats::outside::{FOLLOWED_TABLE, NOTICES};
use consumers::Consumer;
pub use model::{StreamModel, Summary};
use sender::Sender;

/// The versions from this one on have streams, and those of the service also have requests and webhooks.
pub const FIRST_EMITTING: u64 = 1_500;
/// The stream of the backend.
const NUMBERS: &str = "numbers";
/// Part of the refusal of an upgrade that would delete the backlog of a push.
pub const UNDELIVERED: &str = "has yet to deliver";
const CONSUMERS: usize = 3;

pub struct Outside {
    rng: ChaCha8Rng,
    consumers: [Consumer; CONSUMERS],
    sender: Sender,
}

impl Outside {
    pub fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(1);
        Self { rng, consumers: Default::default(), sender: Sender::default() }
    }
}

/// Returns the streams of a version. The first backend has its stream too, and some later ones drop it.
pub fn streams_of(runs_service: bool, version: u64) -> &'static [&'static str] {
    match version {
        FIRST_EMITTING.. if runs_service => &[NOTICES, TABLES[FOLLOWED_TABLE]],
        0 | FIRST_EMITTING.. if !runs_service && version % 8 != 7 => &[NUMBERS],
        _ => &[],
    }
}

/// Returns the argument of the upgrade to a version, with or without the consent to lose undelivered events.
pub fn argument(runs_service: bool, version: u64, consents: bool) -> Option<Bytes> {
    // The name of a table would also allow the loss of its rows.
    let drop = if consents && !runs_service { vec![NUMBERS.to_owned()] } else { Vec::new() };
    UpgradeArgument { drop, migration: Some(command(version)) }.encode()
}

impl Sim {
    pub(super) fn run_outside(&mut self) {
        (0..CONSUMERS).for_each(|consumer| self.run_consumer(consumer));
        self.run_sender();
        if !self.is_quiet() {
            self.run_provider();
            self.run_operator();
        }
    }

    /// Returns the machine of a node with its last final entry, if the node can serve consumers and senders.
    fn feed(&self, id: Incarnation) -> Option<(&Machine, Index)> {
        let node = &self.nodes[&id];
        let is_running = !self.down.contains(&id) && !self.paused.contains_key(&id);
        let is_intact = !node.is_state_lost && node.missing_backend.is_none() && node.replica.quarantine().is_none();
        // A diverged machine could have any events.
        let is_correct = !node.is_diverged && !node.is_machine_diverged;
        let machine = node.runner.machine().filter(|_| is_running && is_intact && is_correct)?;
        Some((machine, node.replica.machine().0))
    }

    /// Returns the streams that some versions of the cluster's component have.
    fn known_streams(&self) -> &'static [&'static str] {
        streams_of(self.plan.runs_service, FIRST_EMITTING)
    }
}
