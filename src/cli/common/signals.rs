//! The signals that stop a long-running command.

use futures_util::future::OptionFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::common::output::Failure;

/// Receives SIGINT and SIGTERM, replacing their default action of terminating the process.
pub(in crate::cli) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Starts listening. Must be called within a runtime.
    pub(in crate::cli) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Also listens for the SIGHUP of a terminal that closes, unless `nohup` has disabled it or the system does not tell.
    pub(in crate::cli) fn listen_with_hangup() -> Result<Self, Failure> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored =
            status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
        let is_fatal = ignored.is_some_and(|mask| mask & 1 << (SignalKind::hangup().as_raw_value() - 1) == 0);
        Ok(Self { hangup: is_fatal.then(|| listen(SignalKind::hangup())).transpose()?, ..Self::listen()? })
    }

    /// Waits for a signal. Returns immediately if one has arrived since the last call.
    pub(in crate::cli) async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => {}
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
}
