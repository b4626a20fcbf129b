//! Transfers that take much longer than the timeouts for silence complete, are not repeated, and harm no other session.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};

use super::cluster::{number_in, payload, query};
use super::network::Link;
use super::testbed::{GENEROUS_TIMEOUT, Testbed, simulate};
use crate::client::{Session, Start};
use crate::types::Index;

const LARGE_BYTES: usize = 900_000;
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a transfer of this size on each slow link, and checks that it crosses the link once.
fn transfer_once(size_bytes: usize, transfer: impl AsyncFn(&Testbed)) {
    for link in [Link::NARROW, Link::LOSSY] {
        simulate(link, 0, async |testbed| {
            transfer(&testbed).await;
            assert_eq!(testbed.cluster.get().repeated, [], "{link:?}");

            // A copy that the client has abandoned would still be on its way.
            sleep(Duration::from_secs(5)).await;
            let carried_bytes = testbed.network.carried_bytes();
            assert!((size_bytes..size_bytes * 5 / 4).contains(&carried_bytes), "{carried_bytes} bytes on {link:?}");
        });
    }
}

/// Runs calls in a session, while the same client holds a lease in another cluster whose leader is on this node.
async fn beside_a_lease(testbed: &Testbed, lock_leader: usize, calls: impl AsyncFnOnce(&Session)) {
    testbed.neighbor.update(|cluster| cluster.elect(Some(lock_leader)));
    let lease = testbed.locks().with_timeout(SESSION_TIMEOUT).acquire("door").await.unwrap();
    let (session, _notices) = testbed.session(SESSION_TIMEOUT).await.unwrap();
    tokio::select! {
        biased;
        () = lease.lost() => panic!("the lease is lost"),
        () = session.suspended() => panic!("the session is suspended"),
        () = calls(&session) => {}
    }
    assert_eq!(testbed.neighbor.get().lock_token(), Some(lease.token()));
}

#[test]
fn a_session_writes_and_reads_a_large_value() {
    for lock_leader in [0, 1] {
        transfer_once(2 * LARGE_BYTES, async |testbed| {
            beside_a_lease(testbed, lock_leader, async |session| {
                session.write(payload(1, LARGE_BYTES)).await.unwrap();
                assert!(session.query(query(2, LARGE_BYTES)).await.unwrap() == payload(1, LARGE_BYTES));
            })
            .await;
        });
    }
}

#[test]
fn a_session_submits_many_writes_at_once() {
    const COUNT: u64 = 200;
    const SIZE_BYTES: usize = 20_000;
    transfer_once(COUNT as usize * SIZE_BYTES, async |testbed| {
        beside_a_lease(testbed, 0, async |session| {
            let mut pending = Vec::new();
            for id in 1..=COUNT {
                pending.push(session.submit(payload(id, SIZE_BYTES)).await.unwrap());
            }
            for (index, write) in (1..).zip(pending) {
                assert_eq!(write.await.unwrap().index, Index(index));
            }
        })
        .await;
        assert!(testbed.cluster.get().log.iter().map(|data| number_in(data)).eq(1..=COUNT));
    });
}

/// Writes or reads 4 MB in 200 concurrent calls beside a lease, while `fault` happens.
fn survives_during_a_backlog(link: Link, lock_leader: usize, fault: impl AsyncFn(&Testbed)) {
    const SIZE_BYTES: usize = 20_000;
    for is_reading in [false, true] {
        simulate(link, 0, async |testbed| {
            beside_a_lease(&testbed, lock_leader, async |session| {
                let calls = try_join_all((1..=200).map(async |id| match is_reading {
                    true => session.query(query(id, SIZE_BYTES)).await.map(drop),
                    false => session.write(payload(id, SIZE_BYTES)).await.map(drop),
                }));
                let fault = async {
                    sleep(Duration::from_secs(2)).await;
                    fault(&testbed).await;
                };
                tokio::join!(calls, fault).0.unwrap();
            })
            .await;
        });
    }
}

