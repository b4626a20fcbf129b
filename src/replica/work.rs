//! The types that go in and out of a replica: the time, reads, jobs for the machine, answers and effects.

use bytes::Bytes;

use crate::access::{Access, AccessList, SharedClaims};
use crate::codec;
use crate::machine::{BackendAnswer, BackendReply, Caller, Fault, Machine, MachineView, ReadSet, Run, ViewAnswer};
use crate::protocol::{BackendFault, RequestError, SessionEvent, TimerPage, TriggerId};
use crate::raft::{Envelope, LogRead, SnapshotMeta, SoftState, Write};
use crate::replica::{Origin, PeerMessage};
use crate::types::{Digest, HashChain, Index, SessionId};

/// Why the timers of a backend cannot be listed.
const NO_SERVICE: &str = "only the timers of a service can be listed: this cluster runs a backend, which keeps its own";

/// The current time. A replica never reads a clock itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since the Unix epoch. Entries are stamped with it; it is never compared with another node's clock.
    pub wall_ms: u64,
    /// Milliseconds since an arbitrary fixed point, for deadlines. It never decreases.
    pub monotonic_ms: u64,
}

/// Identifies a waiting client. The driver chooses it and receives it back with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a session stream. The driver chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionStreamId(pub u64);

/// The client that waits for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// A client without a session.
    Client(Ticket),
    /// The client of a session.
    Session {
        /// Its session stream.
        stream: SessionStreamId,
        /// The query and its trigger.
        id: TriggerId,
        /// Whether to arm the trigger.
        watch: bool,
    },
}

/// A pending read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The client that waits for it.
    pub requester: Requester,
    /// Whose turn it takes while queries wait for the machine.
    pub origin: Origin,
    /// The client's name in the access list; `None` if it has unrestricted access.
    pub client: Option<String>,
    /// The claims of the client's token.
    pub claims: SharedClaims,
    /// The client's session, if it uses one.
    pub session: Option<SessionId>,
    /// What to read.
    pub wanted: Wanted,
    /// The time at which the client gets an error instead, unless the query has started, by [`Now::monotonic_ms`].
    pub deadline_ms: u64,
    /// Whether the machine's time is recent enough for this query.
    pub time: QueryTime,
}

/// Whether a machine's time is recent enough for a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryTime {
    /// The time is recent enough.
    #[default]
    Recent,
    /// The time is too stale for an answer that depends on it.
    Old,
    /// The time has advanced since the query arrived, or will before the query runs.
    Advanced,
}

/// What a client wants to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The backend's answer to this request. It needs [`Access::Read`].
    Answer(Bytes),
    /// The access list or the settings. It needs [`Access::Admin`]. When the answer arrives,
    /// [`Replica::access`](super::Replica::access) and [`Replica::settings`](super::Replica::settings) return values
    /// that were in effect at some time since the request.
    Access,
    /// Timers of a service, as an encoded list of [`TimerInfo`](crate::protocol::TimerInfo). It needs
    /// [`Access::Admin`].
    Timers(Box<TimerPage>),
    /// The signatures of the named function of a service, as an encoded list of
    /// [`Signature`](crate::protocol::Signature). It needs [`Access::Read`].
    Signatures(String),
}

impl Query {
    /// The session stream that waits for it, if any.
    #[must_use]
    pub fn stream(&self) -> Option<SessionStreamId> {
        match self.requester {
            Requester::Client(_) => None,
            Requester::Session { stream, .. } => Some(stream),
        }
    }

    /// Whether this answer must be dropped, and the query reported as [outdated](super::Replica::outdated).
    #[must_use]
    pub fn needs_present_time(&self, answer: &ViewAnswer) -> bool {
        self.time == QueryTime::Old && answer.reads.clock
    }

    /// Checks the client's access, and returns the request for the backend.
    ///
    /// # Errors
    /// The final answer, if the backend need not be called because the client lacks access or the query is for the
    /// host.
    pub fn for_backend(&self, machine: &Machine) -> Result<&Bytes, Result<BackendAnswer, RequestError>> {
        self.check_access(&machine.access().list).map_err(Err)?;
        match &self.wanted {
            Wanted::Answer(request) => Ok(request),
            Wanted::Access => Err(Ok(BackendAnswer { reply: Ok(Bytes::new()), watched: Vec::new() })),
            // Queries of a service are answered from its views.
            Wanted::Timers(_) | Wanted::Signatures(_) => {
                Err(Err(RequestError::Invalid { reason: NO_SERVICE.to_owned() }))
            }
        }
    }

    /// Checks the client's access, and answers the query from a view of the machine's state.
    ///
    /// # Errors
    /// [`RequestError::AccessDenied`], or [`RequestError::BackendFault`] if the query crashed the component.
    pub fn answer_from(&self, view: &MachineView) -> Result<ViewAnswer, RequestError> {
        self.check_access(&view.access().list)?;

        let of_host = |reply: Bytes| ViewAnswer { reply: Ok(reply), reads: ReadSet::default() };
        let answer = match &self.wanted {
            Wanted::Answer(request) => view.query(
                &Caller {
                    session: self.session.map(|session| session.0),
                    client: self.client.clone(),
                    claims: self.claims.to_claims(),
                    is_host: false,
                },
                request,
            ),
            Wanted::Access => Ok(of_host(Bytes::new())),
            Wanted::Signatures(function) => Ok(of_host(codec::encode(&view.signatures(function)).into())),
            Wanted::Timers(page) => {
                let timers = view.state().timers(page.after.as_deref(), page.only_failing, page.limit.into());
                timers.map(|timers| of_host(codec::encode(&timers).into()))
            }
        };

        answer.map_err(|fault| {
            let message = match fault {
                Fault::Guest { kind, message } => BackendFault { kind, message }.to_string(),
                Fault::Host(message) => message,
            };
            RequestError::BackendFault { message }
        })
    }

