//! Tests of a serde backend whose state fills its budget, so that writing it takes more.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::raft::Upgrade;

const ACCOUNTS: &[u8] = include_bytes!("../../../../../tests/components/accounts.wasm");
const BUDGET_BYTES: u64 = 40 << 20;

/// Returns a peer and its host at entry 5.
fn filled(build: &[u8], isolation: Isolation, level: FeatureLevel) -> (TestPeer, MachineHost) {
    let mut peer = TestPeer::with_log(&["a", "b"]).with_component(build);
    peer.genesis.settings.budgets.memory_bytes = BUDGET_BYTES;
    let mut host = peer.host(isolation);

    let entries = vec![
        Entry { payload: Payload::Data(Command::RaiseLevel { level }.encode()), ..entry(4, "") },
        entry(5, r#"{"action":{"fill":{"accounts":2400,"note_bytes":10000}}}"#),
    ];
    peer.append(entries.clone());
    host.run(apply(entries));
    assert!(host.common.memory_bytes() > BUDGET_BYTES / 2);
    (peer, host)
}

fn upgrade(host: &mut MachineHost) -> Result<Outcome, GuestFault> {
    let upgrade =
        Upgrade { from: host.common.machine().unwrap().component(), to: Digest::of(ACCOUNTS), migration: None };
    let entries = vec![Entry { payload: Payload::Upgrade(upgrade.into()), ..entry(6, "") }];
    match host.run_with_queries(apply(entries)).remove(0) {
        MachineEvent::Applied(mut applied) => Ok(applied.remove(0).outcome),
        MachineEvent::ApplyFailure(failure) => Err(failure.fault.kind),
        event => panic!("{event:?}"),
    }
}

#[test]
fn an_upgrade_gets_headroom_once_all_followers_grant_it() {
    let (_peer, mut host) = filled(ACCOUNTS, Isolation::Separate, FeatureLevel(8));
    assert_eq!(upgrade(&mut host), Err(GuestFault::OutOfMemory));

    let (_peer, mut host) = filled(ACCOUNTS, Isolation::Separate, FeatureLevel::HEADROOM);
    assert!(matches!(upgrade(&mut host), Ok(Outcome::Upgraded { .. })));
}

#[test]
fn a_refused_upgrade_leaves_the_backend_within_its_budget() {
    // This build writes a field under another name, which the next one notices only after the last chunk.
    let mut renamed = ACCOUNTS.to_vec();
    for at in (0..ACCOUNTS.len()).filter(|at| ACCOUNTS[*at..].starts_with(b"commands")) {
        renamed[at] = b'k';
    }
    let (peer, mut host) = filled(&renamed, Isolation::Separate, FeatureLevel::HEADROOM);
    peer.store.components().put(Digest::of(ACCOUNTS), ACCOUNTS).unwrap();

    let outcome = upgrade(&mut host);
    assert!(matches!(outcome, Ok(Outcome::NotUpgraded(_))), "{outcome:?}");
    assert!(host.common.memory_bytes() <= BUDGET_BYTES);
}

#[test]
fn snapshots_get_headroom_at_any_level_and_the_main_machine_keeps_none() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let (peer, mut host) = filled(ACCOUNTS, isolation, FeatureLevel(8));
        assert!(matches!(take_snapshot_at(&mut host, 5)[..], [MachineEvent::SnapshotTaken(..)]));
        let main_bytes = host.common.memory_bytes();
        assert!(main_bytes <= BUDGET_BYTES);
        assert!(main_bytes + host.memory().buffer_bytes.load(Ordering::Relaxed) > BUDGET_BYTES);

        peer.store.snapshots().remove(PEER).unwrap();
        assert!(host.run(MachineJob::CheckDamage).is_empty());
        assert_eq!(peer.store.snapshots().file_damage(PEER, meta(5).position), None);
        assert_eq!(host.common.memory_bytes(), main_bytes);
    }
}
