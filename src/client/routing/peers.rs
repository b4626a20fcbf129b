//! Chooses the peer of a cluster that gets the next request.
//!
//! The leader is preferred, if it is known. Otherwise the client stays with the peer that answered last, because
//! requests that reach one peer together share a ReadIndex round and need fewer packets. Peers that have just failed
//! are skipped.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::routing::attempts::Attempt;
use crate::client::routing::leader_hint::{LeaderChanges, LeaderHint};
use crate::client::routing::members::Members;
use crate::client::routing::retry::{Outcome, Step};
use crate::client::{Client, SessionOptions};
use crate::types::{NodeAddr, PeerId};

/// A reader that a peer has redirected to the leader returns after this long, so that reads stay spread over all peers.
const DETOUR: Duration = Duration::from_secs(2);

/// The known peers of a cluster, the leader, and recent failures.
pub(in crate::client) struct PeerSelector {
    members: Members,
    /// The members as of the last choice, and the leaders that peers have named since.
    peers: Vec<PeerHealth>,
    options: SessionOptions,
    leader: Option<PeerId>,
    /// The peer to ask while no leader is known.
    last_responder: Option<PeerId>,
    /// Where the search for the next peer begins.
    next: usize,
    /// How many connections the client had lost when [`PeerSelector::choose_unless_lost`] last checked the peers.
    losses: u64,
    hint: Option<Arc<LeaderHint>>,
    /// Whether `leader` has acted as the leader, and was not merely named by another peer.
    is_leader_confirmed: bool,
    /// The peer that has named `leader`, and when, until the leader is confirmed.
    redirected_by: Option<(PeerId, Instant)>,
}

/// When a call makes its next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Retry {
    Never(Outcome),
    Now,
    /// After a pause, because no peer can serve the request at the moment.
    Later,
}

/// The recent history of a peer.
struct PeerHealth {
    id: PeerId,
    failed_at: Option<Instant>,
    /// When the peer last answered. Failures of attempts that began earlier are ignored.
    answered_at: Option<Instant>,
    /// Whether the peer failed in a way that suggests that its node is down.
    is_lost: bool,
}

impl PeerHealth {
    fn new(id: PeerId) -> Self {
        Self { id, failed_at: None, answered_at: None, is_lost: false }
    }

    fn has_failed_within(&self, window: Duration) -> bool {
        self.failed_at.is_some_and(|at| at.elapsed() < window)
    }
}

impl PeerSelector {
    /// The search for a peer begins with number `first`, taken modulo the number of peers.
    pub(in crate::client) fn new(mut members: Members, first: usize, options: SessionOptions) -> Self {
        let peers = members.borrow_and_update().iter().cloned().map(PeerHealth::new).collect();
        Self {
            members,
            peers,
            options,
            leader: None,
            last_responder: None,
            next: first,
            losses: 0,
            hint: None,
            is_leader_confirmed: false,
            redirected_by: None,
        }
    }

    /// Shares what it learns about the leader with the other clients of this process.
    pub(in crate::client) fn sharing(self, hint: Option<Arc<LeaderHint>>) -> Self {
        Self { hint, ..self }
    }

    /// Like [`choose_for`](Self::choose_for), for a request that only the leader serves. Reads ignore the hint, so that
    /// they stay spread over all peers.
    pub(in crate::client) fn choose_leader_for(&mut self, client: &Client) -> Option<PeerId> {
        let chosen = self.choose_for(client);
        self.hinted_leader().or(chosen)
    }

    /// The leader that another client has found, unless this one knows better.
    fn hinted_leader(&self) -> Option<PeerId> {
        if self.leader.is_some() {
            return None;
        }
        let hinted = self.hint.as_ref()?.get()?;
        let known = self.peers.iter().find(|peer| peer.id == hinted)?;
        (!known.has_failed_within(self.options.fail_timeout)).then_some(hinted)
    }

    /// The leaders that other clients find from now on.
    pub(in crate::client) fn leader_changes(&self) -> Option<LeaderChanges> {
        self.hint.as_deref().map(LeaderHint::changes)
    }

