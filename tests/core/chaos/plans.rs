//! Tests the fault plan, the router's rules, and the harness's clocks and file copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use zraft_test_support::chaos::clock::has_time;
use zraft_test_support::chaos::copies::FilesCopy;
use zraft_test_support::chaos::plan::{Kind, MAX_AT_ONCE, Plan};
use zraft_test_support::chaos::rules::{Effect, Rules};

const RUN: Duration = Duration::from_secs(180);

#[test]
fn a_seed_repeats_its_plan_and_every_kind_comes_before_any_repeats() {
    let first_round = |seed| {
        let mut plan = Plan::new(seed, Kind::ALL.to_vec(), RUN);
        Kind::ALL.map(|_| plan.next(&[]).expect("without active faults any may begin"))
    };
    assert_eq!(first_round(1), first_round(1));
    assert_ne!(first_round(1), first_round(2));
    let kinds: BTreeSet<_> = first_round(1).iter().map(|planned| planned.kind).collect();
    assert_eq!(kinds.len(), Kind::ALL.len());
}

#[test]
fn a_fault_without_effect_is_repeated_after_the_next_one() {
    let mut plan = Plan::new(1, Kind::ALL.to_vec(), RUN);
    let first = plan.next(&[]).unwrap();
    plan.again(first.kind);
    assert_ne!(plan.next(&[]).unwrap().kind, first.kind);
    let again = plan.next(&[]).unwrap();
    assert_eq!(again.kind, first.kind);
    assert_ne!(again.seed, first.seed, "the same seed would make the same choices");
}

#[test]
fn one_node_at_a_time_loses_data_and_no_fault_of_a_node_overlaps_a_restart_of_all() {
    let losses = [
        Kind::Wipe,
        Kind::BitFlip,
        Kind::FsyncError,
        Kind::ThinDisk,
        Kind::OldCopy,
        Kind::ClonedNode,
        Kind::StateFlip,
        Kind::ReplaceDisks,
    ];
    for (left, right) in losses.iter().flat_map(|left| losses.map(|right| (*left, right))) {
        assert!(!left.may_overlap(right), "{left:?} with {right:?}");
    }
    for kind in Kind::ALL {
        assert!(!kind.may_overlap(kind));
        assert!(Kind::ALL.iter().all(|other| kind.may_overlap(*other) == other.may_overlap(kind)), "{kind:?}");
        assert!(kind.name().parse() == Ok(kind));
    }
    let beside = Kind::ALL.into_iter().filter(|kind| kind.may_overlap(Kind::RestartAll)).count();
    assert_eq!(beside, 10, "partitions, faults of packets, and an outage of the archive target");
    assert!(!Kind::PowerCut.may_overlap(Kind::Wipe));
}

#[test]
fn while_a_node_runs_from_an_older_copy_all_others_stay_up_and_connected() {
    for kind in [Kind::OldCopy, Kind::ClonedNode] {
        let beside: Vec<_> = Kind::ALL.into_iter().filter(|other| kind.may_overlap(*other)).collect();
        assert_eq!(beside, [Kind::Reorder, Kind::Duplicate, Kind::Upgrade, Kind::ArchiveOutage]);
    }
}

#[test]
fn clients_are_not_cut_while_the_harness_acts_as_an_operator() {
    for kind in [Kind::MissedDeletion, Kind::StaleDeletion, Kind::Members, Kind::Wipe] {
        assert!(!Kind::ClientsCut.may_overlap(kind), "{kind:?}");
    }
    assert!(Kind::ClientsCut.may_overlap(Kind::Kill));
}

#[test]
fn no_packets_are_dropped_while_clusters_move() {
    let beside: Vec<_> = Kind::ALL.into_iter().filter(|kind| kind.may_overlap(Kind::Move)).collect();
    assert_eq!(beside, [Kind::Delay, Kind::Reorder, Kind::Duplicate, Kind::ArchiveOutage]);
}

