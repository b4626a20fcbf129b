//! How soon the client leaves a leader that has failed. Another node leads at once, so all the time is the client's.
//!
//! Each limit is one of the client's timeouts, plus a few round trips for a handshake and the retry.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{payload, query};
use super::network::Link;
use super::testbed::{GENEROUS_TIMEOUT, NodeFault, Testbed, first_peers, simulate};
use crate::client::{LightSession, Start};

#[derive(Clone, Copy, Debug)]
enum Call {
    SessionWrite,
    Query,
    WriteOnce,
    NextEvent,
    NextLiveAnswer,
}

/// Checks that a call completes in time, if the node that has served it fails just before.
fn fails_over_within(call: Call, limit_ms: u64, fail: impl Fn(&Testbed)) {
    let elapsed = simulate(Link::FAST, 0, async |testbed| {
        let (session, _notices) = testbed.session(Duration::from_secs(10)).await.unwrap();
        let light = testbed.light_session(GENEROUS_TIMEOUT);
        let mut events = light.events("writes", Start::Now).await.unwrap();
        let mut live = testbed.live(0).await;
        let mut run = async |id: u64| {
            testbed.cluster.update(|cluster| cluster.write(payload(0, 0), None));
            match call {
                Call::SessionWrite => drop(session.write(payload(id, 0)).await.unwrap()),
                Call::Query => drop(light.query(query(id, 0)).await.unwrap()),
                Call::WriteOnce => drop(light.write_once(&id.to_string(), payload(id, 0)).await.unwrap()),
                Call::NextEvent => drop(events.next().await.unwrap()),
                Call::NextLiveAnswer => drop(live.next().await.unwrap()),
            }
        };
        run(1).await;
        sleep(Duration::from_millis(600)).await;

        fail(&testbed);
        testbed.cluster.update(|cluster| cluster.elect(Some(1)));
        let failed_at = Instant::now();
        run(2).await;
        failed_at.elapsed()
    });
    assert!(elapsed <= Duration::from_millis(limit_ms), "{call:?} took {elapsed:?}");
}

#[test]
fn a_leader_that_has_restarted_is_noticed_at_its_first_reset() {
    for call in [Call::SessionWrite, Call::Query, Call::WriteOnce, Call::NextEvent] {
        fails_over_within(call, 100, |testbed| {
            testbed.fail(0, NodeFault::Crash);
            testbed.recover(0);
        });
    }
}

#[test]
fn a_dead_or_frozen_leader_is_noticed_by_its_silence() {
    for fault in [NodeFault::Crash, NodeFault::Freeze] {
        for call in [Call::SessionWrite, Call::Query, Call::WriteOnce] {
            fails_over_within(call, 350, |testbed| testbed.fail(0, fault));
        }
        // Those who only listen probe once a second.
        for call in [Call::NextEvent, Call::NextLiveAnswer] {
            fails_over_within(call, 1400, |testbed| testbed.fail(0, fault));
        }
    }
}

#[test]
fn a_hung_leader_is_noticed_when_an_attempt_times_out() {
    for call in [Call::SessionWrite, Call::Query, Call::WriteOnce] {
        fails_over_within(call, 2100, |testbed| testbed.fail(0, NodeFault::Hang));
    }
}

#[test]
fn uploads_to_a_hung_node_do_not_keep_a_session_there_until_it_expires() {
    // The session leaves after three quarters of its timeout.
    fails_over_within(Call::SessionWrite, 7600, |testbed| {
        testbed.fail(0, NodeFault::Hang);
        // The node still reads its streams, and sends receipts for long frames.
        let neighbor =
            Arc::new(LightSession::new(testbed.client.clone(), first_peers(&testbed.neighbor)[..1].to_vec()));
        tokio::spawn(async move {
            for id in 1..u64::MAX {
                let neighbor = Arc::clone(&neighbor);
                tokio::spawn(async move { neighbor.write(payload(id, 20_000)).await });
                sleep(Duration::from_millis(500)).await;
            }
        });
    });
}

#[test]
fn a_session_waits_for_a_leader_that_is_slow_to_open_it_but_not_for_one_that_hangs() {
    const DELAY: Duration = Duration::from_secs(7);
    simulate(Link::FAST, 0, async |testbed| {
        testbed.cluster.update(|cluster| cluster.attach_delay = DELAY);
        let _first = testbed.session(GENEROUS_TIMEOUT).await.unwrap();
        assert_eq!(testbed.cluster.get().session_count(), 1);

        let began = Instant::now();
        let hang = async {
            sleep(DELAY / 2).await;
            testbed.fail(0, NodeFault::Hang);
            testbed.cluster.update(|cluster| cluster.attach_delay = Duration::ZERO);
            testbed.cluster.update(|cluster| cluster.elect(Some(1)));
        };
        tokio::join!(testbed.session(GENEROUS_TIMEOUT), hang).0.unwrap();
        assert!(began.elapsed() < DELAY);
    });
}
