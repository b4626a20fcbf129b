//! Runs a [trial](crate::trial) on a copy of the main machine, in a thread of low priority. It has no effect on its
//! cluster.

pub(crate) mod order;
pub(crate) mod schedule;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::machine::{Budget, ComponentSource as _, Factory, Sample};
use crate::server::memory::{self, MemoryGauge, Shortage};
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::common::Common;
use crate::server::workers::priority::spawn_background;
use crate::server::workers::rebuild::RebuildSource;
use crate::sys::clock::thread_cpu_time;
use crate::trial::{Scratch, Setup, Trial, TrialError};
use order::{Purpose, TrialOrder};

/// Besides an image, a trial takes about this many times the backend's memory: for an instance, and the state that it
/// writes.
const TRIAL_COPIES: u64 = 2;

/// How long a trial that was asked for waits for memory, such as that of a snapshot in progress, and how often it looks.
const MAX_ROOM_WAIT: Duration = if cfg!(test) { Duration::ZERO } else { Duration::from_secs(5) };
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl BackendHost {
    pub(crate) fn begin_trial(&mut self, common: &mut Common, mut order: TrialOrder) {
        let start = thread_cpu_time();
        let from = match order.purpose {
            Purpose::Unasked { .. } => self.spare_copy(common),
            _ => self.required_copy(common),
        };
        charge(&order, start);
        let from = match from {
            Ok(from) => from,
            Err(error) => return order.finish(Some(Err(error))),
        };

        let mut samples = self.samples.to_vec();
        for query in std::mem::take(&mut order.queries) {
            if !samples.contains(&query) {
                samples.push(query);
            }
        }

        // With a meter of its own, so that the peer's logs and statistics show only the component that serves.
        let mut source =
            RebuildSource { meter: common.source.memory.meter_for_trial(), ..common.source.in_background() };
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        let spawned = spawn_background("zraft-trial", move || {
            let start = thread_cpu_time();
            let memory = source.memory.clone();
            let result = wait_for_room(&order, &memory, writer_bytes)
                .and_then(|()| memory.bounded(|| run(&order, from, &samples, &mut source)));
            drop(source);
            charge(&order, start);
            let no_room = |shortage| Err(TrialError::NotRun(format!("too little memory for the trial: {shortage}")));
            order.finish(result.unwrap_or_else(no_room).transpose());
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "this node cannot start a thread for a trial");
        }
    }

    fn required_copy(&mut self, common: &mut Common) -> Result<MachineSource, TrialError> {
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        // Besides the writer, a trial needs an image or the new instance. Queries can get another copy afterwards.
        if common.source.memory.room_for(memory::Purpose::Required, writer_bytes + common.memory_bytes()).is_err() {
            self.drop_query_machines(common);
        }
        self.images.source(common).ok_or_else(|| TrialError::NotRun("its backend is not running".to_owned()))
    }

    /// No copy that is in use makes way for this one. It never comes from the log, whose replay could take long.
    fn spare_copy(&mut self, common: &mut Common) -> Result<MachineSource, TrialError> {
        let copies = TRIAL_COPIES + u64::from(!common.has_image());
        let has_room = self.make_optional_room(common, copies * common.memory_bytes());
        let from = if has_room { self.images.recent(common, 0) } else { None };
        from.ok_or_else(|| TrialError::NotRun("the node has no memory to spare".to_owned()))
    }
}

fn wait_for_room(order: &TrialOrder, memory: &MemoryGauge, size_bytes: u64) -> Result<(), Shortage> {
    let patience = if matches!(order.purpose, Purpose::Unasked { .. }) { Duration::ZERO } else { MAX_ROOM_WAIT };
    let deadline = Instant::now() + patience;
    loop {
        let room = memory.room_for(memory::Purpose::Required, size_bytes);
        if room.is_ok() || Instant::now() >= deadline || order.reply.is_closed() {
            return room;
        }
        std::thread::sleep(ROOM_POLL_INTERVAL);
    }
}

fn run(
    order: &TrialOrder,
    from: MachineSource,
    samples: &[Sample],
    source: &mut RebuildSource,
) -> Result<Option<Trial>, TrialError> {
    // A restored machine can take more memory than the one that will run the upgrade.
    let budget = if matches!(from, MachineSource::Image(..)) { Budget::Configured } else { Budget::Relaxed };
    let replaced = || TrialError::NotRun("a snapshot replaced the log while the state was copied".to_owned());
    let machine = from.build(source)?.ok_or_else(replaced)?;

    let budgets = machine.settings().base.budgets;
    let Factory::Backend(factory) = source.factory(machine.component(), budgets)? else { return Ok(None) };
    let memory = source.memory.clone();
    let must_yield = || matches!(order.purpose, Purpose::Unasked { .. }) && memory.is_low();
    let is_abandoned = &|| order.reply.is_closed() || must_yield();
    let scratch = Scratch::beside(&source.store.snapshots(), order.min_free_bytes);
    let setup = Setup { factory, budget, samples, scratch: &scratch, is_abandoned };

    let Purpose::Upgrade { component, migration } = &order.purpose else {
        return setup.try_hand_over(machine).map(Some);
    };
    match source.factory(*component, budgets)? {
        Factory::Backend(next) if *component != machine.component() => {
            setup.try_upgrade(machine, next, migration.clone()).map(Some)
        }
        _ => Ok(None),
    }
}

/// Counts the CPU time of this thread since `start`.
fn charge(order: &TrialOrder, start: Duration) {
    if let Purpose::Unasked { spent_us } = &order.purpose {
        spent_us.fetch_add(thread_cpu_time().saturating_sub(start).as_micros() as u64, Ordering::Relaxed);
    }
}
