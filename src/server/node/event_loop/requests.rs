//! Routes sessionless client requests to their replicas, and the replies back.
//!
//! [`EventLoop::register_client`] stores the client's reply channel under a ticket. The replica only sees the ticket,
//! and returns it in an [`Answer`] to [`EventLoop::answer_client`].

use bytes::Bytes;

use crate::access::{Access, SharedClaims};
use crate::codec;
use crate::machine::Command;
use crate::protocol::{Reply, RequestError};
use crate::replica::{Answer, Origin, Ticket, Wanted};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::waiting_clients::{RequestKind, WaitingClient};
use crate::server::node::event_loop::write_blockage::WriteBlockage;
use crate::server::node::messages::event::{AdminChange, HostRead, SetAccess};
use crate::server::node::messages::replies::ReplyTo;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::Need;
use crate::server::telemetry::latencies::Latencies;
use crate::server::telemetry::request_trace::{RequestTrace, TraceKey};
use crate::types::{Digest, Incarnation};

/// A write without a session.
pub(super) struct ClientWrite {
    pub(super) kind: RequestKind,
    /// The client and the access that it must have, or `None` for an administrator.
    pub(super) needed: Option<(String, Access)>,
    /// Whether it has claims, or its caller is anonymous.
    pub(super) needs_callers: bool,
    /// Encoded as a log entry's data.
    pub(super) command: Bytes,
    pub(super) trace: Option<Box<RequestTrace>>,
}

impl EventLoop {
    /// Passes a write to its replica, unless the client lacks access, or disks or memory are full.
    pub(super) fn write(&mut self, name: &str, write: ClientWrite, timeout_ms: u64, reply: ReplyTo) {
        let ClientWrite { kind, needed, needs_callers, command, trace } = write;
        let client = needed.as_ref().map(|(client, _)| client.as_str());
        let origin = kind.needs_admission().then(|| Origin::new(client, reply.connection()));
        let denied = needed.and_then(|(client, access)| self.access_error(name, &client, access));
        let is_exempt = |blockage: &WriteBlockage| {
            matches!(blockage, WriteBlockage::Memory(_)) && !matches!(kind, RequestKind::Write | RequestKind::WriteOnce)
        };
        let blocked = || self.write_refusal(self.incarnation_named(name)?).filter(|blockage| !is_exempt(blockage));
        if let Some(error) = denied.or_else(|| blocked().map(WriteBlockage::into_error)) {
            refuse(&self.parts.latencies, kind, reply, error);
            return;
        }
        let deadline_ms = self.now().monotonic_ms + timeout_ms;
        if let Some((ticket, peer)) = self.register_client(name, kind, reply) {
            match kind {
                // That level includes request IDs.
                _ if needs_callers => peer.replica.write_with_caller(ticket, origin, command, deadline_ms),
                RequestKind::WriteOnce => peer.replica.write_once(ticket, origin, command, deadline_ms),
                RequestKind::AdminWrite(change) => {
                    peer.replica.write_at_level(ticket, origin, command, change.level(), deadline_ms)
                }
                RequestKind::SetAccess(level) => {
                    peer.replica.write_at_level(ticket, origin, command, level, deadline_ms)
                }
                _ => peer.replica.write(ticket, origin, command, deadline_ms),
            }
            let peer = peer.replica.raft().id();
            self.traces.add(peer, TraceKey::Client(ticket), trace);
        }
    }

    /// Replaces the access list of a cluster. Only the cluster's administrators may send this write.
    pub(super) fn set_access(&mut self, name: &str, set: SetAccess, timeout_ms: u64, reply: ReplyTo) {
        let SetAccess { by, expected, list } = set;
        let needed = by.clone().map(|client| (client, Access::Admin));
        let kind = RequestKind::SetAccess(list.level());
        let command = Command::SetAccess { by, expected, list }.encode();
        self.write(name, ClientWrite { kind, needed, needs_callers: false, command, trace: None }, timeout_ms, reply);
    }

