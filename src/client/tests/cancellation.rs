//! Each `next` delivers, and loses nothing, although a tick drops its future many times in each round trip.

use std::time::Duration;

use tokio::time::timeout;

use super::cluster::{number_in, payload, query};
use super::network::Link;
use super::testbed::{GENEROUS_TIMEOUT, Testbed, beside_tick, first_peers, simulate};
use crate::client::{Events, LightSession, LogEvent, Notice, SessionError, Start};
use crate::protocol::{DataItem, DataRead, RequestError};
use crate::types::Index;

const TICK: Duration = Duration::from_millis(1);
const WRITES: u64 = 4;
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Long enough for a trigger to fire and for its query to be asked again, so that no answer may be skipped.
const LONG_PAUSE: Duration = Duration::from_millis(400);

/// Shorter than a round trip, so that writes happen in each phase of a poll.
const SHORT_PAUSE: Duration = Duration::from_millis(90);

fn on_distant_link(test: impl AsyncFnOnce(&Testbed)) {
    simulate(Link::DISTANT, 0, async |testbed| {
        timeout(Duration::from_secs(5), test(&testbed)).await.expect("`next` starves");
    });
}

fn fill_log(testbed: &Testbed) {
    for number in 1..=WRITES {
        testbed.cluster.update(|cluster| cluster.write(payload(number, 0), None));
    }
}

#[test]
fn follow_delivers_each_answer() {
    on_distant_link(async |testbed| {
        let (session, _notices) = testbed.session(SESSION_TIMEOUT).await.unwrap();
        let mut follow = session.follow(query(0, 0));
        testbed.write_in_background(WRITES, LONG_PAUSE);
        for index in 0..=WRITES {
            assert_eq!(number_in(&beside_tick!(TICK, follow.next()).unwrap().value), index);
        }
    });
}

#[test]
fn notices_deliver_each_trigger() {
    on_distant_link(async |testbed| {
        let (session, mut notices) = testbed.session(SESSION_TIMEOUT).await.unwrap();
        let mut triggers = Vec::new();
        for id in 1..=3 {
            triggers.push(session.query_watch(query(id, 0)).await.unwrap().trigger);
        }
        testbed.write_in_background(1, SHORT_PAUSE);
        for armed in triggers {
            let notice = beside_tick!(TICK, notices.next());
            assert!(matches!(notice, Some(Notice::Fired { trigger, .. }) if trigger == armed), "{notice:?}");
        }
    });
}

#[test]
fn events_deliver_each_entry() {
    on_distant_link(async |testbed| {
        let mut events = testbed.light_session(GENEROUS_TIMEOUT).events("writes", Start::Now).await.unwrap();
        testbed.write_in_background(WRITES, SHORT_PAUSE);
        for number in 1..=WRITES {
            assert_eq!(beside_tick!(TICK, events.next()).unwrap().events, [payload(number, 0)]);
        }
        assert_eq!(testbed.cluster.get().repeated, []);
    });
}

#[test]
fn a_skipped_entry_can_be_read_later() {
    on_distant_link(async |testbed| {
        fill_log(testbed);
        let mut events = testbed.light_session(GENEROUS_TIMEOUT).events("writes", Start::Oldest).await.unwrap();
        for number in 1..=WRITES {
            beside_tick!(TICK, events.wait_for_page()).unwrap();
            let (cursor, _) = events.peek().unwrap();
            let entry = events.skip_entry().try_next().unwrap().unwrap();
            assert_eq!(entry.events, [payload(number, 0)]);
            assert_eq!([entry.cursor, events.cursor()], [cursor; 2]);
        }
    });
}

#[test]
fn consumers_share_their_polls_although_one_stalls_and_one_is_dropped() {
    on_distant_link(async |testbed| {
        let open = async || testbed.light_session(GENEROUS_TIMEOUT).events("writes", Start::Now).await.unwrap();
        let (mut dropped, mut stalled, first, second) = tokio::join!(open(), open(), open(), open());
        timeout(TICK, dropped.next()).await.unwrap_err();
        timeout(TICK, stalled.next()).await.unwrap_err();
        drop(dropped);

        testbed.write_in_background(WRITES, SHORT_PAUSE);
        let consume = async |mut events: Events| {
            for number in 1..=WRITES {
                assert_eq!(beside_tick!(TICK, events.next()).unwrap().events, [payload(number, 0)]);
            }
        };
        tokio::join!(consume(first), consume(second));
        assert_eq!(testbed.cluster.get().repeated, []);
        consume(stalled).await;
    });
}

