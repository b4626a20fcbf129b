//! The client's retry policy: what a call does after a failed attempt.
//!
//! [`next_step`] is a pure function of the kind of call and the cause of the failure. The
//! [peer selector](super::peers::PeerSelector::apply) then uses the returned step to choose the next peer. Each retry
//! loop that calls `next_step` has its own deadline, its own pauses between attempts, and its own error type.
//!
//! # Invariants
//! - If a request must not run twice and may have run, it is never sent again.
//! - An error says "not applied" only if the attempt has certainly not run.
//! - A request that was certainly not applied is retried if another peer can serve it. The exception is
//!   `CallKind::Probe`, which ends as soon as a peer answers `NoLeader` or `Overloaded`. Once all peers have failed,
//!   [`is_transient`] says whether waiting can help.

use crate::client::CallError;
use crate::protocol::{ChangeRefusal, NodeRefusal, RequestError};
use crate::transport::{CloseCode, ConnectError};
use crate::types::PeerId;

/// The kinds of call that the retry policy distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum CallKind {
    /// A read through a `LightSession`, or a query in a session, such as one that a [`Follow`](crate::client::Follow)
    /// sends.
    Query,
    /// A write without a request ID.
    Write,
    /// A write with a request ID: it runs once, however often it is sent.
    WriteOnce,
    /// The stream on which a node serves a session. `may_move` is set if another program may take the session over.
    Session { may_move: bool },
    /// The stream of a service's live query. `has_one_peer` is set if the client knows only one peer of the cluster.
    Live { has_one_peer: bool },
    /// A call that follows events or logs, without a deadline.
    Tail,
    /// An administrative request that changes nothing.
    AdminRead,
    /// An administrative read that checks whether the cluster is available now.
    Probe,
    /// An administrative change that must not run twice.
    Change,
    /// An administrative change that is safe to run twice: a part of an import, the start of an erasure, or a request
    /// to the archiver.
    IdempotentChange,
    /// A membership change that moves a peer to another node of a fleet. It is safe to retry, because each attempt
    /// first reads the list of members to see whether the move has already happened.
    Move,
}

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug)]
pub(in crate::client) enum Cause<'a> {
    /// The peer has answered with an error.
    Refused(&'a RequestError),
    /// The request got no answer.
    Unanswered(&'a CallError),
    /// A stream has ended or stalled, and the peer has sent no error to say why. `is_lost` is set if the node might be
    /// down.
    Interrupted { is_lost: bool },
}

/// What a call does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) enum Step {
    /// End the call.
    Stop(Outcome),
    /// End the call with an unknown outcome, because the peer has failed. Later calls avoid that peer. `is_lost` is set
    /// if the node might be down.
    Abandon { is_lost: bool },
    /// Ask the given peer. It is normally the leader, but can be any current member if the cluster has moved to other
    /// nodes.
    Redirect(PeerId),
    /// Pause, and ask any peer, because the peer that has answered knows no leader.
    FindLeader,
    /// Pause, and ask the same peer again.
    Wait,
    /// Pause, because the peer is overloaded. Then ask the same peer if it is the known leader, and otherwise any peer.
    BackOff,
    /// Pause, and avoid this peer for a while.
    Skip,
    /// Ask another peer at once.
    ///
    /// - `is_lost`: the failed peer's node might be down.
    /// - `may_recover`: the failed peer is worth waiting for, for example because it may restart. Once all peers have
    ///   failed and none is worth waiting for, the call may give up before its deadline.
    FailOver { is_lost: bool, may_recover: bool },
}

/// What is known about a request when its call ends with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Outcome {
    /// The cluster has refused the last attempt. An earlier attempt that got no answer may still have been applied.
    Refused,
    /// The request reached the log, and failed when it was applied. The cluster has recorded the error, and returns it
    /// for every attempt with the same request ID. So no earlier attempt can have succeeded, unlike with `Refused`.
    Recorded,
    /// The request might have been applied, or might still be.
    Unknown,
}