    pub(super) fn query(
        &mut self,
        name: &str,
        client: Option<String>,
        kind: RequestKind,
        wanted: Wanted,
        timeout_ms: u64,
        reply: ReplyTo,
    ) {
        let deadline_ms = self.now().monotonic_ms + timeout_ms;
        if let Some((ticket, peer)) = self.register_client(name, kind, reply) {
            peer.replica.query(ticket, client, wanted, deadline_ms);
        }
    }

    /// Passes a query for the component to its replica.
    pub(super) fn query_component(
        &mut self,
        name: &str,
        caller: (Option<String>, SharedClaims),
        kind: RequestKind,
        request: Bytes,
        timeout_ms: u64,
        reply: ReplyTo,
    ) {
        let deadline_ms = self.now().monotonic_ms + timeout_ms;
        let origin = Origin::new(caller.0.as_deref(), reply.connection());
        if let Some((ticket, peer)) = self.register_client(name, kind, reply) {
            peer.replica.query_with_claims(ticket, origin, caller, Wanted::Answer(request), deadline_ms);
        }
    }

    /// Reads data that the host maintains.
    pub(super) fn read(&mut self, name: &str, client: Option<String>, read: HostRead, timeout_ms: u64, reply: ReplyTo) {
        let needs_leader = !matches!(read, HostRead::Barrier);
        let (kind, wanted) = match read {
            HostRead::Access => {
                self.access_was_read(name);
                (RequestKind::Access, Wanted::Access)
            }
            HostRead::Barrier => (RequestKind::Access, Wanted::Access),
            HostRead::Settings => (RequestKind::Settings, Wanted::Access),
            HostRead::Timers(page) => (RequestKind::Timers, Wanted::Timers(page)),
            HostRead::Signatures(function) => (RequestKind::Query, Wanted::Signatures(function)),
        };

        if needs_leader && let Err(error) = self.leader_named(name) {
            reply.send(Reply::Failed(error));
            return;
        }
        self.query(name, client, kind, wanted, timeout_ms, reply);
    }

    /// Returns the component that a peer's machine runs, if the peer's local access list lets the client read.
    pub(super) fn component_of(&mut self, name: &str, client: Option<&str>) -> Result<Digest, RequestError> {
        self.joining_redirect(name).map_or(Ok(()), Err)?;
        let (_, peer) = self.peer_named(name)?;
        peer.check_has_joined()?;
        // A follower that has yet to catch up might still run a component from before an upgrade.
        if !peer.has_caught_up()
            && let Some(leader) = peer.replica.leader().filter(|it| *it != peer.record.peer)
        {
            return Err(RequestError::NotLeader { leader: Some(leader) });
        }
        let list = &peer.replica.access().list;
        client.map_or(Ok(()), |client| list.check_client(client, Access::Read)).map_err(RequestError::AccessDenied)?;
        Ok(peer.component())
    }

    /// Returns an error if the replica already knows that the client lacks the needed access.
    pub(super) fn access_error(&self, name: &str, client: &str, needed: Access) -> Option<RequestError> {
        let peer = self.peers.get(&self.incarnation_named(name)?)?;
        peer.replica.check_access(client, needed).err().map(RequestError::AccessDenied)
    }

    /// Registers a client under a new ticket. If the peer cannot serve it, replies with the error and returns `None`.
    pub(super) fn register_client(
        &mut self,
        name: &str,
        request: RequestKind,
        reply: ReplyTo,
    ) -> Option<(Ticket, &mut HostedPeer)> {
        let Some(incarnation) = self.incarnation_named(name).filter(|peer| self.peers.contains(peer)) else {
            refuse(&self.parts.latencies, request, reply, self.absence_error(name));
            return None;
        };
        if self.peers[&incarnation].check_has_joined().is_err()
            && let Some(redirect) = self.joining_redirect(name)
        {
            refuse(&self.parts.latencies, request, reply, redirect);
            return None;
        }
        let peer = self.peers.get_mut(&incarnation).expect("the peer is hosted");
        // A follower can redirect a write without its machine.
        let needs_machine =
            peer.replica.raft().is_leader() || matches!(request, RequestKind::Query | RequestKind::Live);
        if let Err(error) = peer.check_serves(if needs_machine { Need::Machine } else { Need::Replica }) {
            refuse(&self.parts.latencies, request, reply, error);
            return None;
        }
        if let RequestKind::Query | RequestKind::Live = request
            && let Err(error) = peer.check_has_joined()
        {
            refuse(&self.parts.latencies, request, reply, error);
            return None;
        }
        if self.waiting_clients.is_full() {
            peer.usage.request_shed(self.round_times.compared.monotonic_ms);
            refuse(&self.parts.latencies, request, reply, RequestError::Overloaded);
            return None;
        }
        match request {
            RequestKind::Write | RequestKind::WriteOnce if peer.replica.raft().is_leader() => peer.usage.writes += 1,
            RequestKind::Query | RequestKind::Live => peer.usage.queries += 1,
            _ => {}
        }
        let client = WaitingClient { peer: incarnation, request, since_us: self.round_us, reply };
        let ticket = self.waiting_clients.add(client);
        self.touched.insert(incarnation);
        Some((ticket, peer))
    }