#[test]
fn consumers_share_no_polls_across_identities_streams_or_clusters() {
    on_distant_link(async |testbed| {
        let own = &testbed.client;
        let consumers = [
            (own.clone(), &testbed.cluster, "writes"),
            (own.clone(), &testbed.cluster, "other"),
            (own.clone(), &testbed.neighbor, "writes"),
            (own.as_anonymous(), &testbed.cluster, "writes"),
        ];
        let mut waiting = Vec::new();
        for (client, cluster, stream) in consumers {
            let mut events = LightSession::new(client, first_peers(cluster)).events(stream, Start::Now).await.unwrap();
            timeout(LONG_PAUSE, events.next()).await.unwrap_err();
            waiting.push(events);
        }

        testbed.cluster.update(|cluster| cluster.write(payload(1, 0), None));
        testbed.neighbor.update(|cluster| cluster.write(payload(2, 0), None));
        for (events, number) in waiting.iter_mut().zip([1, 1, 2, 1]) {
            assert_eq!(events.next().await.unwrap().events, [payload(number, 0)]);
        }
        assert_eq!(testbed.cluster.get().repeated.len(), 2, "the event was sent three times");
    });
}

#[test]
fn a_live_query_delivers_each_answer() {
    on_distant_link(async |testbed| {
        let mut live = testbed.live(0).await;
        assert_eq!(beside_tick!(TICK, live.next()).unwrap().index, Index::ZERO);
        testbed.write_in_background(WRITES, SHORT_PAUSE);
        for index in 1..=WRITES {
            assert_eq!(beside_tick!(TICK, live.next()).unwrap().index, Index(index));
        }
        assert_eq!(testbed.cluster.get().repeated, []);
    });
}

#[test]
fn logs_deliver_each_record() {
    on_distant_link(async |testbed| {
        let mut logs = testbed.client.admin(first_peers(&testbed.cluster)).logs().await.unwrap();
        testbed.write_in_background(WRITES, SHORT_PAUSE);
        for index in 1..=WRITES {
            let event = beside_tick!(TICK, logs.next()).unwrap();
            assert!(matches!(&event, LogEvent::Record { record, .. } if record.index == Index(index)), "{event:?}");
        }
    });
}

#[test]
fn a_download_of_data_delivers_each_item() {
    on_distant_link(async |testbed| {
        fill_log(testbed);
        let admin = testbed.client.admin(first_peers(&testbed.cluster));
        let mut download = admin.read_data(DataRead::Tables { max_rows: 0 }, GENEROUS_TIMEOUT).await.unwrap();
        for number in 1..=WRITES {
            let items = beside_tick!(TICK, download.next()).unwrap().unwrap();
            assert!(matches!(&items[..], [DataItem::Key { key, .. }] if number_in(key) == number), "{items:?}");
        }
        assert_eq!(beside_tick!(TICK, download.next()).unwrap(), None);
    });
}

#[test]
fn a_backup_delivers_each_part_and_the_reason_for_an_abort() {
    on_distant_link(async |testbed| {
        fill_log(testbed);
        let admin = testbed.client.admin(first_peers(&testbed.cluster)[..1].to_vec());
        let mut download = admin.backup(GENEROUS_TIMEOUT).await.unwrap();
        testbed.cluster.update(|cluster| cluster.move_to(vec![2, 3, 4]));
        for number in 1..=WRITES {
            assert_eq!(beside_tick!(TICK, download.next()).unwrap(), Some(payload(number, 0)));
        }
        let end = beside_tick!(TICK, download.next());
        assert!(matches!(end, Err(SessionError::Failed(RequestError::NotLeader { .. }))), "{end:?}");
    });
}
