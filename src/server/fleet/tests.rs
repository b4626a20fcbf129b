//! Stories of tables that poll each other. A letter stands for a node.

use std::collections::BTreeSet;

use tokio::time::Instant;

use crate::protocol::deletion::Deletion;
use crate::protocol::fleet::{CatalogEntry, Lookup, NodeState};
use crate::server::deletions::DeletionList;
use crate::server::fleet::table::{ClaimRefusal, Saved, Table};
use crate::types::{ClusterId, NodeAddr};

fn address(node: char) -> NodeAddr {
    format!("{node}:1").parse().unwrap()
}

struct Tables(Vec<Table>);

impl Tables {
    /// Nodes whose seed is `a`, after they have all met.
    fn joined(count: usize) -> Self {
        let mut tables = Self(('a'..='z').take(count).map(|node| table(node, Saved::default())).collect());
        let all: String = ('a'..='z').take(count).collect();
        all.chars().skip(1).for_each(|node| tables.poll(node, "a"));
        for _ in 0..2 {
            all.chars().for_each(|node| tables.poll(node, &all.replace(node, "")));
        }
        tables
    }

    fn at(&mut self, node: char) -> &mut Table {
        &mut self.0[usize::from(node as u8 - b'a')]
    }

    fn poll(&mut self, node: char, others: &str) {
        for other in others.chars() {
            let poll = self.at(node).poll_for(&address(other), false);
            let answer = self.at(other).answer(poll).ok_or_else(|| "it is a stranger".to_owned());
            self.at(node).polled(&address(other), Instant::now(), answer);
        }
    }

    fn fail(&mut self, node: char, other: char) {
        self.at(node).polled(&address(other), Instant::now(), Err("it is down".to_owned()));
    }

    fn hold(&mut self, node: char, cluster: u128, is_hosted: bool) {
        self.at(node).publish([CatalogEntry { name: "t".to_owned(), cluster: ClusterId(cluster), is_hosted }].into());
    }

    fn claim(&mut self, node: char, cluster: u128, skips_silent: bool) -> Result<(), ClaimRefusal> {
        self.at(node).check_claim(&["t".to_owned()].into(), ClusterId(cluster), skips_silent)
    }
}

fn table(node: char, saved: Saved) -> Table {
    with_seed(node, 'a', saved)
}

fn with_seed(node: char, seed: char, saved: Saved) -> Table {
    Table::new(address(node), &[address(seed)].into(), saved, u64::from(node) << 32)
}

#[test]
fn a_name_is_absent_only_if_every_node_says_so() {
    assert!(matches!(table('b', Saved::default()).lookup("t", None), Lookup::Unknown(_)), "it has not met its seed");

    let mut tables = Tables::joined(3);
    assert_eq!(tables.at('a').lookup("t", None), Lookup::Absent);
    tables.fail('a', 'c');
    assert!(matches!(tables.at('a').lookup("t", None), Lookup::Unknown(_)));
    tables.at('a').mark(&address('c'), NodeState::Drained);
    assert_eq!(tables.at('a').lookup("t", None), Lookup::Absent);

    let since = Instant::now() + std::time::Duration::from_secs(1);
    assert!(!tables.at('a').is_fresh(since, false));
}

#[test]
fn two_clusters_of_one_name_are_never_guessed_between() {
    let mut tables = Tables::joined(3);
    tables.hold('b', 1, true);
    tables.hold('c', 2, true);
    tables.poll('a', "bc");

    let Lookup::Ambiguous(text) = tables.at('a').lookup("t", None) else { panic!("it has guessed") };
    assert!(text.contains(&format!("{} on b:1", ClusterId(1))) && text.contains("2 on c:1"), "{text}");
    assert!(matches!(tables.at('a').lookup("t", Some(ClusterId(2))), Lookup::Found { .. }));
}

#[test]
fn a_claim_needs_every_node_and_equal_rosters() {
    let mut tables = Tables::joined(3);
    tables.hold('a', 1, false);
    assert_eq!(tables.claim('a', 1, false), Ok(()));

    tables.poll('b', "ac");
    assert!(matches!(tables.claim('b', 2, true), Err(ClaimRefusal::Taken { .. })));

    tables.fail('a', 'c');
    assert!(matches!(tables.claim('a', 1, false), Err(ClaimRefusal::Silent { .. })));
    assert_eq!(tables.claim('a', 1, true), Ok(()));

    // Only `a` hears of a new node, after `b` has answered.
    tables.0.push(table('d', Saved::default()));
    tables.poll('d', "a");
    tables.poll('a', "cd");
    assert_eq!(tables.claim('a', 1, false), Err(ClaimRefusal::OtherRoster(address('b'))));
    tables.poll('a', "b");
    assert_eq!(tables.claim('a', 1, false), Ok(()));
}