    /// Sends a replica's answer to the client that waits for it.
    pub(super) fn answer_client(&mut self, Answer { ticket, result }: Answer) {
        let Some(client) = self.waiting_clients.remove(ticket) else { return };
        self.traces.end(client.peer, TraceKey::Client(ticket), result.as_ref().map(|(index, _)| *index));
        if let Some(kind) = client.request.counted() {
            self.parts.latencies.ended(kind, self.round_us.saturating_sub(client.since_us), result.as_ref());
        }
        let now_ms = self.now().monotonic_ms;
        if let Err(error) = &result
            && let Some(peer) = self.peers.get_mut(&client.peer)
        {
            match error {
                RequestError::BackendFault { .. } => peer.usage.faults += 1,
                RequestError::Overloaded => peer.usage.request_shed(now_ms),
                _ => {}
            }
        }
        let access_list = || self.peers.get(&client.peer).map(|peer| peer.replica.access().clone());
        let settings = || self.peers.get(&client.peer).map(|peer| *peer.replica.settings());
        let reply = result.map_or_else(Reply::Failed, |(index, reply)| match client.request {
            RequestKind::Write
            | RequestKind::WriteOnce
            | RequestKind::AdminWrite(
                AdminChange::Data(_)
                | AdminChange::Import
                | AdminChange::Seed
                | AdminChange::HandOver
                | AdminChange::Outside
                | AdminChange::Webhook,
            ) => Reply::Written { index, reply },
            RequestKind::Timers => {
                let timers = reply.ok().and_then(|encoded| codec::decode(&encoded).ok());
                Reply::Timers(timers.expect("this node has encoded the timers"))
            }
            RequestKind::AdminWrite(AdminChange::Timer) => Reply::TimerChanged { existed: reply.is_ok() },
            RequestKind::AdminWrite(AdminChange::Settings(_)) if reply.is_err() => Reply::Written { index, reply },
            RequestKind::Query => Reply::Answered { reply },
            RequestKind::Live => Reply::Live { index, reply },
            RequestKind::Access => Reply::Access(access_list().unwrap_or_default()),
            RequestKind::Settings | RequestKind::AdminWrite(AdminChange::Settings(_)) => {
                Reply::Settings(serde_json::json!(settings().unwrap_or_default()).to_string())
            }
            RequestKind::SetAccess(_) => Reply::AccessSet { set_at: index },
            RequestKind::Upgrade => Reply::Upgraded { index: Some(index) },
        });
        client.reply.send(reply);
    }

    /// Fails all requests and session streams of a peer that has stopped or was removed.
    pub(super) fn fail_clients(&mut self, incarnation: Incarnation, error: &RequestError) {
        for client in self.waiting_clients.remove_of(incarnation) {
            if let Some(kind) = client.request.counted() {
                self.parts.latencies.ended::<()>(kind, 0, Err(error));
            }
            client.fail(error.clone());
        }
        self.end_session_streams(incarnation, error);
        self.traces.forget_peer(incarnation);
    }
}

/// Fails a request that has not reached its replica.
fn refuse(latencies: &Latencies, request: RequestKind, reply: ReplyTo, error: RequestError) {
    if let Some(kind) = request.counted() {
        latencies.ended::<()>(kind, 0, Err(&error));
    }
    reply.send(Reply::Failed(error));
}
