//! What a session reports about its triggers and its liveness.

use bytes::Bytes;

use crate::client::session::failure::Ending;
use crate::protocol::{TriggerId, TriggerReason};
use crate::types::Index;

/// The answer to a query, and its trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The log index as of which the state was read.
    pub index: Index,
    /// The backend's answer.
    pub reply: Bytes,
    /// The trigger. The first change after `index` fires it.
    pub trigger: TriggerId,
}

/// An asynchronous event of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A trigger has fired. It does not fire again.
    Fired {
        /// The trigger, as in [`Watched::trigger`].
        trigger: TriggerId,
        /// The reason.
        reason: TriggerReason,
    },
    /// The client could not reach the cluster for the session's timeout. The session may have expired, and other
    /// clients may hold the locks that it held by ephemeral data. Stop everything that relies on such a lock.
    Suspended,
    /// The session is alive, and did not expire while it was suspended.
    Resumed,
    /// The session has ended and its ephemeral data is removed. All triggers have fired, and this is the last notice.
    Ended(Ending),
}
