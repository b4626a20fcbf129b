//! Stories of the surveys of node `a`. A letter stands for a node, and every peer is named `t`.

use super::*;
use crate::client::survey::testing::{findings, nodes};
use crate::protocol::location::testing::{CURRENT, location, peer};
use crate::server::discovery::schedule::{ROUTINE_PAUSE_MS, URGENT_PAUSE_MS};

const GRACE_MS: u64 = 2_000;
const TICK_MS: u64 = 100;
const CLUSTER: ClusterId = ClusterId(1);

struct Node {
    discovery: Discovery,
    now_ms: u64,
    leaderless: Option<LeaderlessPeer>,
    holder: Option<NameHolder>,
    fleet_seeds: Option<BTreeSet<NodeAddr>>,
}

/// A survey that has begun.
struct Begun {
    pause_ms: u64,
    survey: Survey,
    nodes: BTreeSet<NodeAddr>,
    reach: Reach,
}

impl Node {
    /// A node whose seed is `b`.
    fn new(hints: Hints) -> Self {
        let discovery = Discovery::new(peer('a').node().clone(), nodes("b"), Duration::from_millis(GRACE_MS), hints);
        Self { discovery, now_ms: 0, leaderless: None, holder: None, fleet_seeds: None }
    }

    /// A node with a peer, after its first survey.
    fn settled() -> Self {
        let mut node = Self::new(Hints::default());
        node.host(true);
        node.survey(&findings([], ""));
        node.discovery.take_change();
        node
    }

    fn host(&mut self, has_caught_up: bool) {
        self.discovery.peer_hosted("t", CLUSTER);
        self.holder = Some(NameHolder::Hosted { cluster: CLUSTER, has_caught_up });
    }

    /// Ticks until there is something to do, for at most a routine pause.
    fn next_action(&mut self) -> Option<SurveyAction> {
        for _ in 0..ROUTINE_PAUSE_MS / TICK_MS {
            self.now_ms += TICK_MS;
            let action = self.discovery.tick(self.now_ms, self.leaderless.into_iter(), || self.fleet_seeds.clone());
            if action.is_some() {
                return action;
            }
        }
        None
    }

    fn begin(&mut self) -> Begun {
        let since_ms = self.now_ms;
        let Some(SurveyAction::Ask { survey, nodes, reach }) = self.next_action() else { panic!("no survey begins") };
        Begun { pause_ms: self.now_ms - since_ms, survey, nodes, reach }
    }

    fn end(&mut self, begun: &Begun, findings: &Findings) {
        let now = Now { wall_ms: self.now_ms, monotonic_ms: self.now_ms };
        self.discovery.survey_ended(&begun.survey, findings, now, |_| self.holder);
    }

    fn survey(&mut self, findings: &Findings) -> Begun {
        let begun = self.begin();
        self.end(&begun, findings);
        begun
    }

    fn hints(&self) -> Hints {
        let mut hints = Hints::default();
        self.discovery.update_hints(&mut hints);
        hints
    }
}

#[test]
fn a_healthy_node_asks_once_and_then_disconnects() {
    let mut node = Node::new(Hints::default());
    node.host(true);
    let first = node.survey(&findings([], ""));
    assert_eq!(first.pause_ms, URGENT_PAUSE_MS);
    assert_eq!(first.survey.names, ["t".to_owned()].into());
    assert_eq!(first.survey.member_on.as_ref(), Some(peer('a').node()));

    for pauses in 1..3 {
        assert_eq!(node.next_action(), Some(SurveyAction::Disconnect));
        assert_eq!(node.now_ms, URGENT_PAUSE_MS + pauses * ROUTINE_PAUSE_MS);
    }
}

#[test]
fn one_survey_runs_at_a_time_and_the_pause_counts_from_its_end() {
    let mut node = Node::settled();
    node.leaderless = Some(LeaderlessPeer { cluster: CLUSTER, is_recent: true });
    let slow = node.begin();
    assert_eq!(slow.survey, Survey { clusters: [CLUSTER].into(), ..Survey::default() });
    assert_eq!(node.next_action(), None);
    node.end(&slow, &findings([], ""));
    assert_eq!(node.survey(&findings([], "")).pause_ms, URGENT_PAUSE_MS);

    node.leaderless = Some(LeaderlessPeer { cluster: CLUSTER, is_recent: false });
    let routine = node.begin();
    assert_eq!(routine.pause_ms, ROUTINE_PAUSE_MS);
    assert_eq!(routine.reach, Reach::AllNodes);
}

