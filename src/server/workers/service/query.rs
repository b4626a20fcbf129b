//! Answers one query of a service from a view, on any thread of the pool.

use std::sync::Arc;

use crate::machine::{MachineView, ViewAnswer};
use crate::protocol::RequestError;
use crate::replica::{Query, QueryAnswer};
use crate::server::workers::job::{MachineEvent, StateMark};
use crate::store::Checkpoint;

/// A query with the view that answers it.
pub(in crate::server::workers) struct QueryTask {
    pub(in crate::server::workers) query: Query,
    pub(super) view: MachineView,
    pub(super) state: StateMark,
    /// The database that the view reads.
    pub(super) checkpoint: Option<Arc<Checkpoint>>,
}

impl QueryTask {
    pub(in crate::server::workers) fn run(self) -> MachineEvent {
        let Self { query, view, state, checkpoint } = self;
        let result = match query.answer_from(&view) {
            // The client retries at another peer.
            _ if checkpoint.is_some_and(|checkpoint| checkpoint.damage().is_some()) => Err(RequestError::Quarantined),
            Ok(answer) if query.needs_present_time(&answer) => return MachineEvent::Outdated(query),
            result => result.map(ViewAnswer::into_answer),
        };
        // The replica issues the query again. Restoring the next state takes longer than reporting this, so an old
        // answer cannot follow the report of the new state.
        if state.is_replaced() {
            return MachineEvent::Declined(vec![query]);
        }
        let index = view.applied().index;
        MachineEvent::Answered(vec![QueryAnswer { requester: query.requester, index, result }])
    }
}
