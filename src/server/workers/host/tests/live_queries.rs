//! Tests of live queries.

use std::io::Read as _;

use tokio::sync::watch;

use super::notes::{note, reply_text, request};
use super::*;
use crate::access::{Access, AccessList};
use crate::machine::Caller;
use crate::server::workers::service::live_queries::{LiveJob, LiveQuery, LiveQueryId, LiveUpdate};

type Answers = watch::Receiver<Option<LiveUpdate>>;

fn watch_as(host: &mut MachineHost, (id, client): (u64, Option<&str>), word: &'static str) -> Answers {
    let (latest, answers) = watch::channel(None);
    let caller = Caller { client: client.map(str::to_owned), ..Caller::default() };
    let query = LiveQuery { id: LiveQueryId(id), caller, request: request(word), latest };
    assert!(host.run(MachineJob::Live(LiveJob::Watch(query))).is_empty());
    answers
}

/// Runs the host's read tasks until none is left, and returns their number.
fn run_queries(host: &mut MachineHost) -> usize {
    let mut count = 0;
    loop {
        let tasks = host.take_read_tasks();
        if tasks.is_empty() {
            return count;
        }
        count += tasks.len();
        tasks.into_iter().for_each(|task| finish(host, task));
    }
}

fn finish(host: &mut MachineHost, task: ReadTask) {
    let Some(job) = task.run().job else { panic!("this is no live query") };
    assert!(host.run(job).is_empty());
}

/// Returns the answer that has arrived since the last call.
fn latest(answers: &mut Answers) -> Option<(u64, String)> {
    if !answers.has_changed().unwrap_or(true) {
        return None;
    }
    let LiveUpdate { index, reply, .. } = answers.borrow_and_update().clone()?;
    Some((index.0, reply.map_or_else(|error| error, |reply| reply_text(&reply))))
}

fn answer(index: u64, reply: &str) -> Option<(u64, String)> {
    Some((index, reply.to_owned()))
}

#[test]
fn an_answer_is_sent_again_only_after_a_change_that_concerns_it() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let (mut a, mut between) = (watch_as(&mut host, (1, None), "a"), watch_as(&mut host, (2, None), "b..d"));
    assert_eq!(run_queries(&mut host), 2);
    assert_eq!((latest(&mut a), latest(&mut between)), (answer(3, "1"), answer(3, "1")));
    let mut counts = Vec::new();
    for (index, word) in (4..).zip(["x=1", "a=1", "a=2", "c=1", "b=9", "d=1"]) {
        host.run(apply(vec![note(index, word)]));
        counts.push((run_queries(&mut host), latest(&mut a), latest(&mut between)));
    }
    let none = || (0, None, None);
    // Entries 5 and 8 change something that was read, but not the answers.
    let expected =
        [none(), (1, None, None), (1, answer(6, "2"), None), (1, None, answer(7, "2")), (1, None, None), none()];
    assert_eq!(counts, expected);
}

#[test]
fn a_query_that_reads_the_clock_runs_again_as_time_passes() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut answers = watch_as(&mut host, (1, None), "now");
    let mut due_ms = 0;
    for index in [3, 5, 7] {
        let [task] = <[_; 1]>::try_from(host.take_read_tasks()).ok().expect("it runs once");
        let events = host.run(task.run().job.unwrap());
        assert_eq!(latest(&mut answers), answer(index, &due_ms.to_string()));
        let [MachineEvent::LiveDeadline(Some(next_ms))] = events[..] else { panic!("{events:?}") };
        assert!((due_ms + 1..=due_ms + 1_000).contains(&next_ms));
        due_ms = next_ms;
        host.run(apply(vec![Entry { time_ms: due_ms - 1, ..note(index + 1, "x=1") }]));
        assert!(host.take_read_tasks().is_empty(), "not after each entry");
        host.run(apply(vec![Entry { time_ms: due_ms, ..note(index + 2, "x=1") }]));
    }
}

