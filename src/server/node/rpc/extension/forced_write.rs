//! Serves the writes that an administrator forces.

use bytes::Bytes;

use crate::feature_level::FeatureLevel;
use crate::machine::Command;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::event::{AdminChange, ClientEvent};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{check_request_id, check_size};
use crate::transport::Role;

impl Listener {
    /// Proposes the entry of an ordinary write, but as administration, which a lack of memory does not stop.
    pub(super) async fn force_write(
        &self,
        admin: &Role,
        peer: String,
        id: Option<String>,
        data: Bytes,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        check_size(&data)?;
        let (command, level) = match id {
            Some(id) => {
                check_request_id(&id)?;
                (Command::WriteOnce { identity: admin.to_string(), id, data }, FeatureLevel::REQUEST_IDS)
            }
            None => (Command::Write { data }, FeatureLevel::FIRST),
        };
        let written = self.events.ask(|reply| ClientEvent::AdminWrite {
            peer,
            kind: AdminChange::Data(level),
            command: command.encode(),
            timeout_ms: timeout_ms.min(MAX_REQUEST_TIMEOUT_MS),
            reply: reply.into(),
        });
        // If the event loop has stopped, the outcome of the command is unknown.
        written.await.map_err(|_| RequestError::Unknown)
    }
}
