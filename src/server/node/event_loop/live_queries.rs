//! Routes live queries from clients to a peer's machine, and their results back.
//!
//! The machine's host evaluates them (`workers::service::live_queries`). Each live query has a task here that forwards
//! the results, and notifies the host when the client disconnects.

use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use crate::machine::Caller;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::lifecycle::Need;
use crate::server::workers::job::MachineJob;
use crate::server::workers::service::live_queries::{LiveJob, LiveQuery, LiveQueryId, LiveUpdate};
use crate::types::Index;

impl EventLoop {
    /// Starts a live query. `known` is the result that the client already has.
    pub(super) fn watch_live(
        &mut self,
        name: &str,
        caller: Caller,
        client: Option<String>,
        request: Bytes,
        known: LiveUpdate,
        updates: mpsc::Sender<LiveUpdate>,
    ) {
        let id = LiveQueryId(self.waiting_clients.new_id());
        // If there is no such peer, the channel closes. The client gets the actual error when it retries.
        let Ok((incarnation, peer)) = self.peer_named(name) else { return };
        if peer.check_serves(Need::Replica).is_err() {
            return;
        }
        let mut permit = match peer.live_clients.admit(client) {
            Ok(permit) => permit,
            Err(reason) => {
                // A new channel has room.
                let _ = updates.try_send(LiveUpdate::refusal(reason));
                return;
            }
        };
        peer.live_clients.make_visible(peer.replica.machine().0);
        peer.machine_used();
        let (visible, workers) = (peer.live_clients.visible(), self.parts.workers.clone());
        let (latest, answers) = watch::channel(None);
        self.jobs.push((incarnation, MachineJob::Live(LiveJob::Watch(LiveQuery { id, caller, request, latest }))));
        // A follower subscribes at its leader with its next effects.
        self.touched.insert(incarnation);
        tokio::spawn(async move {
            tokio::select! {
                () = forward(answers, visible, known, updates) => {}
                () = permit.revoked() => {}
            }
            drop(permit);
            workers.give(incarnation, MachineJob::Live(LiveJob::End(id)));
        });
    }

    /// Ends the live queries of peers that might be stale. Their clients then fail over to another peer.
    pub(super) fn tick_live_queries(&mut self) {
        self.peers.for_each_active(|_, peer| {
            let has_leader = peer.replica.raft().leader().is_some();
            let is_stale = peer.replica.quarantine().is_some() || peer.replica.stale_by().is_some();
            if peer.live_clients.tick(has_leader, is_stale) {
                // A job for the host would wait behind whatever holds up the machine.
                peer.live_clients.revoke_all();
            }
        });
    }
}

/// Forwards each result that differs from the previous one, until the client disconnects or the query ends. A slow
/// client only gets the latest result.
async fn forward(
    mut answers: watch::Receiver<Option<LiveUpdate>>,
    mut visible: watch::Receiver<Index>,
    mut known: LiveUpdate,
    updates: mpsc::Sender<LiveUpdate>,
) {
    loop {
        // A run that began before the client joined has an older answer, which the client would ignore.
        let is_new =
            |answer: &LiveUpdate| answer.is_refusal() || answer.index >= known.index && answer.reply != known.reply;
        let next = answers.borrow_and_update().clone().filter(is_new);
        let last_visible = *visible.borrow_and_update();
        let is_held = match next {
            Some(answer) if answer.index <= last_visible => {
                known = answer.clone();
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
            changed = visible.changed(), if is_held => changed.is_err(),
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
        Some(LiveUpdate::new(Index(index), Ok(Bytes::from_static(reply.as_bytes()))))
    }

    #[tokio::test]
    async fn only_changed_results_are_forwarded_and_only_once_their_entry_is_visible() {
        let (latest, answers) = watch::channel(answer(4, "a"));
        let (make_visible, visible) = watch::channel(Index(4));
        let (updates, mut client) = mpsc::channel(1);
        let task = tokio::spawn(forward(answers, visible, answer(4, "a").unwrap(), updates));
        latest.send_replace(answer(5, "b"));
        tokio::task::yield_now().await;
        // The entry is rolled back, and the next one becomes visible.
        latest.send_replace(None);
        make_visible.send_replace(Index(5));
        tokio::task::yield_now().await;
        latest.send_replace(answer(6, "c"));
        tokio::task::yield_now().await;
        assert!(client.try_recv().is_err());
        make_visible.send_replace(Index(6));
        assert_eq!(client.recv().await, answer(6, "c"));
        latest.send_replace(answer(6, "d"));
        drop(latest);
        assert_eq!(client.recv().await, answer(6, "d"), "the last answer comes before the end");
        assert_eq!(client.recv().await, None);
        task.await.unwrap();
    }

    #[tokio::test]
    async fn an_answer_from_before_the_first_one_does_not_hide_a_later_one() {
        let (latest, answers) = watch::channel(answer(5, "b"));
        let (_make_visible, visible) = watch::channel(Index(9));
        let (updates, mut client) = mpsc::channel(1);
        tokio::spawn(forward(answers, visible, answer(6, "a").unwrap(), updates));
        tokio::task::yield_now().await;
        latest.send_replace(answer(7, "b"));
        assert_eq!(client.recv().await, answer(7, "b"));
    }

    #[tokio::test]
    async fn a_slow_client_gets_the_latest_result_and_a_disconnect_ends_the_query() {
        let (latest, answers) = watch::channel(None);
        let (_make_visible, visible) = watch::channel(Index(9));
        let (updates, mut client) = mpsc::channel(1);
        let task = tokio::spawn(forward(answers, visible, answer(1, "").unwrap(), updates));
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
