//! Limits the size of requests and replies, and the time of the slowest requests.

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::protocol::{
    HostRefusal, MAX_DATA_BYTES, MAX_FRAME_BYTES, MAX_REQUEST_ID_BYTES, NodeRefusal, Reply, RequestError,
};

/// Maximum size of a client's frame, in bytes: a command, or the description of a cluster with its config.
pub(super) const MAX_REQUEST_FRAME_BYTES: usize = MAX_DATA_BYTES + (256 << 10);

/// Maximum timeout of an upgrade or another hand-over, in milliseconds. Moving a large state can take minutes.
pub(super) const MAX_HAND_OVER_TIMEOUT_MS: u64 = 3_600_000;

/// Checks the size of a command or query.
pub(super) fn check_size(data: &Bytes) -> Result<(), RequestError> {
    if data.len() > MAX_DATA_BYTES {
        return Err(invalid(format!("{} bytes are more than the {MAX_DATA_BYTES} of a command or query", data.len())));
    }
    Ok(())
}

/// Checks the length of a request ID.
pub(super) fn check_request_id(id: &str) -> Result<(), RequestError> {
    if id.is_empty() || id.len() > MAX_REQUEST_ID_BYTES {
        return Err(invalid(format!(
            "a request ID has 1 to {MAX_REQUEST_ID_BYTES} bytes, and this one has {}",
            id.len()
        )));
    }
    Ok(())
}

/// Encodes a reply. A reply that is too large for a frame is replaced by an error.
pub(super) fn encode_reply(reply: Reply) -> [Bytes; 2] {
    let was_applied = matches!(reply, Reply::Written { .. });
    let parts = reply.into_parts();
    match check_reply_size(parts.iter().map(Bytes::len).sum(), was_applied) {
        Ok(()) => parts,
        Err(error) => Reply::Failed(error).into_parts(),
    }
}

/// Checks that a reply of this size fits into a frame. `was_applied` is whether it answers a write that has run.
pub(super) fn check_reply_size(size: usize, was_applied: bool) -> Result<(), RequestError> {
    match size {
        ..=MAX_FRAME_BYTES => Ok(()),
        // `Invalid` would promise that nothing has changed.
        _ if was_applied => Err(RequestError::Unknown),
        _ => Err(invalid(NodeRefusal::ReplyTooLarge { size_bytes: size }.encode())),
    }
}

/// The refusal of a live query that a node sends on behalf of an HTTP client.
pub(super) fn too_many_live_queries() -> RequestError {
    invalid(HostRefusal::TooManyLiveQueries { advice: "this node forwards its maximum: use another node" }.encode())
}

/// The refusal of a request that this node cannot decode.
pub(super) fn undecodable(error: &DecodeError) -> RequestError {
    invalid(match error {
        DecodeError::Malformed { what, reason } => {
            NodeRefusal::Malformed { error: &format!("{what}: {reason}") }.encode()
        }
        DecodeError::TrailingBytes { .. } => error.to_string(),
    })
}

pub(super) fn invalid(reason: String) -> RequestError {
    RequestError::Invalid { reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::types::Index;

    #[test]
    fn an_oversized_reply_does_not_deny_that_its_write_was_applied() {
        let large = Bytes::from(vec![0; MAX_FRAME_BYTES]);
        let sent = |reply| codec::decode::<Reply>(&encode_reply(reply).concat()).unwrap();
        let written = sent(Reply::Written { index: Index(7), reply: Ok(large.clone()) });
        assert!(matches!(written, Reply::Failed(RequestError::Unknown)), "{written:?}");
        let answered = sent(Reply::Answered { reply: Ok(large) });
        assert!(matches!(answered, Reply::Failed(RequestError::Invalid { .. })), "{answered:?}");
    }
}