#[test]
fn changes_during_a_run_cause_one_more() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=a"]);
    let mut host = peer.host(Isolation::Separate);
    let mut answers = watch_as(&mut host, (1, None), "->b");
    let first = host.take_read_tasks().remove(0);
    for (index, word) in (4..).zip(["a=2", "a=3", "x=1"]) {
        host.run(apply(vec![note(index, word)]));
        assert!(host.take_read_tasks().is_empty(), "one run at a time");
    }
    // Only this run reveals that the query depends on the note `a`.
    finish(&mut host, first);
    assert_eq!(latest(&mut answers), answer(3, "1"));
    assert_eq!((run_queries(&mut host), latest(&mut answers)), (1, answer(6, "3")));

    host.run(apply(vec![note(7, "a=4")]));
    let run = host.take_read_tasks().remove(0);
    host.run(apply(vec![note(8, "x=2")]));
    finish(&mut host, run);
    assert_eq!(
        (run_queries(&mut host), latest(&mut answers)),
        (0, answer(7, "4")),
        "nothing that it reads has changed"
    );
}

#[test]
fn clients_who_ask_the_same_share_a_run() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut first = watch_as(&mut host, (1, None), "a");
    let mut second = watch_as(&mut host, (2, None), "a");
    let mut ann = watch_as(&mut host, (3, Some("ann")), "a");
    assert_eq!(run_queries(&mut host), 1, "the query has not looked at its caller");
    let mut third = watch_as(&mut host, (4, None), "a");
    assert_eq!(run_queries(&mut host), 0, "the answer is known");
    for answers in [&mut first, &mut second, &mut ann, &mut third] {
        assert_eq!(latest(answers), answer(3, "1"));
    }
    host.run(MachineJob::Live(LiveJob::End(LiveQueryId(1))));
    assert!(first.has_changed().is_err(), "it has ended");
    host.run(apply(vec![note(4, "a=2")]));
    assert_eq!((run_queries(&mut host), latest(&mut second), latest(&mut third)), (1, answer(4, "2"), answer(4, "2")));
    let [of_ann, of_third] = [&ann, &third].map(|answers| answers.borrow().clone().unwrap().json);
    assert!(Arc::ptr_eq(&of_ann, &of_third), "the answer is encoded once");
    [2, 3, 4].into_iter().for_each(|id| drop(host.run(MachineJob::Live(LiveJob::End(LiveQueryId(id))))));
    host.run(apply(vec![note(5, "a=3")]));
    assert_eq!(run_queries(&mut host), 0);
}

#[test]
fn a_query_is_shared_only_while_it_does_not_look_at_its_caller() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let [mut ann, mut bob] = [(1, "ann"), (2, "bob")].map(|(id, name)| watch_as(&mut host, (id, Some(name)), "whose"));
    assert_eq!((run_queries(&mut host), latest(&mut ann), latest(&mut bob)), (1, answer(3, "1"), answer(3, "1")));

    host.run(apply(vec![note(4, "private=yes")]));
    let shared = host.take_read_tasks().remove(0);
    let mut eve = watch_as(&mut host, (3, Some("eve")), "whose");
    finish(&mut host, shared);
    assert_eq!([&mut ann, &mut bob, &mut eve].map(latest), [answer(4, "ann"), None, None], "it ran for one caller");
    assert_eq!((run_queries(&mut host), latest(&mut bob), latest(&mut eve)), (3, answer(4, "bob"), answer(4, "eve")));
    let mut dan = watch_as(&mut host, (4, Some("dan")), "whose");
    let mut also_bob = watch_as(&mut host, (5, Some("bob")), "whose");
    assert_eq!(
        (run_queries(&mut host), latest(&mut dan), latest(&mut also_bob)),
        (1, answer(4, "dan"), answer(4, "bob"))
    );

    host.run(apply(vec![note(5, "private=")]));
    run_queries(&mut host);
    assert_eq!([&mut ann, &mut bob, &mut eve].map(latest), [(); 3].map(|()| answer(5, "1")));
    host.run(apply(vec![note(6, "a=2")]));
    assert_eq!(run_queries(&mut host), 1);
    assert_eq!([ann, bob, eve, dan, also_bob].each_mut().map(latest), [(); 5].map(|()| answer(6, "2")));
}

#[test]
fn a_client_that_joins_during_an_outdated_run_gets_the_next_answer_even_if_it_is_the_same() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let _first = watch_as(&mut host, (1, None), "a");
    let run = host.take_read_tasks().remove(0);
    host.run(apply(vec![note(4, "a=2")]));
    let mut second = watch_as(&mut host, (2, None), "a");
    host.run(apply(vec![note(5, "a=1")]));
    finish(&mut host, run);
    assert_eq!((run_queries(&mut host), latest(&mut second)), (1, answer(5, "1")));
}

