//! The calls of a job scheduler, which the backend and its clients share.

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Session, api};

#[api]
pub trait Scheduler {
    /// Announces a worker. When its session ends, its jobs are tried again.
    fn register(&mut self, worker: String, queues: Vec<String>, session: Session) -> Result<(), Error>;
    /// Adds a job, and returns its ID.
    fn submit(&mut self, job: NewJob, delay_ms: Option<u64>, at: &mut Apply) -> Result<u64, Error>;
    /// Takes the most urgent job of the worker's queues.
    fn claim(&mut self, worker: String, lease_ms: u64, at: &mut Apply) -> Result<Option<Lease>, Error>;
    /// Renews a lease, and returns when it ends.
    fn extend(&mut self, job: u64, token: u64, lease_ms: u64, at: &mut Apply) -> Result<u64, Error>;
    fn complete(&mut self, job: u64, token: u64, at: &mut Apply) -> Result<(), Error>;
    /// Gives a job back. After its last attempt, it is dead.
    fn fail(&mut self, job: u64, token: u64, reason: String, at: &mut Apply) -> Result<(), Error>;
    fn cancel(&mut self, job: u64) -> Result<(), Error>;
    fn reprioritize(&mut self, job: u64, priority: u8) -> Result<(), Error>;
    fn pause(&mut self, queue: String, paused: bool);
    /// Removes some finished jobs, and returns their number.
    fn purge(&mut self) -> usize;

    fn job(&self, id: u64) -> Result<Job, Error>;
    /// The jobs that wait in a queue, the most urgent first.
    fn waiting(&self, queue: String, limit: usize) -> Vec<u64>;
    /// Each worker, with the number of its jobs.
    fn workers(&self) -> Vec<(String, usize)>;
    fn stats(&self) -> Stats;
    fn dead(&self) -> Vec<u64>;
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    pub queue: String,
    pub payload: String,
    pub priority: u8,
    pub attempts: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub queue: String,
    pub payload: String,
    pub priority: u8,
    pub attempts_left: u32,
    pub status: Status,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Delayed { until_ms: u64 },
    Waiting,
    Running { worker: String, token: u64, until_ms: u64 },
    Done,
    Dead { reason: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lease {
    pub job: u64,
    pub token: u64,
    pub payload: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    pub waiting: usize,
    pub running: usize,
    pub finished: usize,
    pub paused: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Error {
    NoSuchJob(u64),
    NotRegistered,
    NameTaken,
    LeaseLost,
    AlreadyFinished,
    TooLong { max_ms: u64 },
    Full,
}
