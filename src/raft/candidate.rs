//! Elections (thesis section 3.4) with a pre-vote round (section 9.6).

use crate::raft::quorum::{self, Tally};
use crate::raft::role::{Candidacy, Follower, Role};
use crate::raft::{Envelope, HardState, Message, Raft};
use crate::types::{Incarnation, LogPosition, Term};

/// A learner campaigns after this many election timeouts without a leader.
const LEARNER_CAMPAIGN_TIMEOUTS: u32 = 10;

/// A peer that has just lost its leader resends its unanswered pre-vote requests for this many ticks. Other peers
/// ignore the requests until their own leader timeout expires, which can be slightly later.
const PRE_VOTE_REPEATS: u32 = 5;

impl Raft {
    pub(super) fn tick_candidate(&mut self) {
        if self.is_election_waiting() {
            return self.tick_waiting_election();
        }

        let candidacy = self.role.expect_candidacy_mut();
        candidacy.elapsed_ticks += 1;
        let may_resend = candidacy.has_lost_leader && candidacy.elapsed_ticks <= PRE_VOTE_REPEATS;
        if candidacy.elapsed_ticks >= candidacy.timeout_ticks {
            self.pre_campaign();
        } else if may_resend {
            self.request_pre_votes();
        }
    }

    /// Reports that the leader's process has exited. A follower forgets the leader so that it can vote for another one,
    /// and campaigns itself after the election timeout.
    pub fn forget_leader(&mut self) {
        let Role::Follower(Follower { leader: ended_leader @ Some(_), .. }) = self.role else { return };
        let timeout_ticks = self.election_timeout();
        self.change_role(Role::Follower(Follower { ended_leader, timeout_ticks, ..Follower::default() }));
    }

    /// Starts an election immediately if no leader is known. This lets a new cluster elect its first leader without
    /// waiting for an election timeout.
    pub fn campaign_if_leaderless(&mut self) {
        if matches!(&self.role, Role::Follower(_)) && self.leader().is_none() {
            self.pre_campaign();
        }
    }

    /// Starts a pre-vote: asks the voters whether they would vote for this peer. No term changes, so a peer that was
    /// cut off does not depose a healthy leader when it reconnects. A peer that may not campaign, that waits for
    /// a disk, or that leaves the election to others, only forgets its leader.
    pub(super) fn pre_campaign(&mut self) {
        assert!(!self.is_leader(), "a leader does not campaign");
        if self.waits_for_other_leaders() {
            return;
        }

        let is_inactive = self.is_rolled_back() || self.is_excluded();
        let is_unable = self.waits_for_disks() || self.is_quarantined || is_inactive;
        if self.is_quarantined && !is_inactive {
            self.wake_voters();
        }
        if !self.may_campaign() || is_unable || self.leaves_election_to_others() {
            return self.become_follower(self.term(), None);
        }

        let has_lost_leader =
            matches!(&self.role, Role::Follower(follower) if follower.leader.or(follower.ended_leader).is_some());
        let open_election = match &mut self.role {
            Role::Candidate(election) => Some(std::mem::take(&mut election.granted)),
            Role::PreCandidate(pre_vote) => pre_vote.open_election.take(),
            Role::Follower(_) | Role::Leader(_) => None,
        };
        let mut candidacy = Candidacy { has_lost_leader, open_election, ..self.candidacy() };
        candidacy.record_vote(self.id, true);
        self.change_role(Role::PreCandidate(candidacy));

        self.request_pre_votes();
        // A sole voter has won already.
        self.count_votes();
    }

    /// Sends pre-vote requests to all voters that have not answered.
    fn request_pre_votes(&mut self) {
        let Role::PreCandidate(candidacy) = &self.role else { panic!("only a pre-candidate asks for pre-votes") };
        let from = self.id;
        let term = self.term().next();
        let last = self.log.last_position();
        let unanswered = self.other_voters().filter(|voter| candidacy.vote(*voter).is_none());
        let request = |to| Envelope { from, to, term, message: Message::PreVote { last } };
        self.out.messages.extend(unanswered.map(request));
    }

    /// Whether this peer is allowed to campaign. Voters are, and so is a leaving voter until it knows that its removal
    /// is committed: it might be the only remaining peer whose log the others can vote for (thesis section 4.2.2).
    ///
    /// A learner campaigns too, as a last resort. A voter that holds a joint configuration might need this learner's
    /// vote, and cannot get it if a later leader, now gone, sent entries only to learners. Leaving voters and learners
    /// do not count their own vote.
    fn may_campaign(&self) -> bool {
        let configuration = self.log.configuration();
        let index = self.log.configuration_index();
        let is_leaving = || index > self.log.commit() && self.log.configuration_at(index.prev()).is_voter(self.id);
        let is_last_resort = || {
            let learner_timeout_ticks = self.config.election_ticks.saturating_mul(LEARNER_CAMPAIGN_TIMEOUTS);
            configuration.contains(self.id) && self.leader_silent_ticks >= learner_timeout_ticks
        };

        configuration.is_voter(self.id) || is_leaving() || is_last_resort()
    }

