//! Repeats sampled calls on an instance of a trial.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value as Json;

use super::findings::TrialError;
use super::reply::ReplySummary;
use crate::machine::{Backend, BackendCommand, BackendReply, Budget, Fault, Moment, Sample, SampleKind};
use crate::sys::clock::thread_cpu_time;
use crate::util::text::shorten;

/// An instance gets no further call once its calls have taken this much CPU time.
const MAX_CALLS_TIME: Duration = Duration::from_secs(5);

/// Maximum size of a call's name in a message, in bytes.
const MAX_NAME_BYTES: usize = 60;

/// The field that names the variant in most enums with `tag`.
const USUAL_TAG: &str = "type";

/// An instance that has written its state, and may now be disturbed.
pub(super) struct Subject {
    /// `None` once a call has killed it.
    backend: Option<Box<dyn Backend>>,
    at: Moment,
    time_left: Duration,
}

impl Subject {
    pub(super) fn new(mut backend: Box<dyn Backend>, at: Moment) -> Self {
        // Equal states can need different amounts of fuel.
        backend.set_budget(Budget::Repeated);
        Self { backend: Some(backend), at, time_left: MAX_CALLS_TIME }
    }

    /// Lets the next calls run, however slow the earlier ones were.
    pub(super) fn renew_time(&mut self) {
        self.time_left = MAX_CALLS_TIME;
    }

    /// Repeats a call with this data. Returns `None` if the instance is dead, or its time is up.
    pub(super) fn call(&mut self, sample: &Sample, data: &Bytes) -> Result<Option<ReplySummary>, TrialError> {
        let caller = &sample.caller;
        let SampleKind::Command { session } = sample.kind else {
            return self.run(|backend, at| Ok(backend.query_repeatably(at, caller.client.as_deref(), data)?.reply));
        };

        self.at.index += 1;
        self.run(|backend, at| {
            let command = BackendCommand { at, session, caller: Some(Box::new(caller.clone())), data: data.clone() };
            let outcome = backend.apply(&[command])?.pop();
            backend.take_events(at.index);
            Ok(outcome.map_or_else(|| Err("no outcome".to_owned()), |outcome| outcome.reply))
        })
    }

    /// Asks when its next timer is due, as if that were a query.
    pub(super) fn deadline(&mut self) -> Result<Option<ReplySummary>, TrialError> {
        self.run(|backend, at| {
            backend.refresh_deadline(at)?;
            Ok(Ok(Json::from(backend.next_deadline_ms()).to_string().into()))
        })
    }

    fn run(
        &mut self,
        call: impl FnOnce(&mut dyn Backend, Moment) -> Result<BackendReply, Fault>,
    ) -> Result<Option<ReplySummary>, TrialError> {
        let Some(backend) = self.backend.as_mut().filter(|_| !self.time_left.is_zero()) else { return Ok(None) };

        let start = thread_cpu_time();
        let summary = match call(&mut **backend, self.at) {
            Ok(reply) => ReplySummary::of(&reply),
            Err(Fault::Host(reason)) => return Err(TrialError::NotRun(reason)),
            Err(fault) => {
                self.backend = None;
                ReplySummary::of_crash(&fault.to_string())
            }
        };
        self.time_left = self.time_left.saturating_sub(thread_cpu_time().saturating_sub(start));
        Ok(Some(summary))
    }
}

/// Names a call for a message: by its operation if that is evident, and otherwise by its first bytes.
pub(super) fn name_of(sample: &Sample) -> String {
    let kind = if sample.kind == SampleKind::Query { "query" } else { "command" };
    let name = match (&serde_json::from_slice(&sample.data), str::from_utf8(&sample.data)) {
        (Ok(Json::Object(fields)), _) if fields.len() == 1 && !fields.values().any(Json::is_string) => {
            fields.keys().cloned().collect()
        }
        (Ok(Json::Object(fields)), _) if let Some(Json::String(name)) = fields.get(USUAL_TAG) => name.clone(),
        (Ok(Json::String(name)), _) => name.clone(),
        (_, Ok(text)) if !text.contains(char::is_control) => text.to_owned(),
        _ => format!("hex:{}", data_encoding::HEXLOWER.encode(&sample.data[..sample.data.len().min(MAX_NAME_BYTES)])),
    };
    format!("the {kind} `{}`", shorten(&name, MAX_NAME_BYTES).escape_debug().to_string().replace("\\\"", "\""))
}