/// Decides what a call does after a failed attempt.
pub(in crate::client) fn next_step(kind: CallKind, cause: Cause<'_>) -> Step {
    let is_in_doubt = cause.may_have_run() && !kind.is_idempotent();
    match cause {
        Cause::Refused(error) => after_refusal(kind, error),
        Cause::Unanswered(error) if is_in_doubt => Step::Abandon { is_lost: error.is_loss() },
        Cause::Unanswered(error) => Step::FailOver { is_lost: error.is_loss(), may_recover: may_recover(kind, error) },
        Cause::Interrupted { is_lost } if is_in_doubt => Step::Abandon { is_lost },
        Cause::Interrupted { is_lost } => Step::FailOver { is_lost, may_recover: !kind.is_session() },
    }
}

/// Whether a failure with this `cause` might go away by itself, so that the call should wait and try again.
pub(in crate::client) fn is_transient(kind: CallKind, cause: Cause<'_>) -> bool {
    match next_step(kind, cause) {
        Step::FailOver { may_recover, .. } => may_recover,
        step => !step.is_final(),
    }
}

/// Whether the peer is short of time or memory, so that quick retries would only add to its load.
pub(in crate::client) fn is_overload(error: &RequestError) -> bool {
    match error {
        RequestError::Overloaded => true,
        RequestError::PeerStopped { reason } => lacks_room(reason),
        _ => false,
    }
}

fn after_refusal(kind: CallKind, error: &RequestError) -> Step {
    let stop = Step::Stop(Outcome::Refused);
    let fail_over = |may_recover| Step::FailOver { is_lost: false, may_recover };
    let wait_if = |may_pass| if may_pass { Step::Wait } else { Step::Stop(Outcome::Refused) };
    match error {
        RequestError::NotLeader { leader: Some(leader) } => Step::Redirect(leader.clone()),
        RequestError::NotLeader { leader: None } => Step::FindLeader,
        RequestError::NotApplied | RequestError::NotChanged(ChangeRefusal::NotStable) => Step::Wait,

        RequestError::NoLeader | RequestError::Overloaded if kind == CallKind::Probe => stop,
        // Any peer can serve a live query, so avoid the overloaded peer with `Skip`. The usual step, `BackOff`, would
        // ask the same peer again if it is the known leader.
        RequestError::Overloaded if matches!(kind, CallKind::Live { .. }) => Step::Skip,
        RequestError::Overloaded => Step::BackOff,
        // An administrative call should fail at once if all nodes are stopping, so it asks the next peer without a
        // pause. An `IdempotentChange` also moves on at once, but keeps trying until a node is back.
        RequestError::Stopping if kind.is_administrative() => fail_over(kind.is_persistent()),
        RequestError::NoLeader | RequestError::Stopping => Step::Skip,

        RequestError::NoSuchPeer { .. } if kind == (CallKind::Live { has_one_peer: true }) => stop,
        // The peer that was asked may have left the cluster. Try the other known peers, which may still be members.
        RequestError::NoSuchPeer { .. } => fail_over(false),
        RequestError::PeerStopped { reason } => fail_over(waits_for_stopped_peer(kind, reason)),
        RequestError::Quarantined => fail_over(kind.is_persistent()),

        RequestError::Unknown => match kind {
            CallKind::WriteOnce | CallKind::Session { .. } | CallKind::IdempotentChange | CallKind::Move => Step::Wait,
            CallKind::Write | CallKind::Change => Step::Stop(Outcome::Unknown),
            CallKind::Query | CallKind::Live { .. } | CallKind::Tail | CallKind::AdminRead | CallKind::Probe => stop,
        },
        RequestError::Skipped { .. } if !kind.is_session() => Step::Stop(Outcome::Recorded),
        RequestError::NotChanged(refusal) if kind == CallKind::Move => wait_if(refusal.may_pass()),
        RequestError::Superseded => wait_if(kind == CallKind::Session { may_move: false }),
        RequestError::TooMuch => wait_if(kind.is_session() || kind == CallKind::Tail),

        // A leader can deny a write before it looks up the request ID, so an earlier attempt with that ID may still
        // have succeeded. That is why the outcome is `Refused`, and not `Recorded`.
        RequestError::AccessDenied(_)
        | RequestError::PermissionDenied { .. }
        | RequestError::Invalid { .. }
        | RequestError::NotYourSession
        | RequestError::NotOpened(_) => stop,

        // For a session, these errors end only the current stream. The session must stay alive, so it waits and opens
        // another stream. Any other call ends.
        RequestError::DiskFull { .. }
        | RequestError::BackendFault { .. }
        | RequestError::Skipped { .. }
        | RequestError::AccessNotSet(_)
        | RequestError::NotCreated { .. }
        | RequestError::NotChanged(_)
        | RequestError::NotDeleted { .. }
        | RequestError::PartlyDeleted { .. }
        | RequestError::NotTransferred { .. }
        | RequestError::NotUpgraded(_) => wait_if(kind.is_session()),
    }
}

