//! Live queries: the way from a client to the peer's machine, and back.
//!
//! The host of the machine answers them (`workers::live_queries`). Each has a task here that passes the answers on, and
//! tells the host when the client has gone.

use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use crate::machine::Caller;
use crate::node::event_loop::state::EventLoop;
use crate::node::workers::job::MachineJob;
use crate::node::workers::service::live_queries::{LiveJob, LiveQuery, LiveQueryId, LiveUpdate};
use crate::types::Index;

impl EventLoop {
    /// Begins a live query. `known` is the answer that the client has.
    pub(super) fn watch_live(
        &mut self,
        name: &str,
        (caller, client): (Caller, Option<String>),
        request: Bytes,
        known: Option<Bytes>,
        updates: mpsc::Sender<LiveUpdate>,
    ) {
        let id = LiveQueryId(self.next_ticket);
        // Without the peer, the channel ends, and the client learns more when it asks again.
        let Ok((incarnation, peer)) = self.peer_named(name) else { return };
        if peer.stopped.is_some() {
            return;
        }
        let place = match peer.live_clients.admit(client) {
            Ok(place) => place,
            Err(reason) => {
                // A new channel has room.
                let _ = updates.try_send(LiveUpdate { index: Index::ZERO, reply: Err(reason) });
                return;
            }
        };
        peer.live_clients.show(peer.replica.machine().0);
        peer.has_machine = true;
        let (shown, workers) = (peer.live_clients.shown(), self.parts.workers.clone());
        let (latest, answers) = watch::channel(None);
        self.next_ticket += 1;
        self.jobs.push((incarnation, MachineJob::Live(LiveJob::Watch(LiveQuery { id, caller, request, latest }))));
        tokio::spawn(async move {
            forward(answers, shown, known, updates).await;
            drop(place);
            workers.give(incarnation, MachineJob::Live(LiveJob::End(id)));
        });
    }

    /// Ends the live queries of peers that may miss what others know. Their clients then go on at another peer.
    pub(super) fn tick_live_queries(&mut self) {
        for incarnation in &self.quiescence.active {
            let Some(peer) = self.peers.get_mut(incarnation) else { continue };
            let (has_leader, quarantine) = (peer.replica.raft().leader().is_some(), peer.replica.quarantine());
            if peer.live_clients.tick(has_leader, quarantine.is_some()) {
                self.jobs.push((*incarnation, MachineJob::Live(LiveJob::EndAll)));
            }
        }
    }
}

/// Passes on each answer that differs from the one before, until the client has gone or the query has ended. A client
/// that is slow gets the latest one only.
async fn forward(
    mut answers: watch::Receiver<Option<LiveUpdate>>,
    mut shown: watch::Receiver<Index>,
    known: Option<Bytes>,
    updates: mpsc::Sender<LiveUpdate>,
) {
    let mut told = known.map(Ok);
    loop {
        let is_new = |answer: &LiveUpdate| told.as_ref() != Some(&answer.reply);
        let next = answers.borrow_and_update().clone().filter(is_new);
        let last_shown = *shown.borrow_and_update();
        let is_held = match next {
            Some(answer) if answer.index <= last_shown => {
                told = Some(answer.reply.clone());
                if updates.send(answer).await.is_err() {
                    return;
                }
                continue;
            }
            next => next.is_some(),
        };
        let has_ended = tokio::select! {
            () = updates.closed() => true,
            changed = answers.changed() => changed.is_err(),
            changed = shown.changed(), if is_held => changed.is_err(),
        };
        if has_ended {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(index: u64, reply: &'static str) -> Option<LiveUpdate> {
        Some(LiveUpdate { index: Index(index), reply: Ok(Bytes::from_static(reply.as_bytes())) })
    }

    #[tokio::test]
    async fn only_other_answers_are_passed_on_and_none_before_its_entry_is_shown() {
        let (latest, answers) = watch::channel(answer(4, "a"));
        let (show, shown) = watch::channel(Index(4));
        let (updates, mut client) = mpsc::channel(1);
        let task = tokio::spawn(forward(answers, shown, Some(Bytes::from_static(b"a")), updates));
        latest.send_replace(answer(5, "b"));
        tokio::task::yield_now().await;
        // The entry is undone, and the next one is shown.
        latest.send_replace(None);
        show.send_replace(Index(5));
        tokio::task::yield_now().await;
        latest.send_replace(answer(6, "c"));
        tokio::task::yield_now().await;
        assert!(client.try_recv().is_err());
        show.send_replace(Index(6));
        assert_eq!(client.recv().await, answer(6, "c"));
        latest.send_replace(answer(6, "d"));
        drop(latest);
        assert_eq!(client.recv().await, answer(6, "d"), "the last answer comes before the end");
        assert_eq!(client.recv().await, None);
        task.await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_client_gets_the_latest_answer_and_one_that_goes_ends_the_query() {
        let (latest, answers) = watch::channel(None);
        let (_show, shown) = watch::channel(Index(9));
        let (updates, mut client) = mpsc::channel(1);
        let task = tokio::spawn(forward(answers, shown, None, updates));
        for reply in ["a", "b", "c", "d"] {
            latest.send_replace(answer(1, reply));
            tokio::task::yield_now().await;
        }
        let taken = [client.recv().await, client.recv().await, client.recv().await];
        assert_eq!(taken, [answer(1, "a"), answer(1, "b"), answer(1, "d")]);
        drop(client);
        task.await.unwrap();
        assert!(latest.is_closed());
    }
}
