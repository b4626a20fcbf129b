//! Timers that fail, and many that are due at once.

use super::{apply, at, new_service, ruled, state_of, text, upgrade};
use crate::feature_level::FeatureLevel;
use crate::interface::Value;
use crate::machine::Budget;
use crate::protocol::{TimerAction, TimerInfo};
use crate::service::Service;
use crate::service::limits::{MAX_TIMER_ENTRY_FUEL, MAX_TIMER_RETRY_MS, TIMER_FUEL};
use crate::settings::Budgets;

/// A service with a timer for each way to fail, all due at 10 ms.
fn with_timers<'a>(ways: impl IntoIterator<Item = &'a str>) -> Service {
    let mut service = new_service();
    service.set_level(FeatureLevel::NEWEST);
    for how in ways {
        apply(&mut service, at(1, 1), "fail-later", &[text(how), Value::U64(10)]).reply.unwrap();
    }
    service
}

fn failing(service: &Service) -> Vec<TimerInfo> {
    let listed = service.view().timers(None, true, 10).unwrap();
    assert_eq!(service.usage().failing_timers, listed.len() as u64);
    listed
}

fn has_written(service: &Service) -> bool {
    state_of(service).get(b"\x01failed").unwrap().is_some()
}

#[test]
fn a_timer_that_fails_is_retried_with_growing_pauses() {
    let mut service = with_timers(["trap"]);
    let mut now_ms = 10;
    let mut pauses_ms = Vec::new();
    for index in 2..13 {
        service.advance_time(at(index, now_ms)).unwrap();
        let next_ms = service.next_deadline_ms().unwrap();
        pauses_ms.push(next_ms - std::mem::replace(&mut now_ms, next_ms));
    }
    assert_eq!(pauses_ms[..3], [1_000, 2_000, 4_000]);
    assert_eq!(pauses_ms[9..], [MAX_TIMER_RETRY_MS; 2]);
    let [TimerInfo { name, failure: Some(failure), .. }] = &failing(&service)[..] else { panic!("one is failing") };
    assert_eq!((&name[..], failure.attempts, failure.since_ms, &failure.reason[..]), ("fail/trap", 11, 10, "trapped"));
    assert!(!has_written(&service));
}

#[test]
fn a_timer_that_finds_the_state_full_runs_once_there_is_room() {
    let mut service = with_timers(["not at all"]);
    service.set_level(FeatureLevel::TIMER_RETRIES);
    service.set_budgets(Budgets { memory_bytes: 1, ..Budgets::default() });
    service.advance_time(at(2, 10)).unwrap();
    assert!(failing(&service)[0].failure.as_ref().unwrap().reason.contains("the state is full"));
    service.set_budgets(Budgets::default());
    service.advance_time(at(3, 1_010)).unwrap();
    assert!(has_written(&service) && failing(&service).is_empty());
    assert_eq!(service.next_deadline_ms(), None);
}

#[test]
fn a_timer_that_frees_more_than_it_writes_runs_in_a_full_state() {
    let mut service = with_timers(["not at all"]);
    service.set_budgets(Budgets { memory_bytes: 1, ..Budgets::default() });
    service.advance_time(at(2, 10)).unwrap();
    assert!(has_written(&service) && failing(&service).is_empty());
}

#[test]
fn an_upgrade_retries_failing_timers_at_once() {
    let mut old = with_timers(["trap"]);
    apply(&mut old, at(2, 1), "fail-later", &[text("not yet"), Value::U64(900)]).reply.unwrap();
    old.advance_time(at(3, 10)).unwrap();
    let new = upgrade(&old, at(4, 20), "").unwrap();
    let times: Vec<_> = new.view().timers(None, false, 10).unwrap().iter().map(|timer| timer.at_ms).collect();
    assert_eq!(times, [900, 20]);
}

#[test]
fn a_failing_timer_that_is_dropped_or_set_again_is_no_longer_counted() {
    let mut service = with_timers(["refused", "trap"]);
    service.advance_time(at(2, 10)).unwrap();
    assert_eq!(failing(&service).len(), 2);
    assert!(service.change_timer(at(3, 10), "fail/trap", TimerAction::Drop).unwrap().is_some());
    apply(&mut service, at(4, 10), "fail-later", &[text("refused"), Value::U64(50)]).reply.unwrap();
    assert_eq!((failing(&service).len(), service.next_deadline_ms()), (0, Some(50)));
}