    fn clear_hint_if(&self, is_doubtful: impl FnOnce(&PeerId) -> bool) {
        if let Some(hint) = &self.hint {
            hint.clear_if(is_doubtful);
        }
    }

    /// Returns the peer to ask next, or `None` if no peer is known.
    pub(in crate::client) fn choose_for(&mut self, client: &Client) -> Option<PeerId> {
        self.choose_unless_lost(client.losses(), |node| client.take_lost(node))
    }

    /// Applies the step that follows a failed attempt.
    pub(in crate::client) fn apply(&mut self, step: &Step, attempt: &Attempt, client: &Client) -> Retry {
        let Attempt { peer, began } = attempt;
        match *step {
            Step::Stop(outcome) => return Retry::Never(outcome),
            Step::Abandon { is_lost } => {
                self.attempt_failed(peer, *began, is_lost);
                return Retry::Never(Outcome::Unknown);
            }
            Step::FailOver { is_lost, .. } => {
                self.attempt_failed(peer, *began, is_lost);
                return Retry::Now;
            }
            Step::Redirect(ref leader) => {
                if self.follow_redirect(peer, leader.clone(), |node| client.is_connected(node)) {
                    return Retry::Now;
                }
                // A connection shows that the leader's node is back.
                client.dial(leader.node());
            }
            Step::FindLeader => self.lost_leader(),
            Step::Wait => {}
            Step::BackOff => self.overloaded(peer),
            Step::Skip => self.failed(peer),
        }
        Retry::Later
    }

    /// Whether this many attempts complete a round through all peers. A call pauses then, because peers may name each
    /// other as the leader.
    pub(in crate::client) fn completes_round(&self, attempts: u32) -> bool {
        (attempts as usize).is_multiple_of(self.peers.len())
    }

    /// The number of complete rounds in this many attempts.
    pub(in crate::client) fn rounds(&self, attempts: u32) -> u32 {
        attempts / u32::try_from(self.peers.len().max(1)).unwrap_or(u32::MAX)
    }

    /// Returns the leader, if it is known; otherwise the peer that answered last; otherwise the next peer that has not
    /// just failed. If all have failed, returns the next peer whose node is not down, or else the next peer: connecting
    /// to a node that is down is slow.
    fn choose(&mut self) -> Option<PeerId> {
        if let Some(known) = self.leader.as_ref().or(self.last_responder.as_ref()) {
            return Some(known.clone());
        }
        let count = self.peers.len();
        let mut order = (0..count).map(|step| (self.next % count + step) % count);
        let has_not_failed = |at: &usize| !self.peers[*at].has_failed_within(self.options.fail_timeout);
        let is_up = |at: &usize| !self.peers[*at].is_lost;
        let chosen =
            order.clone().find(has_not_failed).or_else(|| order.clone().find(is_up)).or_else(|| order.next())?;
        self.next = chosen + 1;
        Some(self.peers[chosen].id.clone())
    }

    /// Like [`choose`](Self::choose), but first marks the peers whose connections were lost as failed. `losses` is the
    /// number of connections that the client has lost so far; if it has not changed, no peer is checked. If it has, all
    /// peers are checked, because a loss counts from when it is noticed: an old loss that is noticed late would make a
    /// restarted peer, which now leads, look as if it had just failed.
    fn choose_unless_lost(&mut self, losses: u64, mut has_lost: impl FnMut(&NodeAddr) -> bool) -> Option<PeerId> {
        self.update_members();
        if std::mem::replace(&mut self.losses, losses) != losses {
            let ids = self.peers.iter().map(|peer| &peer.id);
            let lost: Vec<_> = ids.filter(|peer| has_lost(peer.node())).cloned().collect();
            lost.iter().for_each(|peer| self.attempt_failed(peer, Instant::now(), true));
        }
        self.choose()
    }