#[test]
fn a_forgotten_node_stays_away_until_it_comes_back_itself() {
    let mut tables = Tables::joined(3);
    tables.hold('c', 1, true);
    tables.poll('a', "c");
    tables.at('a').mark(&address('c'), NodeState::Forgotten);
    tables.poll('b', "a");
    tables.poll('a', "b");
    assert!(
        tables.0[..2].iter().all(|table| !table.contains(&address('c')) && table.lookup("t", None) == Lookup::Absent)
    );

    tables.poll('c', "aa");
    assert_eq!(tables.at('a').other_nodes().cloned().collect::<BTreeSet<_>>(), ['b', 'c'].map(address).into());
}

#[test]
fn a_restarted_node_has_its_hints_and_its_state() {
    let mut tables = Tables::joined(3);
    tables.hold('c', 1, true);
    tables.at('a').mark(&address('b'), NodeState::Draining);
    tables.poll('b', "ac");

    let restarted = table('b', tables.at('b').saved());
    assert!(matches!(restarted.lookup("t", None), Lookup::Found { answering, .. } if answering.is_empty()));
    assert!(matches!(restarted.lookup("u", None), Lookup::Unknown(_)));
    assert_eq!(restarted.state_of(&address('b')), NodeState::Draining);
}

#[test]
fn a_seed_that_another_node_has_not_reached_might_have_any_name() {
    let mut tables =
        Tables([('a', 'a'), ('b', 'a'), ('c', 'b')].map(|it| with_seed(it.0, it.1, Saved::default())).into());
    tables.poll('c', "bb");
    assert!(matches!(tables.at('c').lookup("t", None), Lookup::Unknown(_)));
    let Err(ClaimRefusal::Silent { node, reason }) = tables.claim('c', 1, false) else { panic!("no node is silent") };
    assert_eq!(node, address('a'));
    assert!(reason.contains(&format!("seed_nodes of {}", address('b'))), "{reason}");

    assert!(tables.at('c').mark(&address('a'), NodeState::Drained));
    tables.poll('c', "b");
    assert_eq!(tables.claim('c', 1, false), Ok(()));
}

#[test]
fn fleets_stay_apart_when_one_reuses_an_address_of_the_other() {
    let mut tables = Tables::joined(3);
    *tables.at('c') = with_seed('c', 'd', Saved::default());
    tables.0.push(with_seed('d', 'd', Saved::default()));
    for _ in 0..2 {
        tables.poll('a', "cc");
        tables.poll('c', "d");
    }
    assert!(!tables.at('a').contains(&address('d')) && !tables.at('c').contains(&address('a')));
}

#[test]
fn a_node_that_has_lost_its_disk_finds_its_fleet_again() {
    for node in ['a', 'c'] {
        let mut tables = Tables::joined(3);
        *tables.at(node) = table(node, Saved::default());
        tables.poll(node, &"a".replace(node, ""));
        tables.poll('b', &format!("{node}{node}"));
        assert_eq!((tables.at(node).len(), tables.at('b').answering().count()), (3, 2));
    }
}

#[test]
fn a_node_that_has_missed_a_deletion_neither_holds_the_name_nor_hides_the_successor() {
    let mut tables = Tables::joined(3);
    tables.hold('c', 1, true);
    tables.poll('a', "c");
    tables.fail('a', 'c');
    assert!(matches!(tables.claim('a', 2, true), Err(ClaimRefusal::Taken { .. })));

    let missed = tables.at('a').silent_holders(ClusterId(1));
    let record = Deletion { cluster: ClusterId(1), through: None, missed, at_ms: 0 };
    tables.at('a').deletions = DeletionList::default().merged(vec![record]).unwrap().into();
    assert_eq!(tables.claim('a', 2, true), Ok(()));
    assert!(tables.at('a').list().iter().all(|node| node.names.is_empty()));

    // The node still lists it, as one of an earlier version would.
    tables.poll('a', "c");
    assert!(matches!(tables.at('a').lookup("t", None), Lookup::Found { cluster: ClusterId(1), .. }));
    tables.hold('b', 2, true);
    tables.poll('a', "b");
    assert!(matches!(tables.at('a').lookup("t", None), Lookup::Found { cluster: ClusterId(2), .. }));
}

#[test]
fn a_start_waits_for_no_drained_node() {
    let mut tables = Tables::joined(3);
    tables.at('a').mark(&address('c'), NodeState::Drained);
    let awaited = tables.at('a').awaited_nodes(['c', 'z'].map(address).into());
    assert_eq!(awaited, BTreeSet::from(['b', 'z'].map(address)));
}
