//! Finds the requests that a service made after a moment. A cluster that is restored to that moment can make them again,
//! and can send those that the original has since cancelled.
//!
//! Requests are not in the log, so this runs the later entries. Those can be the very reason for the restore. Whatever
//! goes wrong with them therefore only makes the list incomplete, unless it puts the moment's own state in doubt.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use super::Replay;
use crate::machine::{Command, OutsideCommand};
use crate::raft::{Entry, Payload};
use crate::service::{Service, State};
use crate::tools::history::{HistoryError, Point};
use crate::types::Index;

/// Maximum number of requests in the list. Further ones are only counted.
const MAX_LATER_REQUESTS: usize = 10_000;

/// The search stops after this long, because the restore waits for it.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(30);

/// The requests that a source has after a moment.
#[derive(Default)]
pub(crate) struct LaterRequests {
    /// The earliest of them.
    pub(crate) listed: Vec<LaterRequest>,
    pub(crate) count: usize,
    /// The keys of the requests that are pending at the moment, and were later cancelled or dropped, by their IDs.
    pub(crate) withdrawn: BTreeMap<u64, String>,
    /// The last entry that was searched, and its time.
    pub(crate) through: Index,
    pub(crate) through_ms: u64,
    /// Why the search has not reached the end of the source.
    pub(crate) incomplete: Option<String>,
}

/// A request without its headers and its body.
pub(crate) struct LaterRequest {
    pub(crate) id: u64,
    pub(crate) index: Index,
    pub(crate) time_ms: u64,
    pub(crate) kind: String,
    pub(crate) endpoint: String,
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) key: String,
    /// Whether the service has chosen the key. One of the host is never used again.
    pub(crate) is_key_chosen: bool,
}

/// The requests that were pending at the moment, and have had no response since, by their IDs. The number of timers
/// bounds them.
#[derive(Default)]
struct Unanswered(BTreeMap<u64, Awaited>);

struct Awaited {
    key: String,
    deadline_ms: u64,
}

impl Replay {
    /// Continues to the end of the source, and [checks](Self::check) the current state on the way. Returns `None` for a
    /// component that makes no requests.
    pub(crate) fn later_requests(
        mut self,
        progress: &mut dyn FnMut(Index),
    ) -> Result<Option<LaterRequests>, HistoryError> {
        let service = self.machine().service();
        let description = service.and_then(|service| service.description());
        let can_send = description.is_some_and(|it| it.timers.iter().any(|kind| kind.endpoint.is_some()));
        if service.is_none() || !can_send && !self.may_be_upgraded() {
            return self.check(progress).map(|_| None);
        }

        let moment = self.index();
        let mut found =
            LaterRequests { through: moment, through_ms: self.machine().time_ms(), ..LaterRequests::default() };
        let searched = catch_unwind(AssertUnwindSafe(|| self.search(&mut found, progress)))
            .unwrap_or_else(|_| Err(HistoryError::Engine("the replay panicked: this is a bug in zraft".to_owned())));
        found.incomplete = match &searched {
            Ok(()) if found.through < self.span.last => {
                Some(format!("the search stops after {} s", MAX_SEARCH_TIME.as_secs()))
            }
            Ok(()) => self.span.cut_off().map(|_| "a gap or a forced recovery follows in the archive".to_owned()),
            Err(error) => Some(error.to_string()),
        };

        let reached = searched.and_then(|()| self.reach_chain(moment, progress));
        self.conclude(moment, reached)?;
        Ok((can_send || found.count > 0 || found.incomplete.is_some()).then_some(found))
    }

    fn may_be_upgraded(&self) -> bool {
        let index = self.index();
        index < self.span.last && !self.span.upgrades().is_ok_and(|upgrades| upgrades.iter().all(|at| *at <= index))
    }

    fn search(&mut self, found: &mut LaterRequests, progress: &mut dyn FnMut(Index)) -> Result<(), HistoryError> {
        let Some(service) = self.machine().service() else { return Ok(()) };
        let mut unanswered = Unanswered::of(service.state())?;
        let result = self.apply_later_entries(found, &mut unanswered, progress);
        if let Some(service) = self.machine().service() {
            found.withdrawn = unanswered.withdrawn(service.state(), found.through_ms)?;
        }
        result
    }

    fn apply_later_entries(
        &mut self,
        found: &mut LaterRequests,
        unanswered: &mut Unanswered,
        progress: &mut dyn FnMut(Index),
    ) -> Result<(), HistoryError> {
        let began = Instant::now();
        self.span.to = Point::Latest;
        while self.index() < self.span.last && began.elapsed() < MAX_SEARCH_TIME {
            let Some(entry) = self.peek()? else {
                return Err(HistoryError::NotCovered("the next entry is missing".to_owned()));
            };
            unanswered.remove_answered(entry);

            // One entry at a time, because the next one can end a request.
            let last_id = self.machine().service().map_or(Ok(0), |service| service.view().last_id())?;
            self.apply_next()?;
            let time_ms = self.machine().time_ms();
            if let Some(service) = self.machine().service() {
                found.add(service, last_id, time_ms)?;
            }

            found.through = self.index();
            found.through_ms = time_ms;
            progress(found.through);
        }
        Ok(())
    }
}

impl Unanswered {
    fn of(state: &State) -> Result<Self, HistoryError> {
        let mut unanswered = Self::default();
        for pending in state.requests_after(0) {
            let pending = pending?;
            if !state.is_cancelled(pending.id)? {
                let key = pending.idempotency_key().to_owned();
                unanswered.0.insert(pending.id, Awaited { key, deadline_ms: pending.deadline_ms });
            }
        }
        Ok(unanswered)
    }

    fn remove_answered(&mut self, entry: &Entry) {
        if let Payload::Data(data) = &entry.payload
            && let Ok(Command::Outside { command, .. }) = Command::decode(data)
            && let OutsideCommand::Responses(responses) = *command
        {
            for (id, _) in responses {
                self.0.remove(&id);
            }
        }
    }

    /// Those that a later state would no longer send, although their deadlines have not passed.
    fn withdrawn(self, state: &State, time_ms: u64) -> Result<BTreeMap<u64, String>, HistoryError> {
        let mut withdrawn = BTreeMap::new();
        for (id, Awaited { key, deadline_ms }) in self.0 {
            if deadline_ms > time_ms && (state.is_cancelled(id)? || state.request(id)?.is_none()) {
                withdrawn.insert(id, key);
            }
        }
        Ok(withdrawn)
    }
}

impl LaterRequests {
    fn add(&mut self, service: &Service, after_id: u64, time_ms: u64) -> Result<(), HistoryError> {
        for pending in service.state().requests_after(after_id) {
            let pending = pending?;
            self.count += 1;
            if self.listed.len() < MAX_LATER_REQUESTS {
                self.listed.push(LaterRequest {
                    key: pending.idempotency_key().to_owned(),
                    is_key_chosen: pending.options.key.is_some(),
                    id: pending.id,
                    index: pending.index,
                    time_ms,
                    kind: pending.kind,
                    endpoint: pending.endpoint,
                    method: pending.request.method,
                    path: pending.request.path,
                });
            }
        }
        Ok(())
    }
}
