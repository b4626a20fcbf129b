//! A second client of the service. It cancels requests, and makes others while it has paused sending.
//!
//! A fault can interrupt each round. The client then claims nothing, and the request ends at its deadline.

use std::time::Duration;

use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use zraft::client::{ClusterAdmin, Service, ServiceError};
use zraft::protocol::{OutboundChange, PeerStatus};
use zraft::types::{Index, RoleName};
use zraft_test_support::chaos::check::requests::order_key;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::super::mock::{ORDER_PATH, ORDER_RETRY_AFTER, ORDER_STATUS};
use super::super::outcome::of_write;
use super::super::seats::{Nodes, unless_broken};
use super::super::worker::Worker;
use super::{CLUSTER, PAGE, next_id};

const PACE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(100);
/// The time limit for an administrative call, and for a handler during a pause.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A request that is not cancelled is retried several times before this deadline.
const LONG_TIMEOUT_MS: u64 = 15_000;
const SHORT_TIMEOUT_MS: u64 = 1_000;

/// The life of one request.
struct Round<'a> {
    worker: &'a mut Worker,
    admin: &'a ClusterAdmin,
    service: &'a Service,
    id: u64,
}

/// A leader that has made one attempt, has got its response, and may not retry before a time.
struct Waiting {
    /// Its status from before the request was made.
    leader: PeerStatus,
    until: Instant,
}

pub async fn run(mut worker: Worker, admin: &ClusterAdmin) {
    let Some(nodes) = Nodes::connect_to(&mut worker, CLUSTER).await else { return };
    while !worker.is_stopped() {
        let choice = worker.rng.random_range(0..8);
        let mut round = Round { id: next_id(&worker), service: nodes.any(&mut worker), worker: &mut worker, admin };
        let _ = match choice {
            0..4 => round.cancel_before_retry().await,
            4 => round.cancel_at_once().await,
            5 => round.pause_and_cancel().await,
            _ => round.end_during_pause().await,
        };

        while !worker.is_stopped() && admin.change_outbound(OutboundChange::Resume, STEP_TIMEOUT).await.is_err() {
            sleep(POLL).await;
        }
        worker.pause(PACE).await;
    }
}

/// Lists the requests of both clients whose handlers were told "never sent".
pub async fn never_sent(service: &Service) -> Result<Answer, ServiceError> {
    let mut ids = Vec::new();
    let mut after = 0;
    loop {
        let rows: Vec<(u64, Value)> = service.query_as("reasons", json!([after, PAGE])).await?;
        let Some((last, _)) = rows.last() else { return Ok(Answer::List(ids)) };
        after = *last;
        ids.extend(rows.iter().filter(|(_, reason)| reason["never-sent"] == true).map(|(id, _)| *id));
    }
}

impl Round<'_> {
    async fn cancel_before_retry(&mut self) -> Option<()> {
        let leader = self.admin.serving_leader(STEP_TIMEOUT).await.ok()?;
        let leader = self.worker.status_of(&leader).await.filter(|status| status.role == RoleName::Leader)?;
        let until = Instant::now() + ORDER_RETRY_AFTER;
        let request = self.order(LONG_TIMEOUT_MS).await?;

        while Instant::now() < until {
            if self.is_answered_once(request).await {
                return self.cancel(request, Some(Waiting { leader, until })).await;
            }
            sleep(POLL).await;
        }
        self.cancel(request, None).await
    }

    /// Races with the first attempt.
    async fn cancel_at_once(&mut self) -> Option<()> {
        let request = self.order(LONG_TIMEOUT_MS).await?;
        self.cancel(request, None).await
    }

    /// The request ends during a pause, but has probably been sent.
    async fn pause_and_cancel(&mut self) -> Option<()> {
        let request = self.order(LONG_TIMEOUT_MS).await?;
        self.worker.pause(POLL).await;
        self.pause().await?;
        self.cancel(request, None).await?;
        self.until_handled().await
    }

    async fn end_during_pause(&mut self) -> Option<()> {
        self.pause().await?;
        let request = self.order(SHORT_TIMEOUT_MS).await?;
        if self.worker.rng.random() {
            self.cancel(request, None).await?;
        }
        self.until_handled().await?;

        // An earlier call to resume can have taken effect late.
        if self.admin.outbound(request, STEP_TIMEOUT).await.ok()?.is_paused {
            self.worker.record(Call::ConfirmPause { id: self.id }, async { Outcome::Ok(Answer::Done) }).await;
        }
        Some(())
    }

    async fn pause(&self) -> Option<()> {
        self.admin.change_outbound(OutboundChange::Pause, STEP_TIMEOUT).await.ok()?.ok()
    }

    /// Returns the ID that the host has given the request.
    async fn order(&mut self, timeout_ms: u64) -> Option<u64> {
        let called_ns = self.worker.now_ns();
        let arguments = json!([self.id, ORDER_PATH, timeout_ms, order_key(self.id), []]);
        let called = self.service.call("ship-keyed", &arguments, None).await;
        let request = called.as_ref().map_or(Value::Null, |called| called.result.clone());

        let outcome = of_write(called.map(|called| Answer::Index(called.index.0)).or_else(unless_broken));
        self.worker.record_since(called_ns, Call::Order { id: self.id, timeout_ms }, outcome);
        // JSON has large integers as strings.
        request.as_u64().or_else(|| request.as_str()?.parse().ok())
    }

    async fn cancel(&mut self, request: u64, waiting: Option<Waiting>) -> Option<()> {
        let called_ns = self.worker.now_ns();
        let answer = match (self.service.call("cancel", &json!([request]), None).await, waiting) {
            (Ok(called), _) if called.result == false => Ok(Answer::Done),
            (Ok(called), Some(waiting)) => {
                Ok(Answer::Cancelled { was_waiting: self.has_waited(&waiting, called.index).await })
            }
            (Ok(_), None) => Ok(Answer::Cancelled { was_waiting: false }),
            (Err(error), _) => unless_broken(error),
        };

        let is_answered = answer.is_ok();
        self.worker.record_since(called_ns, Call::CancelOrder { id: self.id }, of_write(answer));
        is_answered.then_some(())
    }

    /// Whether the same leader has committed the cancellation in time. Another one would not know of the wait.
    async fn has_waited(&self, Waiting { leader, until }: &Waiting, cancellation: Index) -> bool {
        let is_same = |now: PeerStatus| now.term == leader.term && now.commit >= cancellation;
        Instant::now() < *until && self.worker.status_of(&leader.peer).await.is_some_and(is_same)
    }

    /// After any other failure, such as a timeout, that attempt could still arrive.
    async fn is_answered_once(&self, request: u64) -> bool {
        let Ok(status) = self.admin.outbound(request - 1, STEP_TIMEOUT).await else { return false };
        let failure = status.requests.into_iter().find(|it| it.id == request).and_then(|it| it.failure);
        failure.is_some_and(|it| it.attempts == 1 && it.reason.contains(&format!("status {ORDER_STATUS}")))
    }

    async fn until_handled(&self) -> Option<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            if self.service.query("outcome", &json!([self.id])).await.is_ok_and(|outcome| outcome.is_object()) {
                return Some(());
            }
            sleep(POLL).await;
        }
        None
    }
}
