//! The signals that ask this process to stop.

use std::io;
use std::mem::MaybeUninit;

use tokio::signal::unix::{self, SignalKind};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Signal {
    Interrupt,
    Terminate,
    Hangup,
}

/// Receives a signal. Its default action stays replaced for as long as the process runs.
pub(crate) struct Listener(unix::Signal);

impl Signal {
    /// Starts listening. Must be called within a runtime.
    pub(crate) fn listen(self) -> io::Result<Listener> {
        unix::signal(self.kind()).map(Listener)
    }

    /// Whether this process ignores the signal, as it does SIGHUP under `nohup`.
    #[allow(unsafe_code)]
    pub(crate) fn is_ignored(self) -> bool {
        let mut action = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: without a new action, the call changes nothing. The last pointer is valid for a `sigaction`.
        let result = unsafe { libc::sigaction(self.kind().as_raw_value(), std::ptr::null(), action.as_mut_ptr()) };
        // SAFETY: a `sigaction` consists of integers and optional pointers, and all of them were zeroed or written.
        let action = unsafe { action.assume_init() };
        result == 0 && action.sa_sigaction == libc::SIG_IGN
    }

    fn kind(self) -> SignalKind {
        match self {
            Self::Interrupt => SignalKind::interrupt(),
            Self::Terminate => SignalKind::terminate(),
            Self::Hangup => SignalKind::hangup(),
        }
    }
}

impl Listener {
    /// Waits for the signal. Returns immediately if it has arrived since the last call.
    pub(crate) async fn received(&mut self) {
        self.0.recv().await;
    }
}
