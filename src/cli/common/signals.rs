//! The signals that stop a long-running command.

use futures_util::future::OptionFuture;

use crate::cli::common::output::Failure;
use crate::sys::signals::{Listener, Signal};

/// Receives SIGINT and SIGTERM, replacing their default action of terminating the process.
pub(in crate::cli) struct Signals {
    interrupt: Listener,
    terminate: Listener,
    hangup: Option<Listener>,
}

impl Signals {
    /// Starts listening. Must be called within a runtime.
    pub(in crate::cli) fn listen() -> Result<Self, Failure> {
        Ok(Self { interrupt: listen(Signal::Interrupt)?, terminate: listen(Signal::Terminate)?, hangup: None })
    }

    /// Also listens for the SIGHUP of a terminal that closes, unless `nohup` has disabled it.
    pub(in crate::cli) fn listen_with_hangup() -> Result<Self, Failure> {
        let hangup = if Signal::Hangup.is_ignored() { None } else { Some(listen(Signal::Hangup)?) };
        Ok(Self { hangup, ..Self::listen()? })
    }

    /// Waits for a signal. Returns immediately if one has arrived since the last call.
    pub(in crate::cli) async fn received(&mut self) {
        tokio::select! {
            () = self.interrupt.received() => {}
            () = self.terminate.received() => {}
            Some(()) = OptionFuture::from(self.hangup.as_mut().map(Listener::received)) => {}
        }
    }
}

fn listen(signal: Signal) -> Result<Listener, Failure> {
    signal.listen().map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
}
