//! Counts the events that pushes have yet to deliver.

use super::stream::{StoredStream, damaged};
use crate::component::Fault;
use crate::machine::{Machine, Push};
use crate::protocol::Record;
use crate::protocol::pending_work::Backlog;
use crate::service::State;

/// Counting stops after this many bytes of one push, because calls wait meanwhile. The count is part of a replicated
/// refusal, so changing this needs a feature level.
const MAX_COUNTED_BYTES: usize = 16 << 20;

/// An immutable snapshot of some pushes and their streams.
pub(crate) struct BacklogView {
    pushes: Vec<PushedStream>,
    state: Option<State>,
}

struct PushedStream {
    name: String,
    push: Push,
    stored: StoredStream,
}

impl Machine {
    /// A view of the pushes whose streams are selected by their names.
    pub(crate) fn backlogs(&self, is_selected: impl Fn(&str) -> bool) -> BacklogView {
        let mut pushes = Vec::new();
        for (name, push) in self.outside.pushes.iter().filter(|(_, push)| is_selected(&push.stream)) {
            if let Some(stored) = self.outside.events.streams.get(&push.stream) {
                pushes.push(PushedStream { name: name.clone(), push: push.clone(), stored: stored.clone() });
            }
        }
        BacklogView { pushes, state: self.service().map(|service| service.state().clone()) }
    }
}

impl BacklogView {
    /// The backlogs that are not empty. That of a stopped push counts too, since an operator can still move the push.
    pub(crate) fn count(&self) -> Result<Vec<Backlog>, Fault> {
        let mut backlogs = self.pushes.iter().map(|push| self.count_one(push)).collect::<Result<Vec<_>, _>>()?;
        backlogs.retain(|backlog| backlog.events > 0);
        Ok(backlogs)
    }

    fn count_one(&self, PushedStream { name, push, stored }: &PushedStream) -> Result<Backlog, Fault> {
        let stream = &push.stream;
        let mut backlog = Backlog { push: name.clone(), stream: stream.clone(), events: 0, has_more: false };
        let mut after = push.cursor.index.max(stored.floor);
        let mut counted_bytes = 0;

        while let Some(mut segment) = stored.segment_after(stream, after, self.state.as_ref())? {
            if segment.last <= after {
                return Err(damaged(stream));
            }
            if counted_bytes >= MAX_COUNTED_BYTES {
                backlog.has_more = true;
                break;
            }

            counted_bytes += segment.records.len();
            while !segment.records.is_empty() {
                let record = Record::take(&mut segment.records).ok_or_else(|| damaged(stream))?;
                if record.index > after {
                    backlog.events += record.events.len() as u64;
                }
            }
            after = segment.last;
        }
        Ok(backlog)
    }
}
