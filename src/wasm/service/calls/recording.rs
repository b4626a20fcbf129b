//! Records a call of a service in its peer's statistics and logs. A call without output reads the clock twice, and
//! allocates nothing.

use std::time::{Duration, Instant};

use crate::description::Description;
use crate::interface::Value;
use crate::machine::{CallerKind, Fault, GuestFault, Moment};
use crate::protocol::{LogCaller, LogLevel, LogRecord, LogScope};
use crate::service::{Completed, Invocation, Returned, Transaction};
use crate::types::Index;
use crate::wasm::host_state::HostState;
use crate::wasm::meter::{Ending, Meter};
use crate::wasm::output::{CallOutput, InstanceId};

/// A call that has begun.
pub(super) struct Recording<'a> {
    function: &'a str,
    timer: Option<&'a str>,
    /// The declared kind of that timer.
    handler: Option<&'a str>,
    is_query: bool,
    index: u64,
    time_ms: u64,
    began: Instant,
    fuel: u64,
    output: Option<CallOutput>,
}

impl<'a> Recording<'a> {
    pub(super) fn begin(
        invocation: &Invocation<'a>,
        Moment { index, time_ms }: Moment,
        is_query: bool,
        description: Option<&'a Description>,
    ) -> Self {
        // No function of an interface has a dot in its name.
        let (function, timer) = match invocation {
            Invocation::Call { function, .. } => (*function, None),
            Invocation::Timer { name, .. } => ("events.timer", Some(*name)),
            Invocation::SessionEnded { .. } => ("events.session-ended", None),
            Invocation::Migrate { .. } => ("migration.migrate", None),
            Invocation::Convert { .. } => ("description.convert", None),
            Invocation::IndexKeys { .. } => ("description.index-keys", None),
        };
        // Timers are counted by their kinds, since their names are unbounded.
        let handler = timer.and_then(|name| description?.timer_kind(name)).map(|kind| kind.name.as_str());
        Self { function, timer, handler, is_query, index, time_ms, began: Instant::now(), fuel: 0, output: None }
    }

    /// Takes the output of an instance that has run the call. If the call is retried, only its last run counts.
    pub(super) fn ran(&mut self, fuel: u64, state: &mut HostState) {
        self.fuel = fuel;
        self.output = state.take_output().map(|output| {
            let caller = state.transaction.as_ref().map(|transaction| self.caller(transaction));
            CallOutput { caller, ..output }
        });
    }

    pub(super) fn finish(self, result: &Result<Completed, Fault>, meter: &Meter, runner: InstanceId) {
        // The node has failed, and runs the call again later.
        if matches!(result, Err(Fault::Host(_))) {
            return;
        }
        let Self { function, is_query, index, .. } = self;
        let is_first_run = is_query || meter.is_first_run(runner, index);
        if is_first_run && let Some(counters) = meter.function(function, self.handler, is_query, index) {
            counters.record(self.ending(result), self.fuel, self.began.elapsed());
        }

        let refusal = self.refusal_of_timer(result);
        if let Some(output) = self.output {
            output.notify_observer(function);
            if is_first_run {
                let log = meter.log(output.scope());
                output.log(function, Some(log));
            }
        }
        if is_first_run && let Some(record) = refusal {
            meter.log(LogScope::Replicated).append(vec![record]);
        }
    }

    /// Records the failure of a call that only another replica has run.
    pub(super) fn finish_skipped(self, fault: GuestFault, cause: String, meter: &Meter, runner: InstanceId) {
        if !meter.is_first_run(runner, self.index) {
            return;
        }

        meter.record_service_crash();
        if let Some(counters) = meter.function(self.function, self.handler, false, self.index) {
            counters.record(Ending::Failure { fault, time_ms: self.time_ms }, 0, Duration::ZERO);
        }
        meter.log(LogScope::Replicated).append(vec![self.error_record(Some(fault), cause)]);
    }

    /// Any other call that the host aborts has a caller, who learns the reason.
    fn refusal_of_timer(&self, result: &Result<Completed, Fault>) -> Option<LogRecord> {
        let Ok(Completed { result: Err(reason), .. }) = result else { return None };
        let has_crashed = self.output.as_ref().is_some_and(|output| output.failure().is_some());
        (self.timer.is_some() && !has_crashed).then(|| self.error_record(None, reason.clone()))
    }

    fn error_record(&self, failure: Option<GuestFault>, text: String) -> LogRecord {
        LogRecord {
            time_ms: self.time_ms,
            level: LogLevel::Error,
            function: self.function.to_owned(),
            caller: self.timer.map(|timer| LogCaller::Timer(timer.to_owned())),
            index: Index(self.index),
            last_index: Index(self.index),
            failure,
            text,
        }
    }

    fn ending(&self, result: &Result<Completed, Fault>) -> Ending {
        if let Some(output) = &self.output
            && let Some(fault) = output.failure()
        {
            return Ending::Failure { fault, time_ms: output.time_ms() };
        }
        match result.as_ref().map(|completed| &completed.result) {
            Ok(Ok(Returned::Value(Some(Value::Result(Err(_))))) | Err(_)) | Err(_) => Ending::Error,
            Ok(Ok(_)) => Ending::Success,
        }
    }

    /// Reads the caller from the context. A query's answer does not depend on that, so it can still be shared.
    fn caller(&self, transaction: &Transaction) -> LogCaller {
        let caller = &transaction.context().caller;
        match caller.kind() {
            CallerKind::Anonymous => LogCaller::Anonymous,
            CallerKind::User => LogCaller::User(caller.user().unwrap_or_default().to_owned()),
            CallerKind::Administrator => LogCaller::Administrator,
            CallerKind::Host => self.timer.map_or(LogCaller::Host, |name| LogCaller::Timer(name.to_owned())),
        }
    }
}
