//! Publishes what a call has printed and logged, and why it has failed: to the peer's [logs](super::meter), to the
//! node's own log, and to the observer of `zraft dev`. None of that has an effect on any call.

pub(super) mod line_buffer;
mod node_log;
pub(super) mod panic;

use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use wasmtime::component::{ComponentType, Lift};

use super::meter::CallLog;
use crate::machine::{GuestFault, Moment};
use crate::protocol::{self, LogCaller, LogRecord, LogScope};
use crate::sys::clock::wall_clock_ms;
use crate::types::{ClusterId, Index};
use node_log::Origin;

type Observer = Box<dyn Fn(&OutputLine<'_>) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// `context.log-level`. Only the engine constructs most of the variants, from the guest's discriminants.
#[allow(dead_code)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum LogLevel {
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
}

impl From<LogLevel> for protocol::LogLevel {
    fn from(level: LogLevel) -> Self {
        match level {
            LogLevel::Debug => Self::Debug,
            LogLevel::Info => Self::Info,
            LogLevel::Warn => Self::Warn,
            LogLevel::Error => Self::Error,
        }
    }
}

/// Where a line of a call comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Stdout,
    Stderr,
    /// The contract's function `log`.
    Log(LogLevel),
    /// The host, which says why the call has failed.
    Failure(GuestFault),
}

/// The output of a call that has ended.
#[derive(Debug)]
pub(super) struct CallOutput {
    pub(super) cluster: ClusterId,
    pub(super) instance: InstanceId,
    pub(super) call: &'static str,
    pub(super) call_key: Vec<u8>,
    pub(super) at: Moment,
    pub(super) caller: Option<LogCaller>,
    /// A failure comes last.
    pub(super) lines: Vec<(Source, String)>,
}

impl CallOutput {
    pub(super) fn scope(&self) -> LogScope {
        match self.call {
            "query" | "start" | "version" | "snapshot" | "restore" => LogScope::Local,
            _ => LogScope::Replicated,
        }
    }

    pub(super) fn failure(&self) -> Option<GuestFault> {
        self.lines.last().and_then(|(source, _)| source.failure())
    }

    /// The time of the call, in milliseconds since the Unix epoch. A query's entry can be much older than the query.
    pub(super) fn time_ms(&self) -> u64 {
        match self.scope() {
            LogScope::Replicated if self.at.time_ms > 0 => self.at.time_ms,
            _ => wall_clock_ms(),
        }
    }

    /// Passes the lines to the observer, which recognizes replays by itself.
    pub(super) fn notify_observer(&self, function: &str) {
        let Some(observer) = OBSERVER.get() else { return };
        let Self { cluster, instance, call, at, .. } = *self;
        for (source, text) in &self.lines {
            observer(&OutputLine {
                cluster,
                instance,
                call,
                call_key: &self.call_key,
                function,
                caller: self.caller.as_ref(),
                at,
                level: source.level(),
                is_failure: source.failure().is_some(),
                text,
            });
        }
    }

    /// Writes the lines to the node's log, and to the peer's if the call belongs to a peer.
    pub(super) fn log(self, function: &str, peer_log: Option<&CallLog>) {
        let time_ms = self.time_ms();
        let mut records = Vec::with_capacity(self.lines.len());
        for (source, text) in self.lines {
            let (origin, level) = match source {
                Source::Stdout | Source::Stderr => (Origin::Printed, protocol::LogLevel::Info),
                Source::Failure(_) => (Origin::Printed, protocol::LogLevel::Error),
                Source::Log(level) if self.call == "query" => (Origin::Query, level.into()),
                Source::Log(level) => (Origin::Command, level.into()),
            };
            let record = LogRecord {
                time_ms,
                level,
                function: function.to_owned(),
                caller: self.caller.clone(),
                index: Index(self.at.index),
                last_index: Index(self.at.index),
                failure: source.failure(),
                text,
            };
            node_log::log(self.cluster, origin, &record);
            records.push(record);
        }
        if let Some(log) = peer_log {
            log.append(records);
        }
    }
}

impl Source {
    fn level(self) -> Option<protocol::LogLevel> {
        if let Self::Log(level) = self { Some(level.into()) } else { None }
    }

    fn failure(self) -> Option<GuestFault> {
        if let Self::Failure(fault) = self { Some(fault) } else { None }
    }
}

/// A line that a component has printed, or the reason why one of its calls failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputLine<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) instance: InstanceId,
    /// The kind of call, such as `apply` or `query`.
    pub(crate) call: &'static str,
    /// Distinguishes several calls of a service at the same entry, such as those of two timers.
    pub(crate) call_key: &'a [u8],
    /// The function of a service. For a backend it equals `call`.
    pub(crate) function: &'a str,
    /// `None` for a backend.
    pub(crate) caller: Option<&'a LogCaller>,
    /// The entry of the call.
    pub(crate) at: Moment,
    /// `None` unless the line comes from the contract's function `log`.
    pub(crate) level: Option<protocol::LogLevel>,
    pub(crate) is_failure: bool,
    /// Untrusted text, which can contain control characters.
    pub(crate) text: &'a str,
}

/// Identifies an instance of a component within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InstanceId(NonZeroU64);

impl InstanceId {
    pub(crate) fn unique() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(NonZeroU64::MIN.saturating_add(COUNT.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Sets the observer, unless the process already has one. It runs on the threads that call components, so it must not
/// block.
pub(crate) fn observe_output(observer: impl Fn(&OutputLine<'_>) + Send + Sync + 'static) {
    OBSERVER.get_or_init(|| Box::new(observer));
}