/// Whether a peer whose attempt has failed with `error` might still answer before the call's time is up.
fn may_recover(kind: CallKind, error: &CallError) -> bool {
    // Return false for sessions, so that an attempt to open a session gives up as soon as every peer has failed. A
    // session that is already open ignores this result, and keeps trying.
    if kind.is_session() {
        return false;
    }

    // An administrative call does not wait for nodes to restart, so that an operator learns at once that no node is up.
    // The exception is `IdempotentChange`, which waits.
    let waits_for_restart = kind.is_persistent() || !kind.is_administrative();
    match error {
        CallError::Lost { .. } | CallError::Timeout { .. } | CallError::Connect(ConnectError::Timeout { .. }) => true,
        CallError::Connect(ConnectError::Unreachable { .. }) => waits_for_restart,
        CallError::Connect(ConnectError::NotAdmitted { code, .. }) => {
            waits_for_restart && matches!(*code, CloseCode::SHUTDOWN | CloseCode::LIMIT)
        }
        CallError::Stopped { reason, .. } => waits_for_stopped_peer(kind, reason),
        CallError::Absent(refusal) => kind.is_persistent() && is_transient(kind, Cause::Refused(refusal)),
        CallError::Connect(
            ConnectError::NoCertificate { .. }
            | ConnectError::RefusedByServer { .. }
            | ConnectError::ServerNotTrusted { .. }
            | ConnectError::WrongNode { .. }
            | ConnectError::Incompatible { .. }
            | ConnectError::EndpointClosed { .. },
        )
        | CallError::Malformed { .. }
        | CallError::Mismatched { .. } => false,
    }
}

/// Whether a call keeps trying a peer that has stopped for this `reason`. Most reasons last until an operator steps in.
/// But a full node can have room for queries again as soon as another backend's trial or snapshot has ended.
fn waits_for_stopped_peer(kind: CallKind, reason: &str) -> bool {
    kind.is_persistent() || (kind == CallKind::Query && lacks_room(reason))
}

fn lacks_room(reason: &str) -> bool {
    matches!(NodeRefusal::decode(reason), Some(NodeRefusal::NoRoomForQueries { .. }))
}

impl CallKind {
    /// Whether the request is safe to send again, even if an earlier attempt may have run.
    pub(in crate::client) fn is_idempotent(self) -> bool {
        !matches!(self, Self::Write | Self::Change)
    }

    /// Whether the call keeps trying a peer that may be unavailable for a long time. For example, a stopped peer is
    /// unavailable until an operator steps in, and a peer in quarantine until a snapshot replaces its state.
    pub(in crate::client) fn is_persistent(self) -> bool {
        matches!(self, Self::Tail | Self::IdempotentChange)
    }

    fn is_session(self) -> bool {
        matches!(self, Self::Session { .. })
    }

    fn is_administrative(self) -> bool {
        matches!(self, Self::AdminRead | Self::Probe | Self::Change | Self::IdempotentChange | Self::Move)
    }
}

impl Cause<'_> {
    /// Whether the request may have run, or may still run, without the client's knowledge.
    pub(in crate::client) fn may_have_run(self) -> bool {
        match self {
            Self::Refused(error) => *error == RequestError::Unknown,
            Self::Unanswered(error) => error.may_have_arrived(),
            Self::Interrupted { .. } => true,
        }
    }
}

