//! Pings that bypass their session's stream, in which they would wait behind data on a slow link.

use tokio::sync::oneshot;

use crate::protocol::{SessionEvent, SessionRequest};

/// Passes such pings to the replica as if they had come on the stream, and takes their pongs out of it.
///
/// - Only the latest ping is answered, and only by its own pong: an earlier pong says nothing about its time.
/// - Their numbers count down from the highest, and those of the client's other pings count up.
#[derive(Default)]
pub(in crate::server::node) struct OutOfBandPings {
    count: u64,
    reply: Option<oneshot::Sender<u64>>,
    /// How many triggers have fired on the stream. With that, the client keeps a pong from overtaking them.
    fired: u64,
}

impl OutOfBandPings {
    /// Returns the request for the replica.
    pub(in crate::server::node) fn ping(&mut self, reply: oneshot::Sender<u64>) -> SessionRequest {
        self.count += 1;
        self.reply = Some(reply);
        SessionRequest::Ping { number: self.latest_number() }
    }

    /// Looks at each event of the stream. Returns true if it has answered a ping with it, so that it must not be sent.
    pub(in crate::server::node) fn intercept(&mut self, event: &SessionEvent) -> bool {
        match event {
            SessionEvent::Fired { .. } => self.fired += 1,
            SessionEvent::Pong { number } if *number == self.latest_number() => {
                if let Some(reply) = self.reply.take() {
                    // The client may have given up.
                    let _ = reply.send(self.fired);
                    return true;
                }
            }
            _ => {}
        }
        false
    }

    fn latest_number(&self) -> u64 {
        u64::MAX - self.count
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::protocol::{TriggerId, TriggerReason};

    fn ping(pings: &mut OutOfBandPings) -> (SessionEvent, oneshot::Receiver<u64>) {
        let (reply, answer) = oneshot::channel();
        let SessionRequest::Ping { number } = pings.ping(reply) else { panic!("it is no ping") };
        (SessionEvent::Pong { number }, answer)
    }

    #[test]
    fn a_ping_is_answered_by_its_own_pong_with_the_triggers_that_fired_before() {
        let mut pings = OutOfBandPings::default();
        let (early_pong, mut early) = ping(&mut pings);
        let (pong, mut answer) = ping(&mut pings);
        assert_eq!(early.try_recv(), Err(TryRecvError::Closed));

        let fired = SessionEvent::Fired { id: TriggerId(1), reason: TriggerReason::SessionExpired };
        for other in [early_pong, SessionEvent::Pong { number: 2 }, fired] {
            assert!(!pings.intercept(&other), "{other:?}");
            assert_eq!(answer.try_recv(), Err(TryRecvError::Empty));
        }

        assert!(pings.intercept(&pong));
        assert_eq!(answer.try_recv(), Ok(1));
    }
}
