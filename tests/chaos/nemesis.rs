//! Executes the plan: up to two faults at a time, and each kind at least once. Fails if a node exits unexpectedly.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{JoinError, JoinSet};
use zraft_test_support::chaos::plan::{Kind, MAX_AT_ONCE, Plan, Planned};
use zraft_test_support::chaos::timeline::FaultRecord;

use crate::faults::{self, AppliedFault, FaultResult};
use crate::world::World;

/// The interval between checks of the nodes.
const WATCH: Duration = Duration::from_millis(100);
/// A run can be extended to this multiple of its planned length so that every kind of fault has an effect.
const MAX_TIMES_LONGER: u32 = 5;

/// Injects the faults of a run.
pub struct Nemesis {
    world: Rc<World>,
    plan: Plan,
    start: Instant,
    /// The kinds that have had no effect yet.
    missing: BTreeSet<Kind>,
    records: Vec<FaultRecord>,
    running: JoinSet<(Planned, Duration, FaultResult)>,
    active: Vec<Kind>,
    /// There are [`MAX_AT_ONCE`] slots for faults. After a fault ends, its slot stays empty until the time stored here.
    pauses: Vec<Instant>,
}

impl Nemesis {
    /// `required` lists the kinds of faults that must have an effect. Recorded times are relative to `start`.
    pub fn new(world: Rc<World>, plan: Plan, required: &[Kind], start: Instant) -> Self {
        let missing = required.iter().copied().collect();
        let (records, running, active) = (Vec::new(), JoinSet::new(), Vec::new());
        Self { world, plan, start, missing, records, running, active, pauses: Vec::new() }
    }

    /// Injects faults for `length`, or longer if some kind has had no effect yet. Returns once everything is repaired,
    /// or with an error as soon as something goes wrong that no fault explains. The records are returned in both cases.
    pub async fn run(mut self, length: Duration) -> (Vec<FaultRecord>, Result<(), String>) {
        let result = self.carry_out(length).await;
        // Cancel the faults that are still running.
        self.running.shutdown().await;
        (self.records, result)
    }

    async fn carry_out(&mut self, length: Duration) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let took = begin.elapsed();
            let is_over = took >= length && (self.missing.is_empty() || took >= length * MAX_TIMES_LONGER);
            if is_over && self.running.is_empty() {
                return Ok(());
            }
            if !is_over {
                self.start_next();
            }
            tokio::select! {
                Some(joined) = self.running.join_next() => self.record(joined)?,
                () = tokio::time::sleep(WATCH) => {}
            }
            self.world.nodes.ended_unexpectedly()?;
        }
    }

    fn start_next(&mut self) {
        let now = Instant::now();
        self.pauses.retain(|until| *until > now);
        if self.active.len() + self.pauses.len() >= MAX_AT_ONCE {
            return;
        }
        let Some(planned) = self.plan.next(&self.active) else { return };
        self.active.push(planned.kind);
        let (world, from) = (Rc::clone(&self.world), self.start.elapsed());
        self.running.spawn_local(async move {
            let result = faults::apply(&world, &planned).await;
            (planned, from, result)
        });
    }

    fn record(&mut self, joined: Result<(Planned, Duration, FaultResult), JoinError>) -> Result<(), String> {
        let (planned, from, result) = joined.map_err(|error| format!("the harness has failed: {error}"))?;
        let (kind, to) = (planned.kind, self.start.elapsed());
        self.active.retain(|active| *active != kind);
        self.pauses.push(Instant::now() + planned.pause);
        let applied = match result {
            Ok(applied) => applied,
            Err(error) => {
                let (nodes, proof) = (Vec::new(), String::new());
                self.records.push(FaultRecord { kind: kind.name(), nodes, from, to, proof });
                return Err(format!("{}: {error}", kind.name()));
            }
        };
        let Some(AppliedFault { nodes, proof }) = applied else {
            self.plan.again(kind);
            return Ok(());
        };
        let effect = if proof.is_empty() { "had no effect" } else { &proof };
        println!("{:7.1} to {:5.1} s  {:17} {effect}", from.as_secs_f32(), to.as_secs_f32(), kind.name());
        if !proof.is_empty() {
            self.missing.remove(&kind);
        } else if self.missing.contains(&kind) {
            self.plan.again(kind);
        }
        self.records.push(FaultRecord { kind: kind.name(), nodes, from, to, proof });
        Ok(())
    }
}