    /// Adds the peers that have joined, and forgets those that have left.
    fn update_members(&mut self) {
        if !self.members.has_changed().unwrap_or(false) {
            return;
        }
        let members = self.members.borrow_and_update().clone();
        self.peers.retain(|peer| members.contains(&peer.id));
        self.leader.take_if(|leader| !members.contains(leader));
        self.last_responder.take_if(|peer| !members.contains(peer));
        self.learn(members);
    }

    /// The peers that can be asked in place of `chosen`.
    pub(in crate::client) fn alternatives(&self, chosen: &PeerId) -> Vec<PeerId> {
        let others = self.peers.iter().filter(|peer| peer.id != *chosen);
        others.filter(|peer| !peer.has_failed_within(self.options.fail_timeout)).map(|peer| peer.id.clone()).collect()
    }

    /// The members, for another selector of the same cluster.
    pub(in crate::client) fn members(&self) -> Members {
        self.members.clone()
    }

    /// Prefers the first peer again if the preferred peer has not answered within `window`, unless the first has just
    /// failed.
    pub(in crate::client) fn return_to_first(&mut self, window: Duration) {
        let Some(preferred) = self.leader.as_ref().or(self.last_responder.as_ref()) else { return };
        let has_answered = |peer: &PeerHealth| peer.answered_at.is_some_and(|at| at.elapsed() < window);
        let first = &self.peers[0];
        if first.id == *preferred || self.peers.iter().any(|peer| peer.id == *preferred && has_answered(peer)) {
            return;
        }
        if !first.has_failed_within(self.options.fail_timeout) {
            self.leader = None;
            self.last_responder = Some(first.id.clone());
        }
    }

    /// Prefers the peer again that has redirected to the leader a while ago, unless a write has reached that leader since
    /// or the peer has failed.
    pub(in crate::client) fn end_detour(&mut self) {
        let Some((peer, _)) = self.redirected_by.take_if(|(_, at)| at.elapsed() >= DETOUR) else { return };
        let is_usable = |known: &PeerHealth| !known.is_lost && !known.has_failed_within(self.options.fail_timeout);
        if self.peers.iter().any(|known| known.id == peer && is_usable(known)) {
            self.leader = None;
            self.last_responder = Some(peer);
        }
    }

    /// Adds those of these peers that are not known.
    pub(in crate::client) fn learn(&mut self, peers: impl IntoIterator<Item = PeerId>) {
        for peer in peers {
            self.health(&peer);
        }
    }

    /// Whether a peer's node has failed to answer, and has not answered since.
    pub(in crate::client) fn is_lost(&self, peer: &PeerId) -> bool {
        self.peers.iter().any(|known| known.id == *peer && known.is_lost)
    }

    /// The number of known peers.
    pub(in crate::client) fn len(&self) -> usize {
        self.peers.len()
    }

    /// Returns the leader, if it is known.
    pub(in crate::client) fn leader(&self) -> Option<&PeerId> {
        self.leader.as_ref()
    }

    /// Records that a peer has answered. `is_leader` is set if it did something that only the leader can do.
    pub(in crate::client) fn succeeded(&mut self, peer: &PeerId, is_leader: bool) {
        let known = self.health(peer);
        known.failed_at = None;
        known.is_lost = false;
        known.answered_at = Some(Instant::now());
        if is_leader && (!self.is_leader_confirmed || self.leader.as_ref() != Some(peer)) {
            self.leader = Some(peer.clone());
            self.is_leader_confirmed = true;
            self.redirected_by = None;
            if let Some(hint) = &self.hint {
                hint.set(peer);
            }
        }
        self.last_responder.get_or_insert_with(|| peer.clone());
    }

    /// Returns the entry of a peer, and adds the peer if it is unknown.
    fn health(&mut self, peer: &PeerId) -> &mut PeerHealth {
        let at = self.peers.iter().position(|known| known.id == *peer).unwrap_or_else(|| {
            self.peers.push(PeerHealth::new(peer.clone()));
            self.peers.len() - 1
        });
        &mut self.peers[at]
    }

    /// Records that a peer cannot serve requests at the moment.
    fn failed(&mut self, peer: &PeerId) {
        self.attempt_failed(peer, Instant::now(), false);
    }

