//! Trial runs of the calls in entries that are about to be applied, which load the pages that they will need.

use crate::access;
use crate::machine::{BackendCommand, Caller, Command, Machine, Moment};
use crate::raft::{Entry, Payload};
use crate::service::View;

/// The calls of some entries, on the state before all of them. Any number of threads can try them at the same time.
/// That changes nothing, and shows in no log or statistic.
pub(crate) struct TrialCalls {
    view: View,
    calls: Vec<BackendCommand>,
}

impl TrialCalls {
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Runs the call with this number, and discards its result.
    pub(crate) fn run(&self, number: usize) {
        self.view.try_command(&self.calls[number]);
    }
}

impl Machine {
    /// Returns `None` if the machine runs a backend.
    pub(crate) fn trial_calls(&self, entries: &[Entry]) -> Option<TrialCalls> {
        let view = self.service()?.view().for_trials()?;
        let call = |entry: &Entry| {
            let Payload::Data(data) = &entry.payload else { return None };
            self.call_of(Moment { index: entry.index.0, time_ms: entry.time_ms }, Command::decode(data).ok()?)
        };
        Some(TrialCalls { view, calls: entries.iter().filter_map(call).collect() })
    }

    /// The call that a command will probably make. Keys often depend on the caller.
    fn call_of(&self, at: Moment, command: Command) -> Option<BackendCommand> {
        let client_of = |identity: &str| access::client_of(identity).map(str::to_owned);
        let (client, session, data) = match command {
            Command::Write { data } => (None, None, data),
            Command::WriteBy { client, data } => (Some(client), None, data),
            Command::WriteOnce { identity, data, .. } => (client_of(&identity), None, data),
            Command::SessionWrite { session, data, .. } => {
                (client_of(&self.sessions.terms(session)?.identity), Some(session.0), data)
            }
            Command::WithClaims { claims, write } => {
                let mut call = self.call_of(at, *write)?;
                call.caller.as_mut()?.claims = claims;
                return Some(call);
            }
            _ => return None,
        };
        let caller = Some(Box::new(Caller { client, session, ..Caller::default() }));
        Some(BackendCommand { at, session: None, caller, data })
    }
}