    fn check_access(&self, list: &AccessList) -> Result<(), RequestError> {
        let needed = match self.wanted {
            Wanted::Answer(_) | Wanted::Signatures(_) => Access::Read,
            Wanted::Access | Wanted::Timers(_) => Access::Admin,
        };
        let allowed = self.client.as_ref().map_or(Ok(()), |client| list.check_client(client, needed));
        allowed.map_err(RequestError::AccessDenied)
    }
}

/// A job for the replica's machine. Jobs run one at a time, in the given order.
#[derive(Debug, PartialEq, Eq)]
pub enum Job {
    /// Restores the machine from this snapshot. The result is [`Replica::restored`](super::Replica::restored).
    Restore(SnapshotMeta),
    /// Applies entries. The result is [`Replica::applied`](super::Replica::applied). If the component crashes on an
    /// entry, that covers the entries before it, and [`Replica::apply_failed`](super::Replica::apply_failed) follows.
    /// If the batch ends early, [`Replica::apply_paused`](super::Replica::apply_paused) follows.
    Apply(Run),
    /// Rebuilds the machine as it was after this entry, with this hash chain.
    Rewind(Index, HashChain),
    /// Answers queries from the state after this entry or a later one. The result is
    /// [`Replica::answered`](super::Replica::answered), after the reports of earlier jobs, and perhaps of later ones.
    /// It is [`Replica::declined`](super::Replica::declined) if the machine has not reached this entry, because it
    /// crashed earlier. While the machine is being rebuilt, queries can be answered before the jobs that wait for it.
    Query(Index, Vec<Query>),
    /// Begins to build the machine that answers queries, because a reader was redirected for lack of it. There is no
    /// result: see [`Replica::set_query_machine_missing`](super::Replica::set_query_machine_missing).
    PrepareQueries,
    /// Writes a snapshot of the current state. The result is
    /// [`Replica::snapshot_taken`](super::Replica::snapshot_taken) once the file is durable, or
    /// [`Replica::snapshot_failed`](super::Replica::snapshot_failed), including when there is no machine.
    Snapshot(SnapshotMeta),
    /// Writes a snapshot that replaces the state of a diverged replica. It must come from the same machine that applies
    /// entries, since a majority agrees with that one. A machine that is rebuilt from snapshot and log might differ, if
    /// that is how the replicas came to differ.
    SnapshotAsIs(SnapshotMeta),
    /// Hashes the backend's instance, if the machine is at this entry. The result is
    /// [`Replica::hashed`](super::Replica::hashed). Otherwise there is none.
    Hash(Index),
}

/// The machine's answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryAnswer {
    /// The client that waits for it.
    pub requester: Requester,
    /// The answer shows the state after this entry.
    pub index: Index,
    /// The backend's answer, or why there is none.
    pub result: Result<BackendAnswer, RequestError>,
}

/// An answer for a client without a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The client's ticket.
    pub ticket: Ticket,
    /// The index of the write, or of the state that was read, with the backend's reply.
    pub result: Result<(Index, BackendReply), RequestError>,
}

/// An attempt of a session's write that would have missed its deadline, and will never reach the log. Its client can learn
/// that long before its [`SessionEvent::Written`], which says whether an earlier attempt has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DroppedWrite {
    /// The stream on which the attempt came.
    pub stream: SessionStreamId,
    /// The write's number.
    pub seq: u64,
}

/// The effects that a replica asks its driver to carry out. Those that come from [`raft::Ready`](crate::raft::Ready)
/// must be ordered as described there.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The change to make durable. The driver then calls [`Replica::persisted`](super::Replica::persisted).
    pub write: Option<Write>,
    /// Messages for other peers.
    pub messages: Vec<PeerMessage>,
    /// Entries to read from the store. The driver then calls [`Replica::log_read`](super::Replica::log_read).
    pub log_reads: Vec<LogRead>,
    /// Snapshots to transfer, with their messages. The driver then calls
    /// [`Replica::snapshot_sent`](super::Replica::snapshot_sent).
    pub snapshots: Vec<Envelope>,
    /// Jobs for the machine.
    pub jobs: Vec<Job>,
    /// Answers for clients.
    pub answers: Vec<Answer>,
    /// Notices for session streams, to send before `events`. Some of the streams might have ended.
    pub dropped_writes: Vec<DroppedWrite>,
    /// Events for session streams, in this order. [`SessionEvent::Ended`] and [`SessionEvent::Detached`] end a stream.
    pub events: Vec<(SessionStreamId, SessionEvent)>,
    /// A component that the machine needs to continue. The driver then calls
    /// [`Replica::component_ready`](super::Replica::component_ready) or
    /// [`Replica::component_missing`](super::Replica::component_missing).
    pub component: Option<Digest>,
    /// Set when the role, the term or the leader has changed.
    pub status: Option<SoftState>,
    /// Set when the replica must stop: the reason.
    pub stop: Option<String>,
}