#[test]
fn a_timer_that_overflows_the_stack_is_retried_and_the_others_run() {
    let mut service = with_timers(["not at all", "overflow"]);
    for index in 2..5 {
        if let Err(fault) = service.advance_time(at(index, 10)) {
            service.skip_due(at(index, 10), None, &ruled(fault)).unwrap();
        }
    }
    assert_eq!(failing(&service).iter().map(|timer| &timer.name[..]).collect::<Vec<_>>(), ["fail/overflow"]);
    assert!(has_written(&service));
    assert_eq!(service.next_deadline_ms(), Some(1_010));
}

#[test]
fn below_level_9_an_entry_of_timers_ends_by_its_fuel() {
    let ways: Vec<_> = (0..MAX_TIMER_ENTRY_FUEL / TIMER_FUEL + 3).map(|number| format!("not {number}")).collect();
    let mut service = with_timers(ways.iter().map(String::as_str));
    service.set_level(FeatureLevel(8));
    service.advance_time(at(2, 10)).unwrap();
    assert_eq!(service.usage().timers, 3);

    let mut service = with_timers(["costly 1", "costly 2", "costly 3"]);
    service.set_level(FeatureLevel(8));
    service.advance_time(at(2, 10)).unwrap();
    assert_eq!(service.usage().timers, 1, "two of them use up an entry's fuel");
}

/// A service with this many timers of one kind, and the others, in the order of their names.
fn with_many(kind: &str, count: usize, others: &[&str]) -> Service {
    let ways: Vec<_> = (0..count).map(|number| format!("{kind} {number:04}")).collect();
    with_timers(ways.iter().map(String::as_str).chain(others.iter().copied()))
}

/// Runs the due timers as a leader would. Returns the count of each entry, and whether it has passed.
fn lead(service: &mut Service) -> Vec<(u32, bool)> {
    let mut entries = Vec::new();
    while service.next_deadline_ms() == Some(10) {
        let count = service.timers_per_entry().unwrap();
        let now = at(2 + entries.len() as u64, 10);
        let fault = service.run_timers(now, Some(count)).err();
        entries.push((count, fault.is_none()));
        if let Some(fault) = fault {
            service.skip_due(now, Some(count), &ruled(fault)).unwrap();
        }
    }
    entries
}

#[test]
fn an_entry_runs_its_count_of_timers_whatever_they_cost() {
    for kind in ["costly", "not"] {
        let mut service = with_many(kind, 7, &[]);
        service.run_timers(at(2, 10), Some(5)).unwrap();
        assert_eq!(service.usage().timers, 2, "{kind}");
    }
}

#[test]
fn only_a_leader_fails_on_an_entry_whose_timers_cost_far_more_than_expected() {
    let mut service = with_many("costly", 16, &[]);
    service.run_timers(at(2, 10), Some(16)).unwrap_err();
    assert_eq!(service.usage().timers, 16);

    service.set_budget(Budget::Relaxed);
    service.run_timers(at(2, 10), Some(16)).unwrap();
    assert_eq!(service.usage().timers, 0);
}

#[test]
fn a_leader_fits_its_counts_to_the_cost_of_timers() {
    let cheap = lead(&mut with_many("not", 2_000, &[]));
    assert!(cheap.len() < 12 && cheap.iter().all(|(_, has_passed)| *has_passed), "{cheap:?}");

    let mut service = with_many("costly", 100, &[]);
    let costly = lead(&mut service);
    assert_eq!(costly.iter().filter(|(_, has_passed)| !has_passed).count(), 1, "{costly:?}");
    assert_eq!((costly.last(), failing(&service).len()), (Some(&(2, true)), 0));
}

#[test]
fn a_leader_singles_out_the_timer_that_faults() {
    let mut service = with_many("not", 5, &["overflow", "then 1", "then 2"]);
    assert_eq!(lead(&mut service)[..4], [(16, false), (5, true), (1, false), (1, true)]);
    assert_eq!(failing(&service).iter().map(|timer| &timer.name[..]).collect::<Vec<_>>(), ["fail/overflow"]);
    assert_eq!(service.usage().timers, 1);
}
