//! A journal client that uses sessions over WebSockets, written from `docs/reference/websocket.md`.
//!
//! It injects its own faults: it drops sockets, abandons them without closing them, and aborts attempts to resume. It
//! also corrupts calls independently each time it sends them, so that one node rejects a call that another accepts.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::time::Instant;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::http::Socket;
use super::journal::{CLUSTER, MAX_LENGTH, PACE, length_of};
use super::worker::Worker;

/// Maximum number of calls sent without waiting for an answer.
const MAX_BURST: usize = 4;

/// A session counts as stuck if no call succeeds for this long after all faults are over.
const MAX_END: Duration = Duration::from_secs(90);

pub async fn run(mut worker: Worker) {
    while !worker.is_stopped() {
        let list = worker.list();
        let (unanswered, link) = (VecDeque::new(), None);
        let session =
            Session { worker: &mut worker, list, ticket: None, epoch: 0, answered: 0, unanswered, link, left: None };
        session.run().await;
    }
}

/// A session, which appends to its own list.
struct Session<'a> {
    worker: &'a mut Worker,
    list: u32,
    ticket: Option<Value>,
    epoch: u64,
    /// The number of calls in the session that precede the unanswered ones.
    answered: usize,
    /// The value of each unanswered call, which is also its ID, and its start time.
    unanswered: VecDeque<(u64, u64)>,
    link: Option<Socket>,
    /// An abandoned socket that its node still considers open.
    left: Option<Socket>,
}

/// The reason that a session cannot continue.
enum End {
    /// The cluster has ended the session, or its ticket never arrived.
    Lost(String),
    /// The node violated the protocol.
    Broken(String),
}

impl Session<'_> {
    /// Runs until the list is full or the run ends. It only exits after a successful call, so a stuck session is
    /// detected.
    async fn run(mut self) {
        let mut stopped_at = None;
        let end = loop {
            stopped_at = stopped_at.or_else(|| self.worker.is_stopped().then(Instant::now));
            match self.round().await {
                Ok(Some(length)) if length >= MAX_LENGTH || stopped_at.is_some() => break None,
                Ok(_) if stopped_at.is_some_and(|at| at.elapsed() > MAX_END) => {
                    break Some(End::Broken("the session is stuck".to_owned()));
                }
                Ok(_) => tokio::time::sleep(PACE).await,
                Err(end) => break Some(end),
            }
        };
        match end {
            None => {}
            Some(End::Lost(reason)) => {
                while !self.unanswered.is_empty() {
                    self.record(Outcome::Unknown(reason.clone()));
                }
            }
            Some(End::Broken(why)) => {
                let (now_ns, call) = (self.worker.now_ns(), Call::ReadList { list: self.list });
                self.worker.record_since(now_ns, call, Outcome::Ok(Answer::Broken(why)));
            }
        }
        if let Some(socket) = self.link {
            // If closing fails, the session expires.
            let _ = socket.close().await;
        }
    }

    /// Makes a few calls and waits for all answers, unless the socket is lost. Returns the last result if all arrived.
    async fn round(&mut self) -> Result<Option<u64>, End> {
        let sent = if self.link.is_some() { self.unanswered.len() } else { 0 };
        let Some(mut socket) = self.connect().await? else { return Ok(None) };
        if self.unanswered.len() < MAX_BURST {
            for _ in 0..self.worker.rng.random_range(1..=MAX_BURST) {
                self.unanswered.push_back((self.worker.value(), self.worker.now_ns()));
            }
        }
        for at in sent..self.unanswered.len() {
            if let Err(reason) = socket.send(self.message(self.unanswered[at].0)).await {
                return self.lost(reason);
            }
        }
        let mut length = None;
        while !self.unanswered.is_empty() {
            if self.ticket.is_some() && self.worker.rng.random_ratio(1, 12) {
                self.leave(socket);
                return Ok(None);
            }
            match socket.receive().await {
                Ok(message) => length = self.receive(&message)?.or(length),
                Err(reason) => return self.lost(reason),
            }
        }
        self.link = Some(socket);
        Ok(length)
    }

    /// Returns a socket, resuming the session on it if one exists. Returns `None` if this attempt failed.
    async fn connect(&mut self) -> Result<Option<Socket>, End> {
        if self.link.is_some() {
            return Ok(self.link.take());
        }
        let Ok(mut socket) = self.worker.endpoint(CLUSTER).socket().await else { return Ok(None) };
        let Some(ticket) = &self.ticket else { return Ok(Some(socket)) };
        self.epoch += 1;
        let (answered, calls) = (self.answered, self.answered + self.unanswered.len());
        let resume = json!({ "id": 0, "resume": ticket, "calls": calls, "answered": answered, "epoch": self.epoch });
        if socket.send(resume.to_string()).await.is_err() || self.worker.rng.random_ratio(1, 4) {
            self.leave(socket);
            return Ok(None);
        }
        let Ok(answer) = socket.receive().await else {
            self.leave(socket);
            return Ok(None);
        };
        match answer["error"]["status"].as_u64() {
            None => Ok(Some(socket)),
            Some(410) => Err(End::Lost(answer.to_string())),
            Some(400 | 403 | 409) => Err(End::Broken(format!("the latest attempt to resume got {answer}"))),
            Some(_) => Ok(None),
        }
    }

    fn leave(&mut self, socket: Socket) {
        self.left = self.worker.rng.random::<bool>().then_some(socket);
    }

    fn lost(&self, reason: String) -> Result<Option<u64>, End> {
        if reason.starts_with("1002") || reason.contains("another stream") {
            return Err(End::Broken(format!("the latest socket was closed with {reason}")));
        }
        if self.ticket.is_some() { Ok(None) } else { Err(End::Lost(reason)) }
    }

    /// Builds the message for a call, which is sometimes deliberately malformed.
    fn message(&mut self, value: u64) -> String {
        let arguments = match self.worker.rng.random_range(0..20) {
            0 => "[]".to_owned(),
            1 => r#"["half an emoji: \ud83d"]"#.to_owned(),
            2 => r#"[], "unknown": true"#.to_owned(),
            _ => format!("[{}, {value}]", self.list),
        };
        format!(r#"{{"id": {value}, "call": "append", "answered": {}, "arguments": {arguments}}}"#, self.answered)
    }

    /// Handles a message and returns its result, if it has one.
    fn receive(&mut self, message: &Value) -> Result<Option<u64>, End> {
        if message["session"] == "opened" {
            self.ticket = Some(message["ticket"].clone());
        }
        if message["session"].is_string() {
            return Ok(None);
        }
        if message["id"].as_u64() != self.unanswered.front().map(|(value, _)| *value) {
            return Err(End::Broken(format!("{message} does not answer the oldest call")));
        }
        self.record(match message["error"]["applied"].as_str() {
            None => length_of(&message["result"]),
            Some("no") => Outcome::Failed(message["error"].to_string()),
            // The cluster keeps every reply that this client might need.
            Some(_) => return Err(End::Broken(format!("an answer leaves the outcome open: {message}"))),
        });
        // Calls made before the session is open are not numbered.
        self.answered += usize::from(self.ticket.is_some());
        Ok(message["result"].as_u64())
    }

    /// Records the outcome of the oldest call.
    fn record(&mut self, outcome: Outcome) {
        if let Some((value, called_ns)) = self.unanswered.pop_front() {
            self.worker.record_since(called_ns, Call::Append { list: self.list, value }, outcome);
        }
    }
}
