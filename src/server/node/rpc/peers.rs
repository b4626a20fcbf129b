//! Serves the connections on which other nodes send Raft messages and the other frames of [`NodeFrame`].

use crate::codec;
use crate::server::node::messages::event::{HistoryEvent, NodeEvent};
use crate::server::node::messages::wire::NodeFrame;
use crate::server::node::rpc::Listener;
use crate::server::store_histories::Declined;
use crate::server::telemetry::refusals::Refused;
use crate::transport::{CloseCode, Connection, PeerReceiver};
use crate::types::NodeAddr;

impl Listener {
    pub(super) async fn serve_peer(self, from: NodeAddr, connection: Connection) {
        let Ok(mut receiver) = PeerReceiver::accept(connection.clone()).await else { return };
        if self.events.send(NodeEvent::Connected { node: from.clone() }).await.is_err() {
            return;
        }
        // Ignore messages from a node whose files were rolled back or copied.
        let admission = match self.store_histories.admit(&receiver).await {
            Ok(admission) => admission,
            Err(declined) => return self.decline(from, &connection, declined).await,
        };
        if admission.as_ref().is_some_and(|admission| admission.has_begun_anew) {
            // An error means that the event loop has stopped, which sending the next event detects.
            let _ = self.events.send(NodeEvent::History(HistoryEvent::OtherBeganAnew { node: from.clone() })).await;
        }
        while let Ok(frame) = receiver.recv().await {
            let from_node = from.clone();
            let event = match codec::decode_shared::<NodeFrame>(&frame) {
                Ok(NodeFrame::Peer(frame)) if frame.snapshot().is_some() => {
                    if let Some(unlogged) = self.refusal_log.admit(&from, Refused::Malformed) {
                        tracing::warn!(node = %from, unlogged,
                            "closed a connection: a node sent a snapshot message without the file");
                    }
                    connection.close(CloseCode::VIOLATION, "a snapshot message without the file");
                    return;
                }
                Ok(NodeFrame::Peer(frame)) => NodeEvent::PeerMessage { from: from_node, frame: Box::new(frame) },
                Ok(NodeFrame::RemovalCheck(frame)) => NodeEvent::RemovalCheck { from: from_node, frame },
                Ok(NodeFrame::Alive { life, is_disk_full }) => {
                    NodeEvent::NodeAlive { from: from_node, process: life, is_disk_full }
                }
                Ok(NodeFrame::Clock { wall_ms }) => NodeEvent::Clock { node: from_node, wall_ms },
                Ok(NodeFrame::Architecture(name)) => NodeEvent::Architecture { node: from_node, name },
                Ok(NodeFrame::Archived { to, index }) => NodeEvent::Archived { from: from_node, to, index },
                Ok(NodeFrame::Outdated(seen)) => NodeEvent::History(HistoryEvent::Outdated { by: from_node, seen }),
                Err(error) => {
                    if let Some(unlogged) = self.refusal_log.admit(&from, Refused::Malformed) {
                        tracing::warn!(node = %from, %error, unlogged,
                            "closed a connection: a node sent a malformed message");
                    }
                    connection.close(CloseCode::VIOLATION, "malformed message");
                    return;
                }
            };
            if self.events.send(event).await.is_err() {
                return;
            }
        }
    }

    /// Closes the connection of a node whose messages are ignored. If its files are outdated, asks the event loop to
    /// notify it.
    async fn decline(&self, from: NodeAddr, connection: &Connection, declined: Declined) {
        connection.close(CloseCode::OUTDATED, &declined.to_string());
        if let Some(unlogged) = self.refusal_log.admit(&from, Refused::History) {
            let remote = connection.remote();
            tracing::error!(node = %from, %remote, reason = %declined, unlogged, "ignoring a node");
        }
        if let Declined::Outdated(seen) = declined {
            // An error means that the event loop has stopped because the node is shutting down.
            let _ = self.events.send(NodeEvent::History(HistoryEvent::Tell { node: from, seen })).await;
        }
    }
}
