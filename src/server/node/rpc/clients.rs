//! Serves the connections of clients.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::access::{Claims, SharedClaims};
use crate::codec;
use crate::protocol::extension::{ExtensionRequest, Wire, WireRequest};
use crate::protocol::fleet::FleetRequest;
use crate::protocol::{MAX_FRAME_BYTES, Reply, Request, RequestError};
use crate::server::node::messages::replies::over_budget;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{
    MAX_REQUEST_FRAME_BYTES, encode_reply, invalid, too_many_live_queries, undecodable,
};
use crate::server::node::rpc::live::LiveRequest;
use crate::server::node::rpc::multiplexed::MultiplexedServer;
use crate::server::node::rpc::policy::Policy;
use crate::server::node::rpc::quota::Quota;
use crate::server::node::rpc::stream_slots::{StreamLimit, StreamSlots};
use crate::transport::{Connection, FrameError, FrameReader, FrameWriter, RecvStream, Role, SendStream};
use crate::util::task;

/// Maximum number of streams accepted on a connection before other tasks get a turn. A client that opens hundreds must
/// not delay the others.
const STREAMS_PER_TURN: usize = 8;

impl Listener {
    pub(super) async fn serve_client(self, identity: &Role, connection: &Connection) {
        let (_drain_guard, quota) = (self.drain.client(), self.quotas.of(identity));
        let mut stream_limit = StreamLimit::new();
        let mut closing = pin!(self.drain.closing());
        let mut was_sent_away = false;
        let mut rounds = 0;
        loop {
            rounds += 1;
            if rounds % STREAMS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
            // The transport limits the streams of a connection, and so these tasks.
            let accepted = tokio::select! {
                accepted = connection.accept_bi() => accepted,
                () = &mut closing, if !was_sent_away => {
                    was_sent_away = true;
                    // An error means that the client has already disconnected.
                    let _ = connection.go_away().await;
                    continue;
                }
            };
            let Ok(streams) = accepted else { return };
            let (listener, identity, quota) = (self.clone(), identity.clone(), Arc::clone(&quota));
            let (slots, connection) = (stream_limit.accepted(connection), connection.clone());
            tokio::spawn(async move {
                let served = listener.serve_stream(&connection, &quota, &slots, streams).await;
                if let Err(error) = served {
                    tracing::debug!(client = %identity, %error, "a request ended early");
                }
            });
        }
    }

    /// Serves a stream, unless its first frame says that it is relayed.
    async fn serve_stream(
        &self,
        connection: &Connection,
        quota: &Arc<Quota>,
        slots: &StreamSlots,
        (send, recv): (SendStream, RecvStream),
    ) -> Result<(), FrameError> {
        let identity = connection.identity();
        let reader = FrameReader::new(recv, MAX_REQUEST_FRAME_BYTES).charged_to(quota.bytes());
        let Some((first, streams)) = read_request(reader, FrameWriter::new(send, MAX_FRAME_BYTES)).await? else {
            return Ok(());
        };

        let client = match &first.0 {
            Wire::Extension(ExtensionRequest::Fleet(request)) => match request {
                // It is refused below, like any other request.
                _ if !request.policy().allows(identity) => None,
                FleetRequest::OfferRelay { to } => {
                    return task::boxed(self.offer_relay((identity, quota), to, streams.1)).await;
                }
                FleetRequest::Relay { to } if *to == self.coordinator.node => {
                    let Some((first, streams)) = read_request(streams.0, streams.1).await? else { return Ok(()) };
                    return task::boxed(self.serve_first((identity, quota), slots, first, streams)).await;
                }
                FleetRequest::Relay { to } => {
                    return task::boxed(self.relay((identity, quota), to, streams)).await;
                }
                FleetRequest::Relayed { identity } => {
                    connection.lift_receive_window();
                    Role::from_uri(identity).ok().filter(|client| !client.is_node())
                }
                _ => None,
            },
            _ => None,
        };
        match client {
            None => self.serve_first((identity, quota), slots, first, streams).await,
            Some(client) => task::boxed(self.serve_relayed(&client, streams)).await,
        }
    }

