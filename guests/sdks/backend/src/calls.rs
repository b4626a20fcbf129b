//! Calls a backend with encoded messages, and encodes its replies.

use crate::{Apply, Backend, Decode, Encode, Query};

/// A reply, or a refusal.
pub(crate) type Reply = Result<Vec<u8>, String>;

/// Applies a command, and returns its reply.
pub(crate) fn apply<B: Backend>(backend: &mut B, command: Vec<u8>, at: &mut Apply) -> Reply {
    let command = B::Codec::decode(command).map_err(|error| format!("malformed command: {error}"))?;
    let reply = backend.apply(command, at)?;

    // The state has changed, so a refusal would be untrue. After a panic, all replicas undo the command.
    Ok(B::Codec::encode(&reply).unwrap_or_else(|error| panic!("the reply to a command cannot be encoded: {error}")))
}

/// Runs a query. Returns the reply and the keys that it depends on.
pub(crate) fn query<B: Backend>(backend: &B, request: Vec<u8>, mut at: Query) -> (Reply, Vec<Vec<u8>>) {
    let reply = B::Codec::decode(request)
        .map_err(|error| format!("malformed query: {error}"))
        .and_then(|query| backend.query(query, &mut at))
        .and_then(|reply| B::Codec::encode(&reply));
    (reply, at.into_watched())
}