    /// Records that a peer is too busy, or too far behind, to answer. Only the leader is still preferred.
    fn overloaded(&mut self, peer: &PeerId) {
        self.last_responder.take_if(|last_responder| last_responder == peer);
    }

    /// Records a failed attempt at a peer. The failure counts from when the attempt began, because a long attempt says
    /// nothing about a peer that has answered since or might have recovered. `is_lost` is set if the peer's node might
    /// be down.
    fn attempt_failed(&mut self, peer: &PeerId, began: Instant, is_lost: bool) {
        let known = self.health(peer);
        if known.answered_at.is_some_and(|answered| answered > began) {
            return;
        }
        known.is_lost |= is_lost;
        known.failed_at = known.failed_at.max(Some(began));
        self.clear_hint_if(|hinted| hinted == peer);
        self.leader.take_if(|leader| leader == peer);
        self.last_responder.take_if(|last_responder| last_responder == peer);
    }

    /// Handles the hint of `from` that `leader` leads, and returns whether to follow it. A peer that has just failed is not
    /// followed. A peer whose node might be down is followed only once that node is connected again: the hinting peer
    /// might not have noticed the failure, or the client might reach nodes only under other names, for example through
    /// tunnels, so that another known peer is that leader.
    fn follow_redirect(&mut self, from: &PeerId, leader: PeerId, is_connected: impl FnOnce(&NodeAddr) -> bool) -> bool {
        let fail_timeout = self.options.leader_fail_timeout;
        let known = self.health(&leader);
        let is_usable =
            if known.is_lost { is_connected(leader.node()) } else { !known.has_failed_within(fail_timeout) };
        self.clear_hint_if(|hinted| *hinted != leader || !is_usable);
        self.is_leader_confirmed = false;
        self.leader = is_usable.then_some(leader);
        self.redirected_by = is_usable.then(|| (from.clone(), Instant::now()));
        if !is_usable {
            self.last_responder = None;
        }
        is_usable
    }

    /// Prefers no peer any more: the one that was asked knows no leader, or is slow to connect.
    pub(in crate::client) fn lost_leader(&mut self) {
        self.clear_hint_if(|_| true);
        self.leader = None;
        self.last_responder = None;
    }

