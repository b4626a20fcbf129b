//! Collects the failed attempts of one call, for the error that the caller gets when it times out.
//!
//! The last attempt rarely explains the failure: it might have had only a few milliseconds left, and then reports
//! nothing but a timeout. So the last reason of each peer is kept, and no attempt starts without enough time for an
//! answer.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::RequestError;
use crate::types::PeerId;

/// A retry starts only if this much time, or a tenth of the call's timeout, is left.
const MIN_ATTEMPT: Duration = Duration::from_millis(100);

/// Builds the request of an attempt, from its peer and the node's timeout in milliseconds.
pub(crate) type MakeRequest<'a, R> = dyn Fn(&PeerId, u64) -> R + Sync + 'a;

/// One request to one peer.
#[derive(Clone)]
pub(in crate::client) struct Attempt {
    pub(in crate::client) peer: PeerId,
    pub(in crate::client) began: Instant,
}

impl Attempt {
    /// An attempt that begins now.
    pub(in crate::client) fn at(peer: PeerId) -> Self {
        Self { peer, began: Instant::now() }
    }
}

/// Returns whether too little time is left for another attempt of a call with this timeout.
pub(in crate::client) fn is_too_late(deadline: Instant, timeout: Duration) -> bool {
    deadline.saturating_duration_since(Instant::now()) <= MIN_ATTEMPT.min(timeout / 10)
}

/// Why the attempts of a call have failed: the last reason of each peer that was asked.
#[derive(Default)]
pub(in crate::client) struct Reasons(Vec<(PeerId, String)>);

impl Reasons {
    pub(in crate::client) fn has(&self, peer: &PeerId) -> bool {
        self.0.iter().any(|(known, _)| known == peer)
    }

    /// Records that another peer was asked, because this one was slow to connect.
    pub(in crate::client) fn note_detour(&mut self, peer: &PeerId) {
        self.note(peer, format!("{} did not answer a request to connect", peer.node()), true);
    }

    /// Records a failed attempt. If `is_cut_short` is set, the peer timed out with less time than usual, which does not
    /// replace its earlier reason.
    pub(in crate::client) fn note(&mut self, peer: &PeerId, reason: String, is_cut_short: bool) {
        match self.0.iter_mut().find(|(known, _)| known == peer) {
            Some(_) if is_cut_short => {}
            Some((_, known)) => *known = reason,
            None => self.0.push((peer.clone(), reason)),
        }
    }
}

impl fmt::Display for Reasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (peer, reason)) in self.0.iter().enumerate() {
            let separator = if number == 0 { "" } else { "; " };
            write!(f, "{separator}{peer}: {reason}")?;
        }
        Ok(())
    }
}

/// Describes a refusal from the point of view of the whole call: what matters is not that one peer is a follower, but
/// that there is no leader.
pub(in crate::client) fn reason_of(refusal: &RequestError) -> String {
    match refusal {
        RequestError::NotLeader { leader: None } => RequestError::NoLeader.to_string(),
        refusal => refusal.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_without_time_does_not_hide_the_reason() {
        let peer = |name: &str| format!("{name}@h:1").parse::<PeerId>().unwrap();
        let mut reasons = Reasons::default();
        reasons.note(&peer("a"), "down".to_owned(), false);
        reasons.note(&peer("b"), reason_of(&RequestError::NotLeader { leader: None }), false);
        reasons.note(&peer("b"), "did not answer within 3 ms".to_owned(), true);
        reasons.note(&peer("a"), "restarted".to_owned(), false);
        let told = reasons.to_string();
        assert!(told.starts_with("a@h:1: restarted; b@h:1: the cluster has no leader"), "{told}");
    }

    #[test]
    fn the_last_attempt_has_time_for_an_answer() {
        let late = |left_ms, timeout_ms| {
            is_too_late(Instant::now() + Duration::from_millis(left_ms), Duration::from_millis(timeout_ms))
        };
        assert!(late(0, 10_000) && late(100, 10_000) && !late(5_000, 10_000));
        assert!(!late(60_000, 100_000) && late(0, 0));
    }
}