#[test]
fn an_outage_of_the_archive_target_overlaps_all_other_kinds() {
    let apart: Vec<_> = Kind::ALL.into_iter().filter(|kind| !kind.may_overlap(Kind::ArchiveOutage)).collect();
    assert_eq!(apart, [Kind::ArchiveOutage]);
}

#[test]
fn kinds_that_may_overlap_with_few_others_come_as_often() {
    let mut plan = Plan::new(1, Kind::ALL.to_vec(), RUN);
    let mut counts = BTreeMap::from(Kind::ALL.map(|kind| (kind, 0)));
    // Run two faults at a time. The older one ends first.
    let mut active = Vec::new();
    for _ in 0..100 * Kind::ALL.len() {
        if let Some(planned) = plan.next(&active) {
            assert!(active.iter().all(|other| planned.kind.may_overlap(*other)));
            *counts.get_mut(&planned.kind).unwrap() += 1;
            active.push(planned.kind);
        } else {
            active.remove(0);
        }
        if active.len() == MAX_AT_ONCE {
            active.remove(0);
        }
    }
    let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
    // The queue can span three rounds: one kind can still wait in the first, while another overtakes from the third.
    assert!(*least > 50 && most - least <= 3, "{counts:?}");
}

#[test]
fn a_time_is_found_in_a_log_by_its_day_and_second() {
    let log = "no time\n1970-01-01T01:00:07.5Z INFO up\n2024-03-01T00:00:00.000001Z INFO leads";
    assert!(has_time(log, 3_600) && has_time(log, 1_709_251_200));
    assert!(!has_time(log, 0) && !has_time(log, 1_709_251_200 - 86_400));
}

#[test]
fn a_restored_copy_replaces_all_later_files_and_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (data, place) = (dir.path().join("data"), dir.path().join("copy"));
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("log"), "old").unwrap();
    let copy = FilesCopy::take(&data, place.clone()).unwrap();
    std::fs::write(data.join("log"), "newer").unwrap();
    std::fs::write(data.join("snapshot"), "new").unwrap();
    copy.put_back(&data).unwrap();
    assert_eq!(std::fs::read_to_string(data.join("log")).unwrap(), "old");
    assert!(!data.join("snapshot").exists());
    drop(copy);
    assert!(!place.exists() && data.exists());
}

#[test]
fn a_cut_of_one_direction_leaves_the_other() {
    let (rules, mut random) = (Rules::new(3), ChaCha8Rng::seed_from_u64(1));
    let cut = rules.begin(Effect::Cut, vec![(0, 1)]);
    assert!(rules.decide((0, 1), &mut random).copies.is_empty());
    assert_eq!(rules.decide((1, 0), &mut random).copies, [Duration::ZERO]);
    assert_eq!(cut.affected(), 1);
    rules.stop(&cut);
    assert_eq!(rules.decide((0, 1), &mut random).copies, [Duration::ZERO]);
    assert_eq!(cut.affected(), 1);
}

#[test]
fn effects_add_up_and_each_counts_what_it_did() {
    let (rules, mut random) = (Rules::new(3), ChaCha8Rng::seed_from_u64(1));
    let by = Duration::from_millis(10);
    let watch = rules.begin(Effect::Watch, rules.everywhere());
    let delay = rules.begin(Effect::Delay { by, jitter: Duration::ZERO }, rules.everywhere());
    let repeat = rules.begin(Effect::Repeat { percent: 100, within: Duration::ZERO }, rules.everywhere());
    let loss = rules.begin(Effect::Lose { percent: 30 }, rules.everywhere());
    let decisions: Vec<_> = (0..1000).map(|_| rules.decide((0, rules.clients()), &mut random)).collect();
    let lost = decisions.iter().filter(|decision| decision.copies.is_empty()).count();
    assert!((250..350).contains(&lost), "{lost} of 1000");
    assert!(decisions.iter().all(|decision| decision.copies.is_empty() || decision.copies == [by, Duration::ZERO]));
    assert_eq!(
        (watch.affected(), delay.affected(), repeat.affected(), loss.affected()),
        (1000, 1000, 1000, lost as u64)
    );
}