    /// Starts an election. The peer sends its own vote to itself as a message, so that the vote counts only once it is
    /// durable. `appointed` is set if the leader asked this peer to campaign.
    pub(super) fn campaign(&mut self, appointed: bool) {
        assert!(
            matches!(self.role, Role::Follower(_) | Role::PreCandidate(_)),
            "a pre-vote or a leader starts an election"
        );
        assert!(!self.is_quarantined, "a peer in quarantine does not campaign");

        self.enter_term(self.term().next(), Some(self.id));
        let candidacy = self.candidacy();
        self.change_role(Role::Candidate(candidacy));

        let last = self.log.last_position();
        for voter in self.log.configuration().all_voters() {
            let is_self = voter == self.id;
            let message =
                if is_self { Message::VoteReply { granted: true } } else { Message::Vote { last, appointed } };
            self.send_durable(voter, message);
        }
    }

    fn candidacy(&mut self) -> Candidacy {
        Candidacy { timeout_ticks: self.election_timeout(), ..Candidacy::default() }
    }

    pub(super) fn on_pre_vote(&mut self, from: Incarnation, term: Term, last: LogPosition) {
        self.note_candidate(from, last);
        self.answer_pre_vote(from, term, last);
        self.continue_election();
    }

    pub(super) fn answer_pre_vote(&mut self, from: Incarnation, term: Term, last: LogPosition) {
        // See `slow_disks`. A refusal would make the sender give up the votes that it still waits for.
        if self.waits_for_disks() {
            return self.repeat_vote_request(from);
        }

        let may_vote = (term > self.term() || self.may_vote_for(from)) && !self.waits_for_other_leaders();
        let has_log = last >= self.log.last_position() && !self.lacks_committed(last);
        let granted = may_vote && has_log;
        if granted && self.awaits_later_log(last) {
            return self.defer_pre_vote(from, term, last);
        }

        // A grant names the term that it is for. A refusal tells the candidate the current one.
        let term = if granted { term } else { self.term() };
        let message = Message::PreVoteReply { granted };
        self.out.messages.push(Envelope { from: self.id, to: from, term, message });

        if !has_log {
            self.campaign_instead_of(from);
        }
    }

    /// Grants one vote per term, and only to a candidate whose log is at least as up to date (thesis section 3.6.1).
    pub(super) fn on_vote(&mut self, from: Incarnation, last: LogPosition) {
        let may_vote = self.may_vote_for(from) && !self.waits_for_other_leaders();
        if !may_vote || last < self.log.last_position() || self.lacks_committed(last) {
            return self.send(from, Message::VoteReply { granted: false });
        }
        self.log.set_term(self.term(), Some(from));
        self.become_follower(self.term(), None);
        self.send_durable(from, Message::VoteReply { granted: true });
    }

    fn may_vote_for(&self, candidate: Incarnation) -> bool {
        let allows = |vote| vote == candidate || vote == HardState::CONTRADICTED;
        self.leader().is_none() && self.log.vote().is_none_or(allows)
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: Incarnation, term: Term, granted: bool) {
        let expected_term = if granted { self.term().next() } else { self.term() };
        if term != expected_term {
            return;
        }

        self.note_pre_vote(from, granted);
        if let Role::PreCandidate(candidacy) = &mut self.role {
            candidacy.record_vote(from, granted);
            self.count_votes();
        }
        self.continue_election();
    }

    pub(super) fn on_vote_reply(&mut self, from: Incarnation, granted: bool) {
        // A late vote resumes the election. A pre-vote has changed neither the term nor the log.
        if granted
            && let Role::PreCandidate(pre_vote) = &mut self.role
            && let Some(votes) = pre_vote.open_election.take_if(|votes| !votes.contains(&from))
        {
            let candidacy = Candidacy { granted: votes, ..self.candidacy() };
            self.change_role(Role::Candidate(candidacy));
        }

        if let Role::Candidate(candidacy) = &mut self.role {
            candidacy.record_vote(from, granted);
            self.count_votes();
        }
    }

    pub(super) fn count_votes(&mut self) {
        let (Role::PreCandidate(candidacy) | Role::Candidate(candidacy)) = &self.role else {
            panic!("only a candidate counts votes")
        };
        let tally = quorum::tally(self.log.configuration(), |voter| candidacy.vote(voter));
        match (tally, &self.role) {
            (Tally::Won, Role::PreCandidate(_)) if self.awaits_later_log(self.log.last_position()) => {}
            (Tally::Won, Role::PreCandidate(_)) => self.campaign(false),
            (Tally::Won, _) => self.become_leader(),
            // The winner might still wait for its voters.
            (Tally::Lost, _) if self.is_election_waiting() => {}
            (Tally::Lost, _) => self.become_follower(self.term(), None),
            (Tally::Open, _) => {}
        }
    }
}
