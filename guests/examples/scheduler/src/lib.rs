//! A job scheduler with priorities, leases and retries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use scheduler_api::{Error, Job, Lease, NewJob, Scheduler, SchedulerApi, Stats, Status};
use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Ephemeral, Session, Timers};

/// The longest delay or lease.
const MAX_MS: u64 = 86_400_000;
const RETRY_MS: u64 = 200;
const MAX_JOBS_PER_CALL: usize = 100;
const MAX_REASON_CHARS: usize = 200;

/// What a job takes beside its texts, with its indexes and the reason of its death.
const JOB_BYTES: usize = 1_200;

#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = SchedulerApi, version = "scheduler 1", timers)]
pub struct Jobs {
    jobs: BTreeMap<u64, Job>,
    /// The waiting jobs of each queue, the most urgent first.
    ready: BTreeSet<(String, Reverse<u8>, u64)>,
    /// The delayed and the running jobs, by the end of their delay or lease.
    deadlines: BTreeSet<(u64, u64)>,
    finished: BTreeSet<u64>,
    #[backend(on_end = Self::worker_has_gone)]
    workers: Ephemeral<String, Worker>,
    paused: BTreeSet<String>,
    size_bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct Worker {
    queues: Vec<String>,
    jobs: BTreeSet<u64>,
}

impl Scheduler for Jobs {
    fn register(&mut self, worker: String, queues: Vec<String>, session: Session) -> Result<(), Error> {
        if self.workers.contains_key(&worker) {
            return Err(Error::NameTaken);
        }
        self.workers.insert(session, worker, Worker { queues, jobs: BTreeSet::new() });
        Ok(())
    }

    fn submit(&mut self, job: NewJob, delay_ms: Option<u64>, at: &mut Apply) -> Result<u64, Error> {
        let status = match delay_ms {
            Some(delay_ms) => Status::Delayed { until_ms: deadline(delay_ms, at)? },
            None => Status::Waiting,
        };
        let NewJob { queue, payload, priority, attempts } = job;
        let job = Job { queue, payload, priority, attempts_left: attempts, status };
        if self.size_bytes + size_bytes(&job) > at.max_state_bytes() {
            return Err(Error::Full);
        }

        self.put(at.index(), job);
        Ok(at.index())
    }

    fn claim(&mut self, worker: String, lease_ms: u64, at: &mut Apply) -> Result<Option<Lease>, Error> {
        let until_ms = deadline(lease_ms, at)?;
        let queues = &self.workers.get(&worker).ok_or(Error::NotRegistered)?.queues;
        let open = queues.iter().filter(|queue| !self.paused.contains(*queue));
        let Some((_, id)) = open.filter_map(|queue| self.ready_in(queue).next()).min() else { return Ok(None) };

        let mut job = self.take(id);
        job.attempts_left = job.attempts_left.saturating_sub(1);
        job.status = Status::Running { worker, token: at.index(), until_ms };
        let lease = Lease { job: id, token: at.index(), payload: job.payload.clone() };
        self.put(id, job);
        Ok(Some(lease))
    }

    fn extend(&mut self, job: u64, token: u64, lease_ms: u64, at: &mut Apply) -> Result<u64, Error> {
        let (worker, until_ms) = (self.holder(job, token, at)?, deadline(lease_ms, at)?);
        self.set_status(job, Status::Running { worker, token, until_ms });
        Ok(until_ms)
    }

    fn complete(&mut self, job: u64, token: u64, at: &mut Apply) -> Result<(), Error> {
        self.holder(job, token, at)?;
        self.set_status(job, Status::Done);
        Ok(())
    }

    fn fail(&mut self, job: u64, token: u64, reason: String, at: &mut Apply) -> Result<(), Error> {
        self.holder(job, token, at)?;
        self.retry(job, &reason, at);
        Ok(())
    }

    fn cancel(&mut self, job: u64) -> Result<(), Error> {
        self.take_unfinished(job).map(drop)
    }

    fn reprioritize(&mut self, id: u64, priority: u8) -> Result<(), Error> {
        let job = self.take_unfinished(id)?;
        self.put(id, Job { priority, ..job });
        Ok(())
    }

    fn pause(&mut self, queue: String, paused: bool) {
        if paused {
            self.paused.insert(queue);
        } else {
            self.paused.remove(&queue);
        }
    }

    fn purge(&mut self) -> usize {
        let ids: Vec<u64> = self.finished.iter().copied().take(MAX_JOBS_PER_CALL).collect();
        ids.iter().for_each(|id| drop(self.take(*id)));
        ids.len()
    }

    fn job(&self, id: u64) -> Result<Job, Error> {
        self.jobs.get(&id).cloned().ok_or(Error::NoSuchJob(id))
    }

    fn waiting(&self, queue: String, limit: usize) -> Vec<u64> {
        self.ready_in(&queue).take(limit).map(|(_, id)| id).collect()
    }

