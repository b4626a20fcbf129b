//! Checks writes, queries and the requests of sessions, and turns them into events for the event loop.

use bytes::Bytes;

use crate::access::SharedClaims;
use crate::machine::Command;
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Request, RequestError, SessionRequest};
use crate::replica::SessionStreamId;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::messages::replies::ReplyTo;
use crate::server::node::rpc::limits::{check_request_id, check_size, invalid};
use crate::server::telemetry::request_trace::RequestTrace;
use crate::transport::Role;

/// A write or a query that is within the limits.
pub(super) struct DataRequest {
    kind: Kind,
    peer: String,
    data: Bytes,
    timeout_ms: u64,
}

enum Kind {
    Write { id: Option<String> },
    Query,
}

impl DataRequest {
    pub(super) fn check(request: Request) -> Result<Self, RequestError> {
        let (kind, peer, data, timeout_ms) = match request {
            Request::Write { peer, data, timeout_ms } => (Kind::Write { id: None }, peer, data, timeout_ms),
            Request::WriteOnce { peer, id, data, timeout_ms } => {
                check_request_id(&id)?;
                (Kind::Write { id: Some(id) }, peer, data, timeout_ms)
            }
            Request::Query { peer, request, timeout_ms } => (Kind::Query, peer, request, timeout_ms),
            _ => return Err(invalid("this request needs a stream of its own".to_owned())),
        };
        check_size(&data)?;
        Ok(Self { kind, peer, data, timeout_ms })
    }

    pub(super) fn data_bytes(&self) -> usize {
        self.data.len()
    }

    pub(super) fn into_event(self, identity: &Role, claims: &SharedClaims, reply: ReplyTo) -> ClientEvent {
        let Self { kind, peer, data, timeout_ms } = self;
        let client = identity.client();
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
        let Kind::Write { id } = kind else {
            let claims = claims.clone();
            return ClientEvent::Query { peer, client, claims, request: data, is_live: false, timeout_ms, reply };
        };

        let trace = RequestTrace::begin(identity, &peer, &data);
        let has_id = id.is_some();
        let command = match (id, client.clone()) {
            (Some(id), _) => Command::WriteOnce { identity: identity.to_string(), id, data },
            (None, Some(client)) => Command::WriteBy { client, data },
            (None, None) => Command::Write { data },
        };
        let command = command.with_claims(claims).encode();
        let needs_callers = claims.get().is_some() || identity.is_anonymous();
        ClientEvent::Write { peer, client, command, has_id, needs_callers, timeout_ms, trace, reply }
    }
}

pub(super) fn session_event((stream, identity): (SessionStreamId, &Role), request: WireSessionRequest) -> ClientEvent {
    let Some(public) = request.as_public() else { return ClientEvent::SessionRequest { stream, request, trace: None } };
    match check(public) {
        Ok(()) => ClientEvent::SessionRequest { stream, trace: begin_trace(identity, stream, public), request },
        Err(error) => ClientEvent::EndSessionStream { stream, error },
    }
}

fn check(request: &SessionRequest) -> Result<(), RequestError> {
    match request {
        SessionRequest::Write { data, .. } | SessionRequest::Query { request: data, .. } => check_size(data),
        _ => Ok(()),
    }
}

/// Starts tracing a write, if such traces are logged.
fn begin_trace(identity: &Role, stream: SessionStreamId, request: &SessionRequest) -> Option<Box<RequestTrace>> {
    let SessionRequest::Write { seq, data, .. } = request else { return None };
    RequestTrace::begin(identity, &format_args!("write {seq} of the session on stream {}", stream.0), data)
}
