//! Live queries that follow the number of free and sold seats, starting with the first event.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use zraft::client::{Live, Service, ServiceError};
use zraft_test_support::chaos::check::live::TOLD_WITHIN_NS;
use zraft_test_support::chaos::check::seats::{CAPACITY, ENDED_WITHIN_NS};
use zraft_test_support::chaos::history::{Answer, Call, Outcome, Seats};

use super::outcome::of_read;
use super::seats::{Nodes, count, function, name};
use super::worker::Worker;

const PACE: Duration = Duration::from_millis(300);

/// A live query.
struct Followed {
    id: u64,
    event: u32,
    seats: Seats,
    live: Live,
    told: Option<u64>,
}

impl Followed {
    async fn begin(worker: &mut Worker, service: &Service, event: u32, seats: Seats) -> Option<Self> {
        while !worker.is_stopped() {
            if let Ok(live) = service.live(function(seats), &json!([name(event)])).await {
                return Some(Self { id: worker.value(), event, seats, live, told: None });
            }
            worker.pause(PACE).await;
        }
        None
    }

    /// Records an update. The query continues after an error.
    async fn record(&mut self, worker: &mut Worker, told: Result<Answer, ServiceError>) {
        let call = Call::Told { live: self.id, event: self.event, seats: self.seats };
        match worker.record(call, async { of_read(told) }).await {
            Outcome::Ok(Answer::Seen { count, .. }) => self.told = Some(count),
            _ => tokio::time::sleep(PACE).await,
        }
    }

    async fn end(self, worker: &mut Worker) {
        worker.record(Call::EndLive { live: self.id }, async { Outcome::Ok(Answer::Done) }).await;
    }
}

async fn next(live: &mut Live) -> Result<Answer, ServiceError> {
    match live.next().await {
        Ok(answer) => Ok(Answer::Seen { index: answer.index.0, count: answer.result.as_u64().unwrap_or(u64::MAX) }),
        Err(error @ (ServiceError::Refused(_) | ServiceError::Returned(_))) => Ok(Answer::Broken(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Follows each event until it is sold out. The last event is followed until it stops changing.
pub async fn follow_events(mut worker: Worker) {
    let Some(nodes) = Nodes::connect(&mut worker).await else { return };
    let Ok(service) = Service::new(worker.light("seats")).await else { return };
    for event in 0.. {
        let Some(mut free) = Followed::begin(&mut worker, &service, event, Seats::Free).await else { return };
        let Some(mut sold) = Followed::begin(&mut worker, &service, event, Seats::Sold).await else { return };
        let is_sold_out = follow(&mut worker, &mut free, &mut sold).await;
        if !is_sold_out {
            settle(&mut worker, &nodes, &mut free, &mut sold).await;
        }
        free.end(&mut worker).await;
        sold.end(&mut worker).await;
        if !is_sold_out {
            return;
        }
    }
}

/// Returns true when all seats are sold, or false when writes have stopped.
async fn follow(worker: &mut Worker, free: &mut Followed, sold: &mut Followed) -> bool {
    let quiet = worker.until_quiet();
    tokio::pin!(quiet);
    while (free.told, sold.told) != (Some(0), Some(CAPACITY)) {
        tokio::select! {
            told = next(&mut free.live) => free.record(worker, told).await,
            told = next(&mut sold.live) => sold.record(worker, told).await,
            () = &mut quiet => return false,
        }
    }
    true
}

/// Waits until the live queries report that no seats are held, and a regular query confirms it. No commands are sent in
/// the meantime, so the cluster must expire the tickets on its own.
async fn settle(worker: &mut Worker, nodes: &Nodes, free: &mut Followed, sold: &mut Followed) {
    let deadline = Instant::now() + Duration::from_nanos(ENDED_WITHIN_NS);
    let is_settled = |free: Option<u64>, sold: Option<u64>| free.zip(sold).is_some_and(|(a, b)| a + b == CAPACITY);
    // After the deadline, count the seats. The live queries must then deliver those counts in time.
    let end = deadline + Duration::from_nanos(2 * TOLD_WITHIN_NS);
    while Instant::now() < end {
        if is_settled(free.told, sold.told) || Instant::now() > deadline {
            let counted = (
                count(worker, nodes, free.event, Seats::Free).await,
                count(worker, nodes, sold.event, Seats::Sold).await,
            );
            if counted == (free.told, sold.told) && is_settled(counted.0, counted.1) {
                return;
            }
        }
        let wait = tokio::time::sleep(Duration::from_secs(1));
        tokio::select! {
            told = next(&mut free.live) => free.record(worker, told).await,
            told = next(&mut sold.live) => sold.record(worker, told).await,
            () = wait => {}
        }
    }
}
