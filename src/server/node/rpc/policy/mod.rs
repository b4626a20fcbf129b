//! The table of requests: which roles may send each, what it is charged, and whether its client can retry it elsewhere.
//!
//! Wherever a request arrives, its role is checked before its handler runs, so handlers refuse no role. They do check a
//! cluster's access list, which only its replica knows. The console's requests are not charged.

// A new request must not compile until it has a row.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::protocol::extension::{EventsRequest, ExtensionRequest};
use crate::protocol::fleet::FleetRequest;
use crate::protocol::{Request, RequestError};
use crate::server::node::rpc::quota::{Quota, RequestPermits};
use crate::transport::{Charge, Role};

use Completion::{Awaited, Cancellable, Retryable};
use Cost::{Free, Permit, PermitUnlessNode, Waiting};
use Roles::{Admins, AdminsAndClients, All, Nodes, NodesAndAdmins};

/// What a request that waits without a permit is charged, in bytes.
const WAITING_BYTES: usize = 2 << 10;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    roles: Roles,
    cost: Cost,
    completion: Completion,
}

/// Who may send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Roles {
    All,
    Nodes,
    Admins,
    NodesAndAdmins,
    AdminsAndClients,
}

/// What a request takes from its sender's quota until it is answered, besides the bytes of its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cost {
    Free,
    /// [`WAITING_BYTES`].
    Waiting,
    Permit,
    /// A node has a request waiting for each cluster that its callers use. The connection's streams limit those.
    PermitUnlessNode,
}

/// Whether a request on a stream of its own may end without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Completion {
    /// A shutdown waits for it, and it continues if its client abandons the stream.
    Awaited,
    /// A shutdown waits for it, but it ends if its client abandons the stream.
    Cancellable,
    /// It ends in both cases. After a shutdown, its client asks another node.
    Retryable,
}

/// The part of a quota that a request holds until this is dropped.
#[derive(Default)]
#[must_use]
pub(crate) struct QuotaGuard {
    _permit: Option<RequestPermits>,
    _bytes: Option<Charge>,
}

impl Request {
    #[inline]
    pub(crate) fn policy(&self) -> Policy {
        match self {
            // A multiplexed stream takes the permits of these and of sessions itself.
            Self::Write { .. } | Self::WriteOnce { .. } | Self::Query { .. } => row(All, Permit, Awaited),
            Self::Session { .. } => Policy::SESSION,
            Self::Live { .. } => Policy::LIVE,
            Self::Status | Self::Report | Self::Members { .. } | Self::Interface { .. } | Self::Signatures { .. } => {
                row(All, Permit, Awaited)
            }

            // The requests that these carry have their own rows.
            Self::Numbered => row(All, Free, Awaited),
            Self::OnBehalfOf { .. } | Self::WithClaims { .. } => Policy::ON_BEHALF,

            // A node sends these for an administrator whose certificate its console has verified.
            Self::Transfer { .. } | Self::Delete { is_forced: false, .. } => row(All, Permit, Awaited),
            Self::ChangeMembers { .. }
            | Self::Access { .. }
            | Self::SetAccess { .. }
            | Self::Settings { .. }
            | Self::Timers { .. }
            | Self::ChangeTimer { .. }
            | Self::ReadData { .. }
            | Self::WriteData { .. }
            | Self::Backup { .. }
            | Self::Logs { .. } => row(AdminsAndClients, Permit, Awaited),

            // No access list can allow a client to choose a component.
            Self::Create(_) | Self::Restore { .. } | Self::Upgrade { .. } => row(Admins, Permit, Awaited),
            Self::Canary { .. } => row(Admins, Permit, Cancellable),
            // There might be no majority to confirm the access list.
            Self::Delete { is_forced: true, .. } => row(Admins, Permit, Awaited),
        }
    }
}

impl ExtensionRequest {
    pub(crate) fn policy(&self) -> Policy {
        match self {
            // Every client of an identity has one of these waiting, so they must not use up its permits.
            Self::Locate { .. } => row(All, Waiting, Retryable),
            // As on a session's stream, at most one for each session waits.
            Self::Ping { .. } => row(All, Free, Retryable),
            Self::Survey(_) => row(All, Permit, Retryable),
            Self::Deletions { .. } => row(Nodes, Free, Retryable),
            Self::SampledQueries { .. } => row(Nodes, Permit, Retryable),
            Self::ReviewArchives(_) => row(NodesAndAdmins, Permit, Awaited),

            Self::LastId { .. } | Self::Import { .. } | Self::RotateSeed { .. } | Self::RotateSeedOnly { .. } => {
                row(AdminsAndClients, Permit, Awaited)
            }
            // Its trial can take long, and writes must not pause for an operator who has given up meanwhile.
            Self::HandOver { .. } => row(AdminsAndClients, Permit, Cancellable),
            Self::Archive { .. } | Self::BeginErasure { .. } | Self::TrimLog { .. } | Self::Component { .. } => {
                row(AdminsAndClients, Permit, Retryable)
            }
            Self::Restore { .. }
            | Self::RestoreWithOptions { .. }
            | Self::UpgradeFrom { .. }
            | Self::ForcedWrite { .. }
            | Self::DeleteLeftovers { .. } => row(Admins, Permit, Awaited),
            Self::TryUpgrade { .. } | Self::TryUpgradeAndCalls { .. } => row(Admins, Permit, Cancellable),

            Self::Events { request, .. } => request.policy(),
            Self::Fleet(request) => request.policy(),
        }
    }
}

