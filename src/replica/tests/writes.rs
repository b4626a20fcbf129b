//! Each write is answered once, with its outcome or an error that says whether it might have been applied.

use super::*;

fn appended_to_two(harness: &Harness) -> Vec<Vec<Bytes>> {
    let commands = |entries: &[Entry]| {
        let data = entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Data(data) => Some(data.clone()),
            Payload::Noop | Payload::Membership(_) | Payload::Verdict(_) | Payload::Upgrade(_) => None,
        });
        data.collect::<Vec<_>>()
    };
    let append = |envelope: &Envelope| match &envelope.message {
        Message::Append { entries, .. } if envelope.to == TWO => Some(commands(entries)),
        _ => None,
    };
    harness.messages.iter().filter_map(append).filter(|commands| !commands.is_empty()).collect()
}

fn overloaded() -> Option<WriteResult> {
    Some(Err(RequestError::Overloaded))
}

#[test]
fn a_write_is_answered_once_its_entry_is_applied() {
    let mut harness = Harness::leader();
    harness.write(1, "a");
    harness.write(2, "b");
    harness.settle();
    assert_eq!(harness.answer(1), None, "not replicated");
    harness.replicate();
    assert_eq!(harness.answer(1), None, "not applied");
    harness.run_jobs();
    assert_eq!(harness.answer(1), Some(&Ok((Index(3), Ok(data("a"))))));
    assert_eq!(harness.answer(2), Some(&Ok((Index(4), Ok(data("b"))))));
}

#[test]
fn answers_are_returned_alone_if_there_are_no_other_effects() {
    let mut harness = Harness::alone(settings());
    harness.write(1, "a");
    harness.settle();
    harness.apply_unsettled();
    let answers = harness.replica.only_answers().unwrap();
    assert_eq!(answers, [Answer { ticket: Ticket(1), result: Ok((harness.last(), Ok(data("a")))) }]);
    assert!(!harness.replica.has_effects());
    let (mut harness, _) = Harness::with_session(10_000);
    harness.ask_unsettled(1, command(1, "a"));
    harness.settle();
    harness.apply_unsettled();
    assert_eq!(harness.replica.only_answers(), None, "there is a session event as well");
}

#[test]
fn a_refusal_is_an_outcome() {
    let mut harness = Harness::alone(settings());
    harness.write(1, "a");
    harness.settle();
    let position = LogPosition::new(Term(harness.term()), harness.last());
    let outcome = Outcome::Written(Err(CommandError::Refused("no".to_owned())));
    harness.replica.applied(
        vec![Applied { position, outcome, changed: vec![], events: vec![], chain: HashChain::default() }],
        Duration::ZERO,
    );
    harness.settle();
    assert_eq!(harness.answer(1), Some(&Ok((position.index, Err("no".to_owned())))));
}

#[test]
fn concurrent_writes_are_sent_in_one_append() {
    let mut harness = Harness::leader();
    harness.replicate();
    harness.clear_effects();
    harness.write(1, "a");
    harness.write(2, "b");
    harness.write(3, "c");
    harness.settle();
    assert_eq!(appended_to_two(&harness), [[data("a"), data("b"), data("c")]]);
}

#[test]
fn writes_wait_at_the_limit_of_uncommitted_entries() {
    let max_uncommitted_bytes = 4 * (Entry::OVERHEAD_BYTES + 1);
    let mut harness = Harness::new(3, settings(), ConfigValues { max_uncommitted_bytes, ..values() });
    harness.win_election();
    harness.write(1, "a");
    harness.settle();
    harness.write(2, "b");
    harness.write(3, "c");
    harness.write(4, "d");
    harness.settle();
    assert_eq!((harness.replica.waiting_writes(), harness.answers.len()), (1, 0));

    // The rest is reserved for exempt writes, which do not wait.
    harness.replica.write(Ticket(5), None, data("e"), NO_DEADLINE_MS);
    harness.replica.write(Ticket(6), None, data("f"), NO_DEADLINE_MS);
    harness.settle();
    assert_eq!(harness.answers, [(Ticket(6), Err(RequestError::Overloaded))].into());

    harness.replicate();
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.answer(4), Some(&Ok((Index(7), Ok(data("d"))))));
}

