//! Serves the connections of clients.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec;
use crate::node::messages::replies::over_budget;
use crate::node::server::Listener;
use crate::node::server::limits::{MAX_REQUEST_FRAME_BYTES, encode_reply, invalid, too_many_live_queries};
use crate::node::server::live::LiveRequest;
use crate::node::server::multiplexed::MultiplexedServer;
use crate::node::server::quota::Quota;
use crate::node::server::stream_slots::{StreamLimit, StreamSlots};
use crate::protocol::{MAX_FRAME_BYTES, Reply, Request, RequestError};
use crate::transport::{Connection, FrameError, FrameReader, FrameWriter, RecvStream, Role, SendStream};

/// Maximum number of streams accepted on a connection before other tasks get a turn. A client that opens hundreds must
/// not delay the others.
const STREAMS_PER_TURN: usize = 8;

impl Listener {
    pub(super) async fn serve_client(self, identity: &Role, connection: &Connection) {
        let (_drain_guard, quota) = (self.drain.client(), self.quotas.of(identity));
        let mut stream_limit = StreamLimit::of(identity);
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
            let slots = stream_limit.accepted(connection);
            tokio::spawn(async move {
                let served = listener.serve_stream((&identity, &quota), &slots, streams).await;
                if let Err(error) = served {
                    tracing::debug!(client = %identity, %error, "a request ended early");
                }
            });
        }
    }

    /// Serves a stream. It carries one request, or its first request turns it into a multiplexed stream.
    async fn serve_stream(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        slots: &StreamSlots,
        (send, recv): (SendStream, RecvStream),
    ) -> Result<(), FrameError> {
        let mut reader = FrameReader::new(recv, MAX_REQUEST_FRAME_BYTES).charged_to(quota.bytes());
        let writer = FrameWriter::new(send, MAX_FRAME_BYTES);
        let frame = match reader.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(FrameError::OverBudget) => return refuse(writer, RequestError::Overloaded).await,
            Err(error) => return Err(error),
        };
        let request = match codec::decode::<Request>(&frame) {
            Ok(request) => request,
            Err(error) => return refuse(writer, invalid(error.to_string())).await,
        };
        let Request::OnBehalfOf { identity: client, request } = request else {
            drop(frame);
            return self.serve_request((identity, quota), slots, request, (reader, writer)).await;
        };
        let client = match client_behind(identity, &client) {
            Ok(client) => client,
            Err(error) => return refuse(writer, error).await,
        };
        // From here on, charge the client's quota instead of the node's, which all its clients would have to share.
        let quota = self.quotas.of(&client);
        let reader = reader.charged_to(quota.bytes());
        let mut charge = quota.bytes().charge();
        if !charge.add(frame.len()) {
            return refuse(writer, RequestError::Overloaded).await;
        }
        drop(frame);
        if *request == Request::Numbered {
            drop(charge);
            return self.serve_multiplexed((&client, &quota), slots, true, (reader, writer)).await;
        }
        self.serve_request((&client, &quota), slots, *request, (reader, writer)).await
    }

    async fn serve_request(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        slots: &StreamSlots,
        request: Request,
        (mut reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        if request == Request::Numbered {
            return self.serve_multiplexed((identity, quota), slots, false, (reader, writer)).await;
        }
        let drain_guard = self.drain.request();
        let Some(_permit) = quota.permit() else {
            return refuse(writer, RequestError::Overloaded).await;
        };
        let reply = match request {
            // These requests have long answers, which are streamed.
            Request::Backup { peer, timeout_ms } => {
                return Box::pin(self.send_backup(identity, (peer, timeout_ms), &mut writer)).await;
            }
            Request::ReadData { peer, read, timeout_ms } => {
                return Box::pin(self.send_data(identity, (peer, read, timeout_ms), &mut writer)).await;
            }
            Request::Live { peer, request, timeout_ms } => {
                let Ok(_slot) = slots.live.try_acquire() else {
                    return refuse(writer, too_many_live_queries()).await;
                };
                let live = LiveRequest { peer, request, timeout_ms };
                return self.serve_live((identity, quota), live, drain_guard, &mut writer).await;
            }
            request => {
                let is_canary = matches!(request, Request::Canary { .. });
                // Boxed like the others, so that the task of a live query stays small.
                let answering = Box::pin(self.answer(identity, request, &mut reader));
                if is_canary {
                    // A canary runs for a long time, so cancel it if its client disconnects.
                    tokio::select! { reply = answering => reply?, () = writer.abandoned() => return Ok(()) }
                } else {
                    answering.await?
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

    /// Serves a multiplexed stream, which charges each request separately. If `is_passed_on` is set, a node has opened
    /// the stream for this client and expects a confirmation.
    async fn serve_multiplexed(
        &self,
        client: (&Role, &Arc<Quota>),
        slots: &StreamSlots,
        is_passed_on: bool,
        (reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let Ok(_slot) = slots.multiplexed.try_acquire() else {
            let reason = "the connection has too many multiplexed streams: end one of them first";
            return refuse(writer, invalid(reason.to_owned())).await;
        };
        if is_passed_on {
            writer.write(&[]).await?;
        }
        Box::pin(MultiplexedServer::new(self, client, writer).serve(reader)).await
    }
}

/// Returns the client on whose behalf a node forwards a request. The node has already verified the client's certificate
/// or token.
fn client_behind(sender: &Role, client: &str) -> Result<Role, RequestError> {
    if !sender.is_node() {
        return Err(RequestError::PermissionDenied { identity: sender.to_string() });
    }
    match Role::of_caller(client) {
        Ok(client) if !client.is_node() => Ok(client),
        Ok(node) => Err(invalid(format!("a request is passed on for clients only, and {node} is a node"))),
        Err(error) => Err(invalid(error.to_string())),
    }
}

async fn refuse(mut writer: FrameWriter, error: RequestError) -> Result<(), FrameError> {
    writer.write(&codec::encode(&Reply::Failed(error))).await?;
    writer.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_pass_requests_on_and_only_for_clients() {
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
}