#[test]
fn a_lease_follows_its_leader_to_a_node_with_a_backlog() {
    let link = Link { bits_per_second: 1_000_000, ..Link::NARROW };
    survives_during_a_backlog(link, 1, async |testbed| testbed.neighbor.update(|cluster| cluster.elect(Some(0))));
}

#[test]
fn sessions_outlast_a_short_cut_of_a_link_with_a_backlog() {
    survives_during_a_backlog(Link::NARROW, 0, async |testbed| {
        testbed.client_socket.set_connected(false);
        sleep(Duration::from_secs(3)).await;
        testbed.client_socket.set_connected(true);
    });
}

/// The stand-in nodes do not count a backlog as a sign of life, so this depends on the client's pings alone.
#[test]
fn no_session_expires_behind_the_transfers_of_its_client_on_a_thin_link() {
    for (size_bytes, is_reading) in [(100_000, false), (100_000, true), (LARGE_BYTES, false), (LARGE_BYTES, true)] {
        for first_link in [Link::THIN, Link::FAST] {
            simulate(first_link, 0, async |testbed| {
                let mut sessions = Vec::new();
                for _ in 0..25 {
                    sessions.push(testbed.session(SESSION_TIMEOUT).await.unwrap().0);
                    sleep(Duration::from_millis(100)).await;
                }

                testbed.network.set_link(Link::THIN);
                let transfers = join_all(sessions[..20].iter().map(async |session| {
                    while !session.has_ended() {
                        if is_reading {
                            drop(session.query(query(1, size_bytes)).await);
                        } else {
                            drop(session.write(payload(1, size_bytes)).await);
                        }
                    }
                }));
                let cut = async {
                    sleep(3 * SESSION_TIMEOUT).await;
                    // That ends all streams, so the sessions must resume behind their own data.
                    testbed.cluster.update(|cluster| cluster.elect(Some(0)));
                };
                drop(tokio::join!(timeout(8 * SESSION_TIMEOUT, transfers), cut));

                let case = format!("{size_bytes} bytes, reading: {is_reading}, at first {first_link:?}");
                assert_eq!(testbed.cluster.get().session_count(), sessions.len(), "{case}");
            });
        }
    }
}

#[test]
fn a_light_session_reads_a_large_value() {
    transfer_once(LARGE_BYTES, async |testbed| {
        let answer = testbed.light_session(GENEROUS_TIMEOUT).query(query(1, LARGE_BYTES)).await.unwrap();
        assert!(answer == payload(0, LARGE_BYTES));
    });
}

#[test]
fn a_light_session_writes_a_large_value_with_a_request_id() {
    transfer_once(LARGE_BYTES, async |testbed| {
        let written = testbed.light_session(GENEROUS_TIMEOUT).write_once("id", payload(1, LARGE_BYTES)).await.unwrap();
        assert_eq!(written.index, Index(1));
    });
}

#[test]
fn a_large_page_of_events_arrives() {
    // The first request has a shorter timeout than the polls that follow it.
    for is_in_first_page in [true, false] {
        transfer_once(LARGE_BYTES, async |testbed| {
            let write = || testbed.cluster.update(|cluster| cluster.write(payload(1, LARGE_BYTES), None));
            if is_in_first_page {
                write();
            }
            let mut events = testbed.light_session(GENEROUS_TIMEOUT).events("writes", Start::Oldest).await.unwrap();
            if !is_in_first_page {
                // The page is still on its way when the poll's time to wait is up.
                let idle = tokio::time::timeout(Duration::from_secs(9), events.next()).await;
                assert!(idle.is_err());
                write();
            }
            assert!(events.next().await.unwrap().events == [payload(1, LARGE_BYTES)]);
        });
    }
}

#[test]
fn a_large_answer_to_a_live_query_arrives() {
    transfer_once(LARGE_BYTES, async |testbed| {
        let answer = testbed.live(LARGE_BYTES).await.next().await.unwrap();
        assert!(answer.result.as_str().unwrap().as_bytes() == payload(0, LARGE_BYTES));
    });
}
