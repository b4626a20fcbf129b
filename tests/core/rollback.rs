//! Tests a peer whose files were rolled back before the rollback is detected.

use zraft::raft::{ConfigValues, Entry, Envelope, MemStorage, Message, Payload, Write};
use zraft::types::{Incarnation, Index, LogPosition, Term};

use crate::peer::{Peer, configuration};

/// Delivers a message from the leader of `term`, whose ID equals the term.
fn deliver(peer: &mut Peer, term: u64, message: Message) {
    peer.raft.step(Envelope { from: Incarnation(term), to: Incarnation(1), term: Term(term), message }, 0);
    peer.pump();
    while peer.persist_one() {
        peer.pump();
    }
}

fn append_second_entry(peer: &mut Peer, term: u64) {
    let entries = vec![Entry { term: Term(term), index: Index(2), time_ms: 0, payload: Payload::Noop }];
    deliver(peer, term, Message::Append { prev: LogPosition::new(Term(1), Index(1)), entries, commit: Index(1) });
}

#[test]
fn a_heartbeat_does_not_commit_an_entry_that_the_leader_had_overwritten() {
    let (mut disk, values) = (MemStorage::default(), ConfigValues::default());
    disk.write(&Write::bootstrap(configuration(3), 0)).unwrap();
    let mut peer = Peer::start(Incarnation(1), &values, disk, 1);
    append_second_entry(&mut peer, 2);
    // The peer now runs on its older files. The leader of term 3 knows that it has since acknowledged a different entry
    // 2.
    peer.restart(&values, 2);
    let heartbeat = || Message::Heartbeat { commit: Index(2), round: 1 };
    deliver(&mut peer, 3, heartbeat());
    assert!(peer.raft.commit() < Index(2));

    append_second_entry(&mut peer, 3);
    deliver(&mut peer, 3, heartbeat());
    assert_eq!(peer.raft.commit(), Index(2));
}

#[test]
fn an_old_message_of_an_earlier_leader_does_not_hide_the_rollback() {
    let is_rolled_back_after = |followed_ticks| {
        let (mut disk, values) = (MemStorage::default(), ConfigValues::default());
        disk.write(&Write::bootstrap(configuration(3), 0)).unwrap();
        let mut peer = Peer::start(Incarnation(1), &values, disk, 1);
        for round in 0..followed_ticks {
            peer.raft.tick(0);
            deliver(&mut peer, 2, Message::Heartbeat { commit: Index(1), round });
        }
        deliver(&mut peer, 3, Message::Heartbeat { commit: Index(2), round: 1 });
        peer.raft.is_rolled_back()
    };

    assert!(is_rolled_back_after(1));
    // A leader that replaces one which this peer has followed for a while was elected after the peer's start.
    assert!(!is_rolled_back_after(ConfigValues::default().election_ticks.into()));
}