#[test]
fn a_census_needs_a_survey_of_its_seeds_that_began_after_the_grace_period() {
    let mut node = Node::new(Hints { may_lack_peers: true, ..Hints::default() });
    let early = node.begin();
    assert_eq!(early.nodes, nodes("b"));
    node.now_ms += GRACE_MS;
    node.end(&early, &findings([], ""));
    assert!(node.discovery.uncertainty().unwrap().contains("ready_grace_ms"));

    node.fleet_seeds = Some(nodes("cd"));
    let second = node.survey(&findings([], "d"));
    assert_eq!(second.nodes, nodes("cd"));
    assert!(second.survey.member_on.is_some());
    assert!(node.discovery.may_lack_names() && node.hints().may_lack_peers);
    assert_eq!(node.discovery.warnings(&[]).len(), 1);

    node.survey(&findings([], ""));
    assert_eq!(node.discovery.uncertainty(), None);
    assert!(!node.discovery.may_lack_names() && !node.hints().may_lack_peers);
}

#[test]
fn a_lost_peer_is_missing_from_a_leaders_message_until_its_replacement_has_caught_up() {
    let mut node = Node::settled();
    node.holder = None;
    node.discovery.heard_from_leader(CLUSTER, peer('c').node(), || false);
    assert!(node.discovery.take_change() && !node.discovery.take_change());
    assert!(node.discovery.uncertainty().is_some() && node.discovery.may_lack_names());

    let counting = findings([location(1, 'c', CURRENT, "abc")], "");
    assert_eq!(node.survey(&counting).nodes, nodes("c"));
    assert_eq!(node.discovery.uncertainty(), None);
    assert_eq!(node.discovery.absent_peer("t"), Some(location(1, 'a', Presence::Missing, "abc")));
    assert_eq!(node.discovery.names_elsewhere(), ["t".to_owned()].into());

    node.host(false);
    node.survey(&counting);
    assert!(node.hints().may_lack_peers);
    let left = location(1, 'a', Presence::Left, "bc");
    assert!(!node.discovery.peer_removed(&left, false), "a replacement that fails to join is no former peer");
    assert!(node.discovery.peer_removed(&left, true));

    node.host(true);
    node.survey(&counting);
    assert_eq!(node.discovery.missing_peers(), []);
    assert!(!node.hints().may_lack_peers);
}

#[test]
fn late_messages_and_answers_do_not_make_a_peer_missing() {
    let mut node = Node::settled();
    node.discovery.heard_from_leader(CLUSTER, peer('c').node(), || true);
    assert!(!node.hints().may_lack_peers, "the peer was replaced");

    node.holder = None;
    node.discovery.record_departure(location(1, 'a', Presence::Left, "bc"), 0);
    node.discovery.heard_from_leader(CLUSTER, peer('c').node(), || false);
    assert!(!node.hints().may_lack_peers, "the peer has left");
    node.survey(&findings([location(1, 'c', CURRENT, "abc")], ""));
    assert!(!node.hints().may_lack_peers, "the answer is from before it left");
}

#[test]
fn a_former_peer_survives_a_restart_and_is_followed_until_it_returns() {
    let mut node = Node::settled();
    node.discovery.record_departure(location(1, 'a', Presence::Left, "bc"), 0);
    assert!(node.discovery.take_change());
    let mut hints = node.hints();
    assert!(!node.discovery.update_hints(&mut hints), "equal hints are not written again");

    let mut node = Node::new(hints.clone());
    let routine = node.survey(&findings([location(1, 'd', CURRENT, "de")], ""));
    assert_eq!(routine.pause_ms, ROUTINE_PAUSE_MS);
    assert_eq!(routine.reach, Reach::Members);
    assert_eq!(node.discovery.former_peer("t"), Some(&location(1, 'a', Presence::Left, "de")));
    assert!(node.discovery.has_moved_clusters() && node.discovery.update_hints(&mut hints));

    node.host(false);
    assert_eq!(node.hints(), Hints::default());
}

#[test]
fn a_namesake_is_reported_until_its_node_denies_it_or_the_local_peer_is_gone() {
    let namesake = findings([location(2, 'd', CURRENT, "de"), location(1, 'e', CURRENT, "ae")], "");
    let with_namesake = || {
        let mut node = Node::new(Hints::default());
        node.host(true);
        node.survey(&namesake);
        assert!(node.discovery.warnings(&[])[0].contains("that of t@d:1"));
        node
    };

    let mut node = with_namesake();
    assert_eq!(node.survey(&findings([], "d")).nodes, nodes("d"));
    assert_eq!(node.discovery.warnings(&[]).len(), 1, "silence proves nothing");
    node.survey(&findings([], ""));
    assert!(node.discovery.warnings(&[]).is_empty());

    let mut node = with_namesake();
    node.holder = None;
    node.survey(&findings([], "d"));
    assert!(node.discovery.warnings(&[]).is_empty());
}
