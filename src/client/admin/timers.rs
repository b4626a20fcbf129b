//! Lists, runs and drops the timers of a service.

use std::time::Duration;

use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::protocol::{Reply, Request, TimerAction, TimerInfo, TimerPage};
use crate::types::PeerId;

/// Completes the error message for nodes that predate these requests.
const NO_TIMERS: &str = "cannot list or change timers";

impl ClusterAdmin {
    /// Returns a page of a service's timers, in the order of their names. A page with fewer than `page.limit` timers is
    /// the last one. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`], including when the cluster does not run a service.
    pub async fn timers(&self, page: &TimerPage, timeout: Duration) -> Result<Vec<TimerInfo>, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::Timers {
            peer: peer.name().to_owned(),
            page: page.clone(),
            timeout_ms,
        };
        match self.ask_leader(request, timeout, false).await.map_err(|error| error.explained(NO_TIMERS))? {
            (_, Reply::Timers(timers)) => Ok(timers),
            (leader, _) => Err(MembershipError::Call(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Makes a service's timer due, or drops it, through a log entry. Returns whether the timer existed. A timer that
    /// is made due runs right afterwards, and is retried if it fails. Needs an admin certificate, or admin access to
    /// the cluster, and [feature level](crate::feature_level::FeatureLevel::TIMER_RETRIES) 6.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`MembershipError::Unknown`] and
    /// [`RequestError::Unknown`](crate::protocol::RequestError::Unknown) the timer may have been changed, or may still
    /// be.
    pub async fn change_timer(
        &self,
        name: &str,
        action: TimerAction,
        timeout: Duration,
    ) -> Result<bool, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::ChangeTimer {
            peer: peer.name().to_owned(),
            name: name.to_owned(),
            action,
            timeout_ms,
        };
        match self.ask_leader(request, timeout, true).await.map_err(|error| error.explained(NO_TIMERS))? {
            (_, Reply::TimerChanged { existed }) => Ok(existed),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }
}