#[test]
fn thousands_of_other_changes_during_a_run_cause_no_other() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut answers = watch_as(&mut host, (1, None), "a");
    let run = host.take_read_tasks().remove(0);
    (4..2_000).for_each(|index| drop(host.run(apply(vec![note(index, &format!("x{index}=1"))]))));
    finish(&mut host, run);
    assert_eq!((run_queries(&mut host), latest(&mut answers)), (0, answer(3, "1")));
}

#[test]
fn a_live_query_outlives_its_machine() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut answers = watch_as(&mut host, (1, None), "a");
    run_queries(&mut host);
    assert_eq!(latest(&mut answers), answer(3, "1"));
    host.run(MachineJob::Unload);
    assert!(host.common.runner.as_ref().unwrap().machine().is_none(), "it needs no machine while nothing happens");
    host.run(apply(vec![note(4, "a=2")]));
    assert_eq!((run_queries(&mut host), latest(&mut answers)), (1, answer(4, "2")));

    // Another replica's state arrives, without the entries that led to it.
    let (leader, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut other = leader.host(Isolation::Separate);
    other.run(apply(vec![note(4, "a=3")]));
    assert!(matches!(take_snapshot_at(&mut other, 4)[..], [MachineEvent::SnapshotTaken(..)]));
    let (mut file, identity) = leader.store.snapshots().open_raw(PEER, meta(4).position).unwrap();
    let (mut receiver, mut bytes) = (peer.store.snapshots().receive(PEER, identity).unwrap(), Vec::new());
    file.read_to_end(&mut bytes).unwrap();
    receiver.write(&bytes).unwrap();
    receiver.finish().unwrap();
    host.run(apply(vec![note(5, "a=9")]));
    let stale = host.take_read_tasks().remove(0);
    host.run(MachineJob::Replica(Job::Restore(meta(4))));
    finish(&mut host, stale);
    assert_eq!(latest(&mut answers), None, "the old state does not count");
    assert_eq!((run_queries(&mut host), latest(&mut answers)), (1, answer(4, "3")));
}

#[test]
fn the_query_of_a_client_that_loses_access_ends() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let [mut ann, mut bob] = [(1, "ann"), (2, "bob")].map(|(id, name)| watch_as(&mut host, (id, Some(name)), "a"));
    run_queries(&mut host);
    assert_eq!((latest(&mut ann), latest(&mut bob)), (answer(3, "1"), answer(3, "1")));
    let list = AccessList { default: None, named: [("ann".to_owned(), Access::Read)].into() };
    let data = Command::SetAccess { by: None, expected: Index::ZERO, list }.encode();
    host.run(apply(vec![Entry { payload: Payload::Data(data), ..note(4, "") }]));
    run_queries(&mut host);
    assert!(bob.has_changed().is_err() && bob.borrow().is_none());
    host.run(apply(vec![note(5, "a=2")]));
    assert_eq!((run_queries(&mut host), latest(&mut ann)), (1, answer(5, "2")));
    let eve = watch_as(&mut host, (3, Some("eve")), "a");
    assert!(eve.has_changed().is_err() && eve.borrow().is_none(), "she cannot join the subscription of others");
}

#[test]
fn a_backend_has_no_live_queries() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let mut answers = watch_as(&mut host, (1, None), "a");
    let (index, reason) = latest(&mut answers).unwrap();
    assert!(index == 0 && reason.contains("need a service") && answers.has_changed().is_err(), "{reason}");
}

#[test]
fn a_query_that_draws_random_numbers_is_not_shared_and_keeps_its_nonce() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut queries = [1, 2].map(|id| watch_as(&mut host, (id, None), "draw"));
    let shared = host.take_read_tasks().remove(0);
    finish(&mut host, shared);
    assert_eq!(latest(&mut queries[1]), None, "that run had the other query's nonce");
    run_queries(&mut host);
    let first = queries.each_mut().map(|answers| latest(answers).unwrap().1);
    assert_ne!(first[0], first[1]);

    host.run(apply(vec![note(4, "a=2")]));
    assert_eq!(run_queries(&mut host), 2);
    let second = queries.each_mut().map(|answers| latest(answers).unwrap().1);
    assert_eq!(second, first.map(|answer| answer.replacen('1', "2", 1)));
}
