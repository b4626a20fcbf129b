//! Fetches the functions of a service, and the signatures that they have had.

use super::LightSession;
use super::error::{SessionError, invalid};
use crate::client::boxed::BoxFuture;
use crate::client::connection::calls::explained;
use crate::client::routing::retry::CallKind;
use crate::codec;
use crate::interface::Interface;
use crate::protocol::{Reply, Request, RequestError, Signature};
use crate::types::PeerId;

/// Completes the error message for nodes that predate services.
pub(in crate::client) const NO_SERVICES: &str = "knows no services";

impl LightSession {
    /// Asks for the functions of a service.
    #[inline(never)]
    pub(crate) fn interface(&self) -> BoxFuture<'_, Result<Interface, SessionError>> {
        Box::pin(async move {
            let request = |peer: &PeerId, _| Request::Interface { peer: self.client.name_of(peer) };
            read_interface(self.run(request, CallKind::Query).await)
        })
    }

    /// Fetches the signatures that a function has had. The list is empty if the cluster's version does not keep them.
    pub(in crate::client) async fn signatures(&self, function: &str) -> Result<Vec<Signature>, SessionError> {
        let request = |peer: &PeerId, timeout_ms| Request::Signatures {
            peer: self.client.name_of(peer),
            function: function.to_owned(),
            timeout_ms,
        };
        match self.run(request, CallKind::Query).await {
            Ok(Reply::Answered { reply: Ok(reply) }) if let Ok(signatures) = codec::decode(&reply) => Ok(signatures),
            Ok(_) => Err(invalid("the answer is not a list of signatures; this is a bug in zraft".to_owned())),
            Err(SessionError::Failed(RequestError::Invalid { .. })) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Fetches the interface of a service from a specific peer.
    pub(crate) async fn interface_of(&self, peer: &PeerId) -> Result<Interface, SessionError> {
        let request = Request::Interface { peer: self.client.name_of(peer) };
        read_interface(match self.client.call(peer.node(), &request, self.options.attempt_timeout).await {
            Ok(Reply::Failed(error)) => Err(SessionError::Failed(error)),
            answer => answer.map_err(SessionError::Call),
        })
    }
}

pub(in crate::client) fn read_interface(answer: Result<Reply, SessionError>) -> Result<Interface, SessionError> {
    match answer {
        Ok(Reply::Interface(json)) => serde_json::from_str(&json)
            .map_err(|error| invalid(format!("the interface of the service cannot be read: {error}"))),
        Ok(_) => Err(invalid("the answer is not an interface; this is a bug in zraft".to_owned())),
        Err(SessionError::Failed(error)) => {
            Err(SessionError::Failed(explained(error, "a node of the cluster", NO_SERVICES)))
        }
        Err(error) => Err(error),
    }
}