impl Step {
    /// Whether the call ends.
    pub(in crate::client) fn is_final(&self) -> bool {
        matches!(self, Self::Stop(_) | Self::Abandon { .. })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::access::{Access, AccessDenied};
    use crate::protocol::{BackendFault, GuestFault, SessionRefusal};
    use crate::transport::FrameError;
    use crate::types::{Index, NodeAddr};

    const KINDS: [CallKind; 13] = [
        CallKind::Query,
        CallKind::Write,
        CallKind::WriteOnce,
        CallKind::Session { may_move: false },
        CallKind::Session { may_move: true },
        CallKind::Live { has_one_peer: false },
        CallKind::Live { has_one_peer: true },
        CallKind::Tail,
        CallKind::AdminRead,
        CallKind::Probe,
        CallKind::Change,
        CallKind::IdempotentChange,
        CallKind::Move,
    ];

    const NO_ROOM: &str = "it answers no queries for now, for which the backend needs at least 38 MiB";

    fn node() -> NodeAddr {
        "a:1".parse().unwrap()
    }

    /// Pairs each error with the steps that `next_step` must return for it. The string has one character for each of
    /// [`KINDS`], in order, and spaces only group the characters. [`symbol`] says which step each character stands for.
    fn refusals() -> Vec<(&'static str, RequestError)> {
        let fault = BackendFault { kind: GuestFault::BrokenContract, message: String::new() };
        let denied = AccessDenied { client: String::new(), needed: Access::Write };
        vec![
            (">>> >> >> > >>>>>", RequestError::NotLeader { leader: Some("kv@a:1".parse().unwrap()) }),
            ("lll ll ll l lllll", RequestError::NotLeader { leader: None }),
            ("www ww ww w wwwww", RequestError::NotApplied),
            ("www ww ww w wwwww", RequestError::NotChanged(ChangeRefusal::NotStable)),
            ("sss ss ss s s.sss", RequestError::NoLeader),
            ("bbb bb ss b b.bbb", RequestError::Overloaded),
            ("sss ss ss s fffFf", RequestError::Stopping),
            ("fff ff f. f fffff", RequestError::NoSuchPeer { name: String::new(), node: node() }),
            ("fff ff ff F fffFf", RequestError::PeerStopped { reason: String::new() }),
            ("Fff ff ff F fffFf", RequestError::PeerStopped { reason: NO_ROOM.to_owned() }),
            ("fff ff ff F fffFf", RequestError::Quarantined),
            (".?w ww .. . ..?ww", RequestError::Unknown),
            ("=== ww == = =====", RequestError::Skipped { index: Index(1), fault }),
            ("... ww .. . ....w", RequestError::NotChanged(ChangeRefusal::InProgress)),
            ("... ww .. . .....", RequestError::NotChanged(ChangeRefusal::Diverged)),
            ("... w. .. . .....", RequestError::Superseded),
            ("... ww .. w .....", RequestError::TooMuch),
            ("... ww .. . .....", RequestError::DiskFull { nodes: Vec::new() }),
            ("... ww .. . .....", RequestError::BackendFault { message: String::new() }),
            ("... ww .. . .....", RequestError::PartlyDeleted { failures: Vec::new() }),
            ("... .. .. . .....", RequestError::AccessDenied(denied)),
            ("... .. .. . .....", RequestError::PermissionDenied { identity: String::new() }),
            ("... .. .. . .....", RequestError::Invalid { reason: String::new() }),
            ("... .. .. . .....", RequestError::NotYourSession),
            ("... .. .. . .....", RequestError::NotOpened(SessionRefusal::TooManySessions)),
        ]
    }

    fn call_errors() -> Vec<(&'static str, CallError)> {
        let after = Duration::ZERO;
        let not_admitted = ConnectError::NotAdmitted { node: node(), code: CloseCode::LIMIT, reason: String::new() };
        vec![
            ("F!F ff FF F FF!FF", CallError::Lost { node: node(), source: FrameError::Finished }),
            ("F!F ff FF F FF!FF", CallError::Timeout { node: node(), after }),
            ("f!f ff ff f ff!ff", CallError::Mismatched { node: node() }),
            ("FFF ff FF F FFFFF", ConnectError::Timeout { node: node(), after }.into()),
            ("FFF ff FF F fffFf", ConnectError::Unreachable { node: node(), reason: String::new() }.into()),
            ("FFF ff FF F fffFf", not_admitted.into()),
            ("fff ff ff f fffff", ConnectError::NoCertificate { node: node() }.into()),
            ("fff ff ff F fffFf", CallError::Stopped { node: node(), reason: String::new() }),
            ("Fff ff ff F fffFf", CallError::Stopped { node: node(), reason: NO_ROOM.to_owned() }),
            ("fff ff ff F fffFf", CallError::Absent(RequestError::Stopping)),
            ("fff ff ff f fffff", CallError::Absent(RequestError::NoSuchPeer { name: String::new(), node: node() })),
        ]
    }

    fn symbol(step: Step) -> char {
        match step {
            Step::Stop(Outcome::Refused) => '.',
            Step::Stop(Outcome::Recorded) => '=',
            Step::Stop(Outcome::Unknown) => '?',
            Step::Abandon { .. } => '!',
            Step::Redirect(_) => '>',
            Step::FindLeader => 'l',
            Step::Wait => 'w',
            Step::BackOff => 'b',
            Step::Skip => 's',
            Step::FailOver { may_recover: false, .. } => 'f',
            Step::FailOver { may_recover: true, .. } => 'F',
        }
    }

    fn for_each_cause(check: impl Fn(&str, Cause<'_>)) {
        refusals().iter().for_each(|(row, error)| check(row, Cause::Refused(error)));
        call_errors().iter().for_each(|(row, error)| check(row, Cause::Unanswered(error)));
        check("F!F ff FF F FF!FF", Cause::Interrupted { is_lost: true });
    }

    #[test]
    fn each_kind_of_call_takes_the_step_in_the_table() {
        for_each_cause(|row, cause| {
            let steps = String::from_iter(KINDS.map(|kind| symbol(next_step(kind, cause))));
            assert_eq!(steps, row.replace(' ', ""), "{cause:?}");
        });
    }

    #[test]
    fn a_request_that_must_not_run_twice_ends_as_unknown_exactly_if_it_may_have_run() {
        for_each_cause(|_, cause| {
            for kind in [CallKind::Write, CallKind::Change] {
                let is_unknown = matches!(next_step(kind, cause), Step::Stop(Outcome::Unknown) | Step::Abandon { .. });
                assert_eq!(is_unknown, cause.may_have_run(), "{kind:?} after {cause:?}");
            }
        });
    }

    #[test]
    fn a_write_that_may_run_twice_is_retried_until_its_outcome_is_known() {
        for_each_cause(|_, cause| {
            for kind in [CallKind::WriteOnce, CallKind::IdempotentChange, CallKind::Session { may_move: true }] {
                assert!(!cause.may_have_run() || !next_step(kind, cause).is_final(), "{kind:?} after {cause:?}");
            }
        });
    }

    #[test]
    fn only_a_probe_gives_up_on_a_busy_or_leaderless_cluster() {
        for error in [RequestError::Overloaded, RequestError::NoLeader] {
            for kind in KINDS {
                assert_eq!(is_transient(kind, Cause::Refused(&error)), kind != CallKind::Probe, "{kind:?}: {error}");
            }
        }
    }

    #[test]
    fn a_lack_of_time_or_of_room_is_an_overload() {
        let overloads = Vec::from_iter(refusals().into_iter().map(|(_, error)| error).filter(is_overload));
        assert_eq!(overloads, [RequestError::Overloaded, RequestError::PeerStopped { reason: NO_ROOM.to_owned() }]);
    }

    #[test]
    fn a_request_that_has_not_arrived_goes_to_another_peer() {
        for (_, error) in call_errors().iter().filter(|(_, error)| !error.may_have_arrived()) {
            for kind in KINDS {
                assert!(
                    matches!(next_step(kind, Cause::Unanswered(error)), Step::FailOver { .. }),
                    "{kind:?}: {error}"
                );
            }
        }
    }
}
