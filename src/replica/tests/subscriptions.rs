//! Followers with consumers get their entries without waiting for a tick.

use super::*;

const SUBSCRIBE: Message = Message::ReadIndex { id: ReadId::SUBSCRIBE };

fn quorum_first() -> Harness {
    Harness::new(3, settings(), ConfigValues { is_quorum_first: true, ..values() })
}

/// A leader whose quorum does not need `THREE`, which has subscribed.
fn leader_with_subscriber() -> Harness {
    let mut harness = quorum_first();
    harness.win_election();
    harness.receive(THREE, harness.term(), Message::AppendReply(AppendReply::Accepted { matched: harness.last() }));
    harness.replicate();
    harness.run_jobs();
    write_reaches_three(&mut harness);
    assert!(!write_reaches_three(&mut harness));

    harness.receive(THREE, harness.term(), SUBSCRIBE);
    harness
}

/// Completes a write, of which `THREE` acknowledges nothing. Returns whether it was sent there immediately.
fn write_reaches_three(harness: &mut Harness) -> bool {
    harness.clear_effects();
    harness.write(harness.last().0, "a");
    harness.settle();
    let is_sent = harness.messages.iter().any(|envelope| envelope.to == THREE);
    harness.replicate();
    harness.run_jobs();
    is_sent
}

/// Takes the receivers of the requests to subscribe.
fn requests(harness: &mut Harness) -> Vec<Incarnation> {
    harness.messages.drain(..).filter(|envelope| envelope.message == SUBSCRIBE).map(|envelope| envelope.to).collect()
}

#[test]
fn a_subscriber_gets_the_commit_index_and_the_apply_limit_in_one_message() {
    let mut harness = leader_with_subscriber();
    harness.write(0, "a");
    harness.settle();
    harness.clear_effects();
    harness.replicate();
    assert_eq!(harness.messages, []);

    harness.apply_unsettled();
    assert!(harness.replica.only_answers().is_none());
    let messages = harness.replica.effects(harness.now()).messages;
    let [PeerMessage { envelope, piggyback: Some(Piggyback::Directive(directive)) }] = &messages[..] else {
        panic!("{messages:?}")
    };
    assert_eq!((envelope.to, directive.apply_limit), (THREE, harness.last()));
    assert!(matches!(envelope.message, Message::Append { commit, .. } if commit == harness.last()));
}

#[test]
fn a_subscription_expires_only_while_entries_are_committed() {
    let mut harness = leader_with_subscriber();
    for _ in 0..3 * ELECTION_TICKS {
        harness.tick();
        harness.replicate();
    }
    for _ in 0..=ELECTION_TICKS {
        assert!(write_reaches_three(&mut harness));
        harness.tick();
    }
    assert!(!write_reaches_three(&mut harness));
}

#[test]
fn a_follower_with_consumers_subscribes_at_each_leader_and_renews_after_commits() {
    let mut harness = quorum_first();
    harness.replica.set_has_consumers(true);
    harness.receive_entries(TWO, 2, (1, 1), vec![entry(2, 2, Payload::Noop)], 2);
    harness.receive_entries(TWO, 2, (2, 2), vec![entry(2, 3, Payload::Noop)], 3);
    assert_eq!(requests(&mut harness), [TWO], "one request per tick");
    harness.tick();
    assert_eq!(requests(&mut harness), [TWO]);

    // An older leader answers.
    harness.receive(TWO, 2, Message::ReadIndexReply { id: ReadId::SUBSCRIBE, index: Index(3) });
    harness.tick();
    assert_eq!(harness.messages, [], "an idle follower is silent");

    harness.receive_entries(THREE, 3, (2, 3), vec![entry(3, 4, Payload::Noop)], 3);
    assert_eq!(requests(&mut harness), [THREE]);

    harness.replica.set_has_consumers(false);
    harness.receive_entries(THREE, 3, (3, 4), vec![], 4);
    harness.tick();
    assert_eq!(requests(&mut harness), []);
}