    /// Returns whether each peer is among the failed attempts.
    pub(in crate::client) fn all_failed<E>(&mut self, attempts: &[(PeerId, E)]) -> bool {
        self.update_members();
        self.peers.iter().all(|peer| attempts.iter().any(|(failed, _)| *failed == peer.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> PeerId {
        format!("{name}@{name}:7400").parse().unwrap()
    }

    fn peers(fail_timeout: Duration) -> PeerSelector {
        let options = SessionOptions { fail_timeout, leader_fail_timeout: fail_timeout, ..SessionOptions::default() };
        PeerSelector::new(tokio::sync::watch::channel(vec![peer("a"), peer("b"), peer("c")]).1, 3, options)
    }

    #[test]
    fn a_silent_leader_gives_way_to_the_first_peer_unless_that_has_failed() {
        let mut peers = peers(Duration::MAX);
        let mut choose = |has_first_failed, window| {
            peers.succeeded(&peer("b"), true);
            if has_first_failed {
                peers.failed(&peer("a"));
            }
            peers.return_to_first(window);
            peers.choose().unwrap()
        };
        assert_eq!(choose(false, Duration::MAX), peer("b"));
        assert_eq!(choose(false, Duration::ZERO), peer("a"));
        assert_eq!(choose(true, Duration::ZERO), peer("b"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_redirected_reader_returns_after_a_while_unless_it_has_written_or_the_peer_has_failed() {
        let events: [fn(&mut PeerSelector); 3] = [
            |peers| peers.succeeded(&peer("b"), false),
            |peers| peers.succeeded(&peer("b"), true),
            |peers| peers.failed(&peer("a")),
        ];
        for (event, expected) in events.into_iter().zip(["a", "b", "b"]) {
            let mut peers = peers(Duration::MAX);
            assert!(peers.follow_redirect(&peer("a"), peer("b"), |_| true));
            event(&mut peers);
            peers.end_detour();
            assert_eq!(chosen(&mut peers, 1), "b");

            tokio::time::advance(DETOUR).await;
            peers.end_detour();
            assert_eq!(chosen(&mut peers, 1), expected);
        }
    }

    fn chosen(peers: &mut PeerSelector, count: usize) -> String {
        (0..count).map(|_| peers.choose().unwrap().name().to_owned()).collect()
    }

    #[test]
    fn a_shared_hint_names_only_known_peers_and_ends_at_the_first_doubt() {
        let hint = LeaderHint::of(Default::default(), &[peer("a")]);
        let sharing = || peers(Duration::MAX).sharing(Some(Arc::clone(&hint)));
        sharing().succeeded(&peer("d"), true);
        assert_eq!(sharing().hinted_leader(), None);

        let doubts: [fn(&mut PeerSelector); 3] = [
            PeerSelector::lost_leader,
            |peers| peers.failed(&peer("b")),
            |peers| assert!(peers.follow_redirect(&peer("a"), peer("c"), |_| true)),
        ];
        for doubt in doubts {
            sharing().succeeded(&peer("b"), true);
            sharing().failed(&peer("a"));
            assert_eq!(sharing().hinted_leader(), Some(peer("b")));
            doubt(&mut sharing());
            assert_eq!(sharing().hinted_leader(), None);
        }
    }

    #[test]
    fn without_a_leader_peers_take_turns() {
        assert_eq!(chosen(&mut peers(Duration::MAX), 5), "abcab");
    }

    #[test]
    fn an_overloaded_peer_is_asked_again_only_if_it_leads() {
        for (is_leader, expected) in [(false, "ab"), (true, "cc")] {
            let mut peers = peers(Duration::MAX);
            peers.succeeded(&peer("c"), is_leader);
            peers.overloaded(&peer("c"));
            assert_eq!(chosen(&mut peers, 2), expected);
        }
    }

    #[test]
    fn without_a_leader_the_last_responder_is_asked_until_it_fails() {
        let mut peers = peers(Duration::MAX);
        assert_eq!(chosen(&mut peers, 2), "ab");
        peers.succeeded(&peer("a"), false);
        peers.succeeded(&peer("b"), false);
        assert_eq!(chosen(&mut peers, 3), "aaa");
        peers.failed(&peer("c"));
        assert_eq!(chosen(&mut peers, 1), "a");
        peers.failed(&peer("a"));
        assert_eq!(chosen(&mut peers, 2), "bb");
        peers.succeeded(&peer("b"), false);
        peers.lost_leader();
        peers.succeeded(&peer("c"), false);
        assert_eq!(chosen(&mut peers, 1), "c", "b knew no leader");
    }

    #[test]
    fn a_failed_peer_is_skipped_while_others_are_left() {
        let mut peers = peers(Duration::MAX);
        peers.failed(&peer("b"));
        assert_eq!(chosen(&mut peers, 4), "acac");
        peers.failed(&peer("a"));
        peers.failed(&peer("c"));
        assert_eq!(chosen(&mut peers, 3), "abc", "all have failed, and any may be back");
        peers.succeeded(&peer("b"), false);
        assert_eq!(chosen(&mut peers, 2), "bb");
    }

    #[test]
    fn if_all_have_failed_those_that_are_down_are_asked_last() {
        let mut peers = peers(Duration::MAX);
        peers.attempt_failed(&peer("b"), Instant::now(), true);
        peers.failed(&peer("a"));
        peers.failed(&peer("c"));
        assert_eq!(chosen(&mut peers, 4), "acac");
        peers.attempt_failed(&peer("a"), Instant::now(), true);
        peers.attempt_failed(&peer("c"), Instant::now(), true);
        assert_eq!(chosen(&mut peers, 3), "abc");
    }

    #[test]
    fn a_failure_is_forgotten_after_a_while() {
        let mut peers = peers(Duration::ZERO);
        peers.failed(&peer("b"));
        assert_eq!(chosen(&mut peers, 3), "abc");
    }

    #[test]
    fn a_long_failed_attempt_does_not_count_against_a_peer_that_is_back() {
        let mut peers = peers(Duration::from_millis(500));
        let began = Instant::now().checked_sub(Duration::from_secs(1)).unwrap();
        peers.attempt_failed(&peer("b"), began, false);
        assert!(peers.follow_redirect(&peer("a"), peer("b"), |_| false), "the failure is a second old");
        peers.succeeded(&peer("b"), true);
        peers.attempt_failed(&peer("b"), began, false);
        assert_eq!(chosen(&mut peers, 2), "bb", "b has answered since");
        peers.failed(&peer("b"));
        assert!(!peers.follow_redirect(&peer("a"), peer("b"), |_| true));
    }

    #[test]
    fn the_leader_is_asked_first_until_it_fails() {
        let mut peers = peers(Duration::MAX);
        peers.succeeded(&peer("b"), false);
        assert_eq!(peers.leader(), None, "a peer that answers a read need not be the leader");
        peers.succeeded(&peer("b"), true);
        assert_eq!(chosen(&mut peers, 3), "bbb");
        peers.failed(&peer("b"));
        assert_eq!(chosen(&mut peers, 2), "ac");
        assert!(
            !peers.follow_redirect(&peer("a"), peer("b"), |_| true),
            "a hint to a peer that has just failed is probably outdated"
        );
        assert!(peers.follow_redirect(&peer("a"), peer("d"), |_| false), "an unknown leader is added to the peers");
        assert_eq!(chosen(&mut peers, 2), "dd");
    }

    #[test]
    fn when_the_named_leader_is_out_of_reach_all_other_peers_are_asked() {
        let mut peers = peers(Duration::MAX);
        peers.succeeded(&peer("b"), false);
        assert_eq!(chosen(&mut peers, 2), "bb");
        peers.attempt_failed(&peer("d"), Instant::now(), true);
        assert!(!peers.follow_redirect(&peer("a"), peer("d"), |_| false));
        assert_eq!(chosen(&mut peers, 3), "abc");
    }

    #[test]
    fn a_loss_is_noticed_at_once_and_not_when_its_peer_becomes_leader() {
        let mut peers = peers(Duration::MAX);
        let mut lost = vec!["c:7400".to_owned(), "b:7400".to_owned()];
        // Each loss is reported once.
        let mut has_lost = |node: &NodeAddr| {
            let at = lost.iter().position(|lost| lost == node.as_str());
            at.map(|at| lost.remove(at)).is_some()
        };
        peers.succeeded(&peer("b"), true);
        assert_eq!(peers.choose_unless_lost(2, &mut has_lost), Some(peer("a")), "b, the leader, and c are lost");
        peers.succeeded(&peer("c"), false);
        assert!(peers.follow_redirect(&peer("a"), peer("c"), |_| false));
        let not_asked = |_: &NodeAddr| panic!("no further connection was lost");
        assert_eq!(peers.choose_unless_lost(2, not_asked), Some(peer("c")), "c is back, and leads");
        assert!(
            !peers.follow_redirect(&peer("a"), peer("b"), |_| false),
            "the peer that names b may not know that b is down"
        );
        assert!(peers.follow_redirect(&peer("a"), peer("b"), |_| true), "b's node is connected again");
    }

    #[test]
    fn all_have_failed_only_if_each_has_failed() {
        let mut peers = peers(Duration::MAX);
        let failure = |name: &str| (peer(name), "failed");
        assert!(!peers.all_failed(&[failure("a"), failure("b"), failure("a")]));
        assert!(peers.all_failed(&[failure("c"), failure("a"), failure("b")]));
    }

    #[test]
    fn without_peers_none_is_chosen() {
        let mut peers = PeerSelector::new(tokio::sync::watch::channel(Vec::new()).1, 0, SessionOptions::default());
        assert!(peers.choose().is_none());
    }
}
