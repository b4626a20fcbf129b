//! Tests of canaries.

use tokio::sync::Semaphore;

use super::*;
use crate::protocol::{CanaryDifference, CanaryEnd, CanaryReport, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::server::workers::canary::CanaryOrder;

const MINIMAL: &str = include_str!("../../../../../tests/components/minimal.wat");
const FINISH: &str = r#"(func (export "finish") (param i32) (result i32) (i32.const 1024))"#;
/// The component's memory, which must hold a chunk of the state.
const FEW_PAGES: &str = r#"(memory (export "memory") 2)"#;
const ENOUGH_PAGES: &str = r#"(memory (export "memory") 16)"#;
const LONG: Duration = Duration::from_secs(60);

/// Stores a component that accepts any state and has empty replies. In its source, `from` is replaced by `to`.
fn minimal(peer: &TestPeer, from: &str, to: &str) -> Digest {
    let component = wat::parse_str(MINIMAL.replace(from, to).replace(FEW_PAGES, ENOUGH_PAGES)).unwrap();
    let digest = Digest::of(&component);
    peer.store.components().put(digest, &component).unwrap();
    digest
}

pub(super) fn begin(host: &mut MachineHost, component: Digest, max_commands: u64) -> oneshot::Receiver<CanaryReport> {
    let (reply, report) = oneshot::channel();
    let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let order = CanaryOrder { component, migration: None, max_commands, max_time: LONG, reply, slot };
    assert!(host.run(MachineJob::Canary(order)).is_empty());
    report
}

fn apply_one(host: &mut MachineHost, index: u64, word: &'static str) {
    assert!(matches!(host.run(apply(vec![entry(index, word)]))[..], [MachineEvent::Applied(_)]));
}

#[test]
fn the_same_component_has_the_same_outcomes() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let report = begin(&mut host, peer.genesis.component, 3);
    apply_one(&mut host, 4, "c");
    host.run(apply(vec![entry(5, "d"), entry(6, "e"), entry(7, "f")]));
    let report = report.blocking_recv().unwrap();
    assert_eq!(report, CanaryReport { commands: 3, ..CanaryReport::without_commands(Index(3), CanaryEnd::Done) });
    // The canary has ended.
    apply_one(&mut host, 8, "g");
    until_canary_is_gone(&mut host, 9);
}

/// Applies entries until the host has noticed that the canary has ended.
fn until_canary_is_gone(host: &mut MachineHost, from: u64) {
    let deadline = Instant::now() + LONG;
    for index in from.. {
        if host.common.canary.is_none() {
            return;
        }
        assert!(Instant::now() < deadline, "the host does not notice that the canary has ended");
        apply_one(host, index, "more");
        std::thread::yield_now();
    }
}

#[test]
fn different_outcomes_are_reported() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Shared);
    let report = begin(&mut host, minimal(&peer, "", ""), 2);
    host.run(apply(vec![entry(4, "c"), entry(5, "d")]));
    let report = report.blocking_recv().unwrap();
    let difference = |index, word| CanaryDifference {
        index: Index(index),
        present: format!("\"{word}\", changed \"{word}\""),
        canary: "\"\"".to_owned(),
    };
    assert_eq!((report.commands, report.differing, report.end), (2, 2, CanaryEnd::Done));
    assert_eq!(report.differences, [difference(4, "c"), difference(5, "d")]);
    assert_eq!(host.at().0, Index(5), "the peer's own machine goes on");
}

#[test]
fn the_entry_on_which_a_component_dies_is_reported() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let report = begin(&mut host, minimal(&peer, "(;apply;)", "unreachable"), 9);
    peer.append(vec![entry(4, "c"), entry(5, "d")]);
    host.run(apply(vec![entry(4, "c"), entry(5, "d")]));
    let end = report.blocking_recv().unwrap().end;
    assert!(matches!(&end, CanaryEnd::Died { on: Index(4), fault } if fault.kind == GuestFault::Trap), "{end:?}");

    let dies = minimal(&peer, FINISH, &FINISH.replace("(i32.const 1024)", "unreachable"));
    let end = begin(&mut host, dies, 9).blocking_recv().unwrap().end;
    assert!(matches!(&end, CanaryEnd::NotUpgraded(UpgradeRefusal::Fault(_))), "{end:?}");
    apply_one(&mut host, 6, "e");
}

#[test]
fn changes_of_the_peer_end_its_canary_with_the_reason() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let reason = |report: oneshot::Receiver<CanaryReport>| match report.blocking_recv().unwrap().end {
        CanaryEnd::Interrupted(text) => text,
        end => panic!("{end:?}"),
    };
    let component = peer.genesis.component;
    let first = begin(&mut host, component, 9);
    let second = begin(&mut host, component, 9);
    assert!(reason(first).contains("another canary has taken its place"));
    let (index, chain) = host.at();
    host.run(MachineJob::Replica(Job::Rewind(index, chain)));
    assert!(reason(second).contains("was replaced"));

    let third = begin(&mut host, component, 9);
    let upgrade = Upgrade { from: component, to: minimal(&peer, "", ""), migration: None };
    host.run(apply(vec![Entry { payload: Payload::Upgrade(upgrade.into()), ..entry(4, "") }]));
    assert!(reason(third).contains("entry 4 moves the cluster"));
    drop(host);

    let mut host = peer.host(Isolation::Separate);
    let fourth = begin(&mut host, component, 9);
    drop(host);
    assert!(reason(fourth).contains("its peer is gone"));
}

#[test]
fn a_canary_whose_client_has_gone_ends() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let report = begin(&mut host, peer.genesis.component, 9);
    drop(report);
    until_canary_is_gone(&mut host, 4);
}