    /// Serves the rest of a stream as if the client had opened it here. Only its quota, and the number of streams that
    /// QUIC allows it at the relay, limit such streams.
    async fn serve_relayed(
        &self,
        client: &Role,
        (reader, writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let quota = self.quotas.of(client);
        let Some((first, streams)) = read_request(reader.charged_to(quota.bytes()), writer).await? else {
            return Ok(());
        };
        self.serve_first((client, &quota), &StreamSlots::new(), first, streams).await
    }

    /// Serves the first request of a stream, which has this size. It is the only one, or makes the stream a multiplexed one.
    async fn serve_first(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        slots: &StreamSlots,
        (request, size_bytes): (WireRequest, usize),
        (reader, writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let request = match request {
            Wire::Public(request) => request,
            Wire::Extension(request) => {
                return task::boxed(self.serve_extension((identity, quota), request, (reader, writer))).await;
            }
        };
        let (client, claims, request) = match request {
            Request::OnBehalfOf { identity, request } => (identity, Claims::default(), request),
            Request::WithClaims { identity, claims, request } => (identity, claims, request),
            request => {
                let claims = SharedClaims::default();
                return self.serve_request((identity, quota), claims, slots, request, (reader, writer)).await;
            }
        };
        let client = match client_behind(identity, &client, &claims) {
            Ok(client) => client,
            Err(error) => return refuse(writer, error).await,
        };
        // From here on, charge the client's quota instead of the node's, which all its clients would have to share.
        let quota = self.quotas.of(&client);
        let reader = reader.charged_to(quota.bytes());
        let mut charge = quota.bytes().charge();
        if !charge.add(size_bytes) {
            return refuse(writer, RequestError::Overloaded).await;
        }
        if *request == Request::Numbered {
            drop(charge);
            return self.serve_multiplexed((&client, &quota), claims.into(), slots, true, (reader, writer)).await;
        }
        self.serve_request((&client, &quota), claims.into(), slots, *request, (reader, writer)).await
    }

    async fn serve_request(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        claims: SharedClaims,
        slots: &StreamSlots,
        request: Request,
        (mut reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        if request == Request::Numbered {
            return self.serve_multiplexed((identity, quota), claims, slots, false, (reader, writer)).await;
        }

        let policy = request.policy();
        let drain_guard = if policy.is_retryable() { None } else { Some(self.drain.request()) };
        let _held = match policy.admit(identity, quota) {
            Ok(held) => held,
            Err(error) => return refuse(writer, error).await,
        };
        let reply = match request {
            // These requests have long answers, which are streamed.
            Request::Backup { peer, timeout_ms } => {
                return task::boxed(self.send_backup(identity, (peer, timeout_ms), &mut writer)).await;
            }
            Request::ReadData { peer, read, timeout_ms } => {
                return task::boxed(self.send_data(identity, (peer, read, timeout_ms), &mut writer)).await;
            }
            Request::Live { peer, request, timeout_ms } => {
                let Ok(_slot) = slots.live.try_acquire() else {
                    return refuse(writer, too_many_live_queries()).await;
                };
                let live = LiveRequest { peer, claims, request, timeout_ms };
                return self.serve_live((identity, quota), live, drain_guard, &mut writer).await;
            }
            request => {
                // Boxed like the others, so that the task of a live query stays small.
                let answering = task::boxed(self.answer(identity, request, &mut reader));
                tokio::select! {
                    reply = answering => reply?,
                    () = writer.abandoned(), if policy.is_cancellable() => return Ok(()),
                }
            }
        };

        let over_budget = over_budget(&reply);
        let mut parts = encode_reply(reply);
        let mut charge = quota.bytes().charge();
        if !charge.add(parts.iter().map(Bytes::len).sum()) {
            parts = over_budget.into_parts();
        }
        writer.write_parts(parts).await?;
        writer.finish();
        Ok(())
    }

    /// Serves a multiplexed stream, which charges each request separately. If `is_passed_on` is set, a node or an
    /// administrator has opened the stream for this client and expects a confirmation.
    async fn serve_multiplexed(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        claims: SharedClaims,
        slots: &StreamSlots,
        is_passed_on: bool,
        (reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        if let Err(error) = Request::Numbered.policy().authorize(identity) {
            return refuse(writer, error).await;
        }
        let slots = if is_passed_on { &slots.passed_on } else { &slots.multiplexed };
        let Ok(_slot) = slots.try_acquire() else {
            let reason = "the connection has too many multiplexed streams: end one of them first";
            return refuse(writer, invalid(reason.to_owned())).await;
        };
        if is_passed_on {
            writer.write(&[]).await?;
        }
        task::boxed(MultiplexedServer::new(self, (identity, quota), claims, writer).serve(reader)).await
    }
}

/// Reads the next request of a stream, with its size. Returns `None` if there is none, or it was refused.
async fn read_request(
    mut reader: FrameReader,
    writer: FrameWriter,
) -> Result<Option<((WireRequest, usize), (FrameReader, FrameWriter))>, FrameError> {
    let error = match reader.next().await {
        Ok(Some(frame)) => match WireRequest::decode(&frame) {
            Ok(request) => return Ok(Some(((request, frame.len()), (reader, writer)))),
            Err(error) => undecodable(&error),
        },
        Ok(None) => return Ok(None),
        Err(FrameError::OverBudget) => RequestError::Overloaded,
        Err(error) => return Err(error),
    };
    refuse(writer, error).await.map(|()| None)
}

/// Returns the client on whose behalf a request is sent: by a node, which has verified the client's certificate or
/// token, or by an administrator, who may do more than any client.
pub(super) fn client_behind(sender: &Role, client: &str, claims: &Claims) -> Result<Role, RequestError> {
    Policy::ON_BEHALF.authorize(sender)?;
    let client = Role::of_caller(client).map_err(|error| invalid(error.to_string()))?;
    let is_user = matches!(client, Role::Client(_)) && !client.is_anonymous();
    match client {
        Role::Node(_) => Err(invalid(format!("a request is passed on for clients only, and {client} is a node"))),
        // The log would name the wrong administrator.
        Role::Admin(_) if sender.is_admin() => Err(invalid("an administrator can act only as a client".to_owned())),
        _ if !is_user && !claims.0.is_empty() => Err(invalid(format!("only users have claims, and {client} is none"))),
        _ if claims.size_bytes() > Claims::MAX_BYTES => Err(invalid(format!(
            "the claims have {} bytes, and at most {} are allowed",
            claims.size_bytes(),
            Claims::MAX_BYTES
        ))),
        _ => Ok(client),
    }
}

pub(super) async fn refuse(mut writer: FrameWriter, error: RequestError) -> Result<(), FrameError> {
    writer.write(&codec::encode(&Reply::Failed(error))).await?;
    writer.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_passed_on_only_for_clients() {
        let client_behind = |sender, client: &str| client_behind(sender, client, &Claims::default());
        let [node, ann] = ["zraft://node/h:1", "zraft://client/ann"].map(|uri| Role::from_uri(uri).unwrap());
        assert_eq!(client_behind(&node, "zraft://client/ann"), Ok(ann.clone()));
        assert_eq!(client_behind(&node, "zraft://admin/eve").map(|eve| eve.is_admin()), Ok(true));
        assert!(matches!(client_behind(&ann, "zraft://client/ann"), Err(RequestError::PermissionDenied { .. })));
        let subject = Role::Client("auth0#zraft://admin/eve".to_owned());
        assert_eq!(client_behind(&node, &subject.to_string()), Ok(subject));
        for nobody in ["zraft://node/h:2", "ann", "", "zraft://admin/auth0#eve", "zraft://client/auth0#\n"] {
            assert!(matches!(client_behind(&node, nobody), Err(RequestError::Invalid { .. })), "{nobody}");
        }
    }

    #[test]
    fn only_nodes_and_administrators_speak_for_others_and_only_users_have_claims() {
        let (node, admin) = (Role::Node("127.0.0.1:7400".parse().unwrap()), Role::Admin("root".to_owned()));
        let (ann, anonymous) = (Role::Client("login#ann".to_owned()), Role::anonymous());
        let claims = |bytes: usize| Claims([("r".to_owned(), vec!["x".repeat(bytes - 3)])].into());
        let (none, most, more) = (Claims::default(), claims(Claims::MAX_BYTES), claims(Claims::MAX_BYTES + 1));
        let is_allowed = |sender, client: &Role, claims| client_behind(sender, &client.to_string(), claims).is_ok();
        for sender in [&node, &admin] {
            assert!(is_allowed(sender, &ann, &most) && is_allowed(sender, &anonymous, &none));
            assert!(!is_allowed(sender, &ann, &more) && !is_allowed(sender, &anonymous, &most));
            assert!(!is_allowed(sender, &node, &none) && !is_allowed(sender, &admin, &most));
        }
        assert!(is_allowed(&node, &admin, &none) && !is_allowed(&admin, &admin, &none));
        assert!(!is_allowed(&ann, &ann, &most) && !is_allowed(&ann, &anonymous, &none));
    }
}