#[test]
fn only_a_single_write_may_exceed_the_limit_of_uncommitted_entries() {
    let max_uncommitted_bytes = 2 * (Entry::OVERHEAD_BYTES + 1);
    let mut harness = Harness::new(3, settings(), ConfigValues { max_uncommitted_bytes, ..values() });
    harness.win_election();
    harness.write(1, "a");
    harness.write(2, &"large".repeat(max_uncommitted_bytes));
    harness.write(3, "c");
    harness.settle();
    for waiting in [2, 1, 0] {
        assert_eq!((harness.replica.waiting_writes(), harness.answers.len()), (waiting, 0));
        harness.replicate();
    }
}

#[test]
fn settled_writes_make_room_for_new_ones() {
    let max_uncommitted_bytes = Entry::OVERHEAD_BYTES + 1;
    let mut harness = Harness::new(3, settings(), ConfigValues { max_uncommitted_bytes, ..values() });
    harness.win_election();
    // A write settles when its deadline passes.
    harness.write_by(1, "a", harness.now_ms);
    harness.tick();
    assert_eq!(harness.answer(1).cloned(), overloaded());
    // A write settles when the leader is deposed.
    harness.write(2, "b");
    harness.receive(TWO, harness.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    assert!(matches!(harness.answer(2), Some(Err(RequestError::NotLeader { .. }))));
    harness.win_election();
    harness.write(3, "c");
    harness.settle();
    assert_eq!(harness.answer(3), None);
}

#[test]
fn too_many_waiting_writes_are_refused() {
    let mut harness = Harness::leader();
    let most = Replica::MAX_WAITING as u64;
    (0..most).for_each(|ticket| harness.write(ticket, "a"));
    harness.settle();
    harness.write(most, "a");
    harness.settle();
    assert_eq!(harness.answers, [(Ticket(most), Err(RequestError::Overloaded))].into());
    while harness.answer(most - 1).is_none() {
        harness.replicate();
        harness.run_jobs();
    }
    harness.write(most + 1, "a");
    harness.settle();
    assert_eq!(harness.answers.len() as u64, most + 1);
    assert_eq!(harness.answer(most + 1), None);
}

#[test]
fn a_follower_names_the_leader_if_it_knows_one() {
    let mut harness = Harness::follower();
    harness.write(1, "a");
    harness.receive(TWO, 2, Message::Heartbeat { commit: Index(1), round: 1 });
    harness.write(2, "b");
    harness.settle();
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotLeader { leader: None })));
    assert_eq!(harness.answer(2), Some(&Err(RequestError::NotLeader { leader: address(TWO) })));
}

#[test]
fn an_unproposed_write_of_a_deposed_leader_is_refused_with_the_new_leader() {
    let mut harness = Harness::leader();
    harness.write(1, "a");
    harness.receive(THREE, harness.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotLeader { leader: address(THREE) })));
}

#[test]
fn a_write_whose_entry_was_replaced_was_not_applied() {
    let mut harness = Harness::leader();
    harness.write(1, "a");
    harness.settle();
    let term = harness.term() + 1;
    let others = vec![entry(term, 2, Payload::Noop), entry(term, 3, Payload::Data(data("other")))];
    harness.receive_entries(TWO, term, (1, 1), others, 2);
    harness.run_jobs();
    assert_eq!(harness.answer(1), None, "the other entry may still be replaced");
    harness.receive(TWO, term, Message::Heartbeat { commit: Index(3), round: 1 });
    harness.run_jobs();
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotApplied)));
}

#[test]
fn a_write_that_another_leader_commits_is_answered_with_its_outcome() {
    let mut harness = Harness::leader();
    let term = harness.term();
    harness.write(1, "a");
    harness.settle();
    harness.receive_entries(TWO, term + 1, (term, 3), vec![entry(term + 1, 4, Payload::Noop)], 4);
    harness.run_jobs();
    assert_eq!(harness.answer(1), Some(&Ok((Index(3), Ok(data("a"))))));
}

