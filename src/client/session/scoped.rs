//! A session that closes when it is dropped.

use std::ops::Deref;

use tokio::runtime::Handle;

use super::Session;

/// A session that the library opens for its own purposes. Dropping it closes it in the background, so that its
/// ephemeral data does not stay until the timeout.
pub(crate) struct ScopedSession {
    /// `None` only while it is being dropped.
    session: Option<Session>,
    runtime: Handle,
}

impl ScopedSession {
    /// Must be called within a runtime.
    pub(crate) fn new(session: Session) -> Self {
        Self { session: Some(session), runtime: Handle::current() }
    }
}

impl Deref for ScopedSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.session.as_ref().expect("it has not been dropped")
    }
}

impl Drop for ScopedSession {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            // The task might never run. This ends the standby's pings, so a session that cannot be closed expires.
            let _ = session.shared.close();
            self.runtime.spawn(async move { drop(session.close().await) });
        }
    }
}