    fn workers(&self) -> Vec<(String, usize)> {
        self.workers.iter().map(|(name, worker)| (name.clone(), worker.jobs.len())).collect()
    }

    fn stats(&self) -> Stats {
        Stats {
            waiting: self.ready.len(),
            running: self.workers.values().map(|worker| worker.jobs.len()).sum(),
            finished: self.finished.len(),
            paused: self.paused.iter().cloned().collect(),
        }
    }

    fn dead(&self) -> Vec<u64> {
        self.finished.iter().copied().filter(|id| self.jobs[id].status != Status::Done).collect()
    }
}

impl Timers for Jobs {
    fn next_due_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(due_ms, _)| *due_ms)
    }

    fn due(&mut self, at: &mut Apply) {
        let due = self.deadlines.range(..=(at.time_ms(), u64::MAX)).take(MAX_JOBS_PER_CALL);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            match self.jobs[&id].status {
                Status::Delayed { .. } => self.set_status(id, Status::Waiting),
                _ => self.retry(id, "the lease has expired", at),
            }
            at.made_progress();
        }
    }
}

impl Jobs {
    fn worker_has_gone(&mut self, _name: String, worker: Worker, at: &mut Apply) {
        worker.jobs.into_iter().for_each(|id| self.retry(id, "the worker has gone", at));
    }

    /// Adds a job to the state and to its indexes.
    fn put(&mut self, id: u64, job: Job) {
        match &job.status {
            Status::Waiting => self.ready.insert((job.queue.clone(), Reverse(job.priority), id)),
            Status::Delayed { until_ms } | Status::Running { until_ms, .. } => self.deadlines.insert((*until_ms, id)),
            Status::Done | Status::Dead { .. } => self.finished.insert(id),
        };
        if let Some(worker) = self.worker_of(&job) {
            worker.jobs.insert(id);
        }
        self.size_bytes += size_bytes(&job);
        self.jobs.insert(id, job);
    }

    /// The reverse of `put`.
    fn take(&mut self, id: u64) -> Job {
        let job = self.jobs.remove(&id).expect("the job exists");
        match &job.status {
            Status::Waiting => self.ready.remove(&(job.queue.clone(), Reverse(job.priority), id)),
            Status::Delayed { until_ms } | Status::Running { until_ms, .. } => self.deadlines.remove(&(*until_ms, id)),
            Status::Done | Status::Dead { .. } => self.finished.remove(&id),
        };
        if let Some(worker) = self.worker_of(&job) {
            worker.jobs.remove(&id);
        }
        self.size_bytes -= size_bytes(&job);
        job
    }

    fn worker_of(&mut self, job: &Job) -> Option<&mut Worker> {
        let Status::Running { worker, .. } = &job.status else { return None };
        self.workers.get_mut(worker)
    }

    fn take_unfinished(&mut self, id: u64) -> Result<Job, Error> {
        self.jobs.get(&id).ok_or(Error::NoSuchJob(id))?;
        if self.finished.contains(&id) { Err(Error::AlreadyFinished) } else { Ok(self.take(id)) }
    }

    fn set_status(&mut self, id: u64, status: Status) {
        let job = self.take(id);
        self.put(id, Job { status, ..job });
    }

    fn retry(&mut self, id: u64, reason: &str, at: &Apply) {
        let status = match self.jobs[&id].attempts_left {
            0 => Status::Dead { reason: reason.chars().take(MAX_REASON_CHARS).collect() },
            _ => Status::Delayed { until_ms: at.time_ms() + RETRY_MS },
        };
        self.set_status(id, status);
    }

    fn ready_in(&self, queue: &str) -> impl Iterator<Item = (Reverse<u8>, u64)> {
        let all = (queue.to_owned(), Reverse(u8::MAX), 0)..=(queue.to_owned(), Reverse(0), u64::MAX);
        self.ready.range(all).map(|(_, priority, id)| (*priority, *id))
    }

    /// Returns the worker that holds a lease. A command can overtake the timer that ends it.
    fn holder(&self, id: u64, wanted: u64, at: &Apply) -> Result<String, Error> {
        match &self.jobs.get(&id).ok_or(Error::NoSuchJob(id))?.status {
            Status::Running { worker, token, until_ms } if *token == wanted && *until_ms > at.time_ms() => {
                Ok(worker.clone())
            }
            _ => Err(Error::LeaseLost),
        }
    }
}

fn size_bytes(job: &Job) -> u64 {
    (2 * job.queue.len() + job.payload.len() + JOB_BYTES) as u64
}

fn deadline(after_ms: u64, at: &Apply) -> Result<u64, Error> {
    if after_ms > MAX_MS { Err(Error::TooLong { max_ms: MAX_MS }) } else { Ok(at.time_ms() + after_ms) }
}

#[cfg(test)]
mod tests;
