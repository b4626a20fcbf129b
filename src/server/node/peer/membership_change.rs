//! The state of the membership change that a peer performs as leader.

use std::collections::BTreeSet;
use std::sync::Weak;

use tokio::sync::oneshot;

use crate::protocol::RequestError;
use crate::types::{Incarnation, Index, PeerId};

/// A leader's current membership change. There is at most one at a time.
#[derive(Default)]
pub(in crate::server::node) struct MembershipChangeState {
    /// Lives as long as the coordinator of the change (`MembershipPlan::permit`).
    pub(in crate::server::node) permit: Weak<()>,
    /// The change in progress, if a client is waiting for it.
    pub(in crate::server::node) waiting: Option<WaitingChange>,
    /// The earliest time at which this leader may next replace rolled-back peers. Set when it first finds one.
    pub(in crate::server::node) next_replacement_ms: Option<u64>,
}

/// A change in progress, and the client that is waiting for it.
pub(in crate::server::node) struct WaitingChange {
    /// The first entry of the change.
    pub(in crate::server::node) first_step: Index,
    /// The desired voters.
    pub(in crate::server::node) target: BTreeSet<Incarnation>,
    /// The voters that the change removes.
    pub(in crate::server::node) removed: Vec<(Incarnation, PeerId)>,
    pub(in crate::server::node) deadline_ms: u64,
    pub(in crate::server::node) reply: oneshot::Sender<Result<(), RequestError>>,
}

impl MembershipChangeState {
    /// Whether a client is waiting for a change to complete.
    pub(in crate::server::node) fn has_waiting_client(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether a coordinator is preparing or performing a change.
    pub(in crate::server::node) fn is_coordinated(&self) -> bool {
        self.permit.strong_count() > 0
    }
}