impl EventsRequest {
    pub(crate) fn policy(&self) -> Policy {
        match self {
            Self::Streams | Self::Read(_) => row(AdminsAndClients, Permit, Retryable),
            Self::Webhook { .. }
            | Self::Status { .. }
            | Self::Change(_)
            | Self::Retry(_)
            | Self::PendingWork
            | Self::BlockingEvents
            | Self::SkipEvent { .. }
            | Self::MovePush { .. } => row(AdminsAndClients, Permit, Awaited),
        }
    }
}

impl FleetRequest {
    pub(crate) fn policy(&self) -> Policy {
        match self {
            Self::Nodes | Self::Find { .. } => row(All, PermitUnlessNode, Retryable),
            Self::Poll(_) | Self::ExtendedPoll { .. } | Self::Admission { .. } => {
                row(Nodes, PermitUnlessNode, Retryable)
            }
            Self::PinLeader { .. } => row(Nodes, PermitUnlessNode, Awaited),
            Self::Mark { .. }
            | Self::StepDown { .. }
            | Self::CreateSkippingSilent(_)
            | Self::RestoreSkippingSilent { .. } => row(Admins, PermitUnlessNode, Awaited),

            // Once authorized, these take over their stream, and `fleet::relay` charges and ends it.
            Self::OfferRelay { .. } | Self::Relay { .. } => row(AdminsAndClients, PermitUnlessNode, Awaited),
            Self::Relayed { .. } => row(Nodes, PermitUnlessNode, Awaited),
        }
    }
}

const fn row(roles: Roles, cost: Cost, completion: Completion) -> Policy {
    Policy { roles, cost, completion }
}

impl Policy {
    // These rows have names because they also apply where there is no `Request`.
    pub(crate) const SESSION: Self = row(All, Permit, Awaited);
    pub(crate) const LIVE: Self = row(All, Permit, Awaited);
    pub(crate) const ON_BEHALF: Self = row(NodesAndAdmins, Free, Awaited);

    /// Checks the sender's role, and counts the request against its quota.
    #[inline]
    pub(super) fn admit(self, sender: &Role, quota: &Arc<Quota>) -> Result<QuotaGuard, RequestError> {
        self.authorize(sender)?;
        match self.cost {
            Free => Ok(QuotaGuard::default()),
            PermitUnlessNode if sender.is_node() => Ok(QuotaGuard::default()),
            Permit | PermitUnlessNode => {
                let permit = quota.permit().ok_or(RequestError::Overloaded)?;
                Ok(QuotaGuard { _permit: Some(permit), _bytes: None })
            }
            Waiting => {
                let mut bytes = quota.bytes().charge();
                if !bytes.add(WAITING_BYTES) {
                    return Err(RequestError::Overloaded);
                }
                Ok(QuotaGuard { _permit: None, _bytes: Some(bytes) })
            }
        }
    }

    /// Only checks the role, where the caller does the counting.
    #[inline]
    pub(crate) fn authorize(self, sender: &Role) -> Result<(), RequestError> {
        if self.allows(sender) { Ok(()) } else { Err(RequestError::PermissionDenied { identity: sender.to_string() }) }
    }

    #[inline]
    pub(crate) fn allows(self, sender: &Role) -> bool {
        match sender {
            Role::Node(_) => matches!(self.roles, All | Nodes | NodesAndAdmins),
            Role::Admin(_) => matches!(self.roles, All | Admins | NodesAndAdmins | AdminsAndClients),
            Role::Client(_) => matches!(self.roles, All | AdminsAndClients),
        }
    }

    /// Whether the client can ask another node, so that a shutdown need not wait.
    pub(crate) fn is_retryable(self) -> bool {
        self.completion == Retryable
    }

    /// Whether the node stops working on the request if the client abandons its stream.
    pub(crate) fn is_cancellable(self) -> bool {
        self.completion != Awaited
    }
}