#[test]
fn writes_of_two_terms_at_one_index_each_get_their_answer() {
    let mut harness = Harness::leader();
    harness.write(1, "a");
    harness.write(2, "b");
    harness.settle();
    let term = harness.term() + 1;
    harness.receive_entries(TWO, term, (1, 1), vec![entry(term, 2, Payload::Noop)], 1);
    harness.win_election();
    harness.write(3, "c");
    harness.settle();
    assert_eq!(harness.last(), Index(4), "the index of the second write");
    assert_eq!(harness.answers, BTreeMap::new(), "a third peer may hold the replaced entries and commit them");
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotApplied)));
    assert_eq!(harness.answer(2), Some(&Err(RequestError::NotApplied)));
    assert_eq!(harness.answer(3), Some(&Ok((Index(4), Ok(data("c"))))));
}

#[test]
fn a_replaced_write_that_is_committed_after_all_gets_its_own_outcome() {
    let mut harness = Harness::leader();
    let first_term = harness.term();
    harness.write(1, "a");
    harness.write(2, "b");
    harness.settle();
    harness.receive_entries(TWO, first_term + 1, (1, 1), vec![entry(first_term + 1, 2, Payload::Noop)], 1);
    harness.win_election();
    harness.write(3, "c");
    harness.settle();
    // The third peer has the entries of the first term, and wins the election.
    let old = [Payload::Noop, Payload::Data(data("a")), Payload::Data(data("b"))];
    let mut entries: Vec<_> = (2..).zip(old).map(|(index, payload)| entry(first_term, index, payload)).collect();
    let term = harness.term() + 1;
    entries.push(entry(term, 5, Payload::Noop));
    harness.receive_entries(THREE, term, (1, 1), entries, 5);
    harness.run_jobs();
    assert_eq!(harness.answer(1), Some(&Ok((Index(3), Ok(data("a"))))));
    assert_eq!(harness.answer(2), Some(&Ok((Index(4), Ok(data("b"))))));
    assert_eq!(harness.answer(3), Some(&Err(RequestError::NotApplied)));
}

#[test]
fn a_write_is_unknown_at_its_deadline_and_not_answered_again() {
    let mut harness = Harness::leader();
    harness.write_by(1, "a", harness.now_ms + 2 * TICK_MS);
    harness.settle();
    harness.tick();
    assert_eq!(harness.answer(1), None);
    harness.tick();
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Unknown)));
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.replica.machine().0, Index(3), "it was applied");
}

#[test]
fn a_snapshot_makes_earlier_writes_unknown_and_later_ones_wait() {
    let mut harness = Harness::leader();
    harness.write(1, "a");
    harness.write(2, "b");
    harness.settle();
    let term = harness.term() + 1;
    harness.receive(TWO, term, Message::Snapshot { meta: meta(term, 3) });
    assert_eq!(harness.answers, [(Ticket(1), Err(RequestError::Unknown))].into());
    harness.receive_entries(TWO, term, (term, 3), vec![entry(term, 4, Payload::Noop)], 4);
    harness.run_jobs();
    assert_eq!(harness.answer(2), Some(&Err(RequestError::NotApplied)));
}

#[test]
fn the_number_of_deferred_entries_is_bounded() {
    let mut harness = Harness::new(3, settings(), ConfigValues { is_quorum_first: true, ..values() });
    harness.win_election();
    let accepted = Message::AppendReply(AppendReply::Accepted { matched: harness.last() });
    [TWO, THREE].into_iter().for_each(|from| harness.receive(from, harness.term(), accepted.clone()));
    let mut receivers = |tickets: std::ops::Range<u64>| {
        harness.clear_effects();
        tickets.for_each(|ticket| harness.replica.write(Ticket(ticket), None, data("a"), NO_DEADLINE_MS));
        harness.settle();
        [TWO, THREE].into_iter().filter(|to| harness.messages.iter().any(|envelope| envelope.to == *to)).count()
    };
    assert_eq!([receivers(0..1024), receivers(1024..1025)], [1, 2]);
}

#[test]
fn a_leader_that_is_leaving_takes_no_write_whose_outcome_it_would_not_learn() {
    let mut harness = Harness::settled_leader();
    let now = harness.now();
    harness.replica.change_members([(TWO, address(TWO).unwrap())].into(), now).unwrap();
    harness.write(1, "a");
    harness.settle();
    (0..3).for_each(|_| harness.replicate());
    assert_eq!(appended_to_two(&harness), Vec::<Vec<Bytes>>::new());
    assert_eq!(harness.answer(1), Some(&Err(RequestError::NotLeader { leader: None })));
}
