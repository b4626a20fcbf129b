//! Checks that the in-memory store behaves like the store of a node.

use super::*;
use crate::store::{self, Order, Range};
use crate::{Table, context};

const LOG: Table<u64, String> = Table::new("log");

fn log(text: String) {
    let next = LOG.last().map_or(0, |(last, _)| last + 1);
    LOG.put(next, &text);
}

fn logged(cluster: &mut Cluster) -> Vec<String> {
    cluster.query(|| LOG.iter().map(|(_, text)| text).collect())
}

#[test]
fn a_refused_call_writes_nothing() {
    let mut cluster = Cluster::new();
    let refused = cluster.call(|| {
        log("refused".to_owned());
        context::set_timer("never", 0, b"");
        Err::<(), _>("no")
    });
    assert_eq!(refused, Err("no"));
    cluster.wait_ms(1000);
    assert!(logged(&mut cluster).is_empty());
}

#[test]
fn a_panic_writes_nothing_and_the_cluster_stays_usable() {
    let mut cluster = Cluster::new();
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        cluster.run(|| {
            log("lost".to_owned());
            panic!("as a test expects");
        })
    }));
    assert!(panicked.is_err());
    cluster.run(|| log("kept".to_owned()));
    assert_eq!(logged(&mut cluster), ["kept"]);
}

#[test]
#[should_panic(expected = "a query cannot write")]
fn a_query_cannot_write() {
    Cluster::new().query(|| log("no".to_owned()));
}

#[test]
fn timers_are_called_in_order_and_can_set_others() {
    fn timer(name: String, data: Vec<u8>) {
        log(format!("{name} {} {}", String::from_utf8(data).unwrap(), context::now_ms() % 1000));
        if name == "b" {
            context::set_timer("c", context::now_ms() + 5, b"set by b");
            context::cancel_timer("d");
        }
    }
    let mut cluster = Cluster::new().on_timer(timer);
    let start_ms = cluster.now_ms();
    cluster.run(|| {
        for (name, ms) in [("d", 20), ("b", 20), ("a", 20), ("z", 10), ("e", 99)] {
            context::set_timer(name, start_ms + ms, b"first");
        }
        context::set_timer("a", start_ms + 20, b"second");
    });
    cluster.wait_ms(50);
    assert_eq!(logged(&mut cluster), ["z first 10", "a second 20", "b first 20", "c set by b 25"]);
    assert_eq!(cluster.now_ms(), start_ms + 50);
}

#[test]
fn a_timer_that_reschedules_itself_immediately_lets_time_advance() {
    fn timer(name: String, _data: Vec<u8>) {
        log(name.clone());
        context::set_timer(&name, 0, b"");
    }
    let mut cluster = Cluster::new().on_timer(timer);
    cluster.run(|| context::set_timer("again", 0, b""));
    cluster.wait_ms(3);
    assert_eq!(logged(&mut cluster).len(), 3);
}

#[test]
fn the_end_of_a_session_is_reported_with_its_keys() {
    fn session_ended(session: u64, deleted: Vec<Vec<u8>>) {
        log(format!("{session} {}", deleted.len()));
    }
    let mut cluster = Cluster::new().on_session_ended(session_ended).with_config(b"x");
    let (first, second) = (cluster.open_session(), cluster.open_session());
    let mut client = cluster.client().user("ann").session(first);
    client.run(|| assert_eq!((context::user().as_deref(), context::session()), (Some("ann"), Some(first))));
    client.ephemeral().run(|| store::put(b"ephemeral", &context::config()));
    cluster.client().session(second).run(|| store::put(b"kept", b""));
    assert!(cluster.run(|| store::put_for(b"other", b"", Lifetime::Session(first))));
    cluster.end_session(first);
    assert!(!cluster.run(|| store::put_for(b"late", b"", Lifetime::Session(first))));
    assert_eq!(logged(&mut cluster), ["1 2"]);
    assert!(cluster.query(|| store::get(b"kept").is_some() && store::get(b"ephemeral").is_none()));
}

#[test]
fn pages_are_limited_and_return_the_remaining_range() {
    let mut cluster = Cluster::new();
    cluster.run(|| (0..5).for_each(|key| store::put(&[key], &vec![0; 400 << 10])));
    let range = |start: u8, end: u8| Range { start: vec![start], end: Some(vec![end]) };
    let keys = |page: &store::Page| page.entries.iter().map(|(key, _)| key[0]).collect::<Vec<_>>();
    cluster.query(|| {
        let page = store::scan(&range(0, 4), Order::Ascending, 9);
        assert_eq!((keys(&page), page.rest), (vec![0, 1], Some(range(2, 4))));
        let page = store::scan(&range(0, 4), Order::Descending, 1);
        assert_eq!((keys(&page), page.rest), (vec![3], Some(range(0, 3))));
        let page = store::scan(&range(3, 9), Order::Descending, 2);
        assert_eq!((keys(&page), page.rest), (vec![4, 3], None));
    });
    cluster.run(|| store::delete_range(&range(1, 4)));
    assert_eq!(cluster.query(|| keys(&store::scan(&range(0, 9), Order::Ascending, 9))), [0, 4]);
}

#[test]
fn an_ephemeral_call_gives_its_session_only_to_keys_that_it_creates() {
    let mut cluster = Cluster::new();
    let (own, other) = (cluster.open_session(), cluster.open_session());
    let until = Lifetime::Until(cluster.now_ms() + 10);
    cluster.run(|| {
        store::put(b"permanent", b"");
        assert!(store::put_for(b"other", b"", Lifetime::Session(other)) && store::put_for(b"timed", b"", until));
    });
    let lifetimes = cluster.client().session(own).ephemeral().run(|| {
        [&b"new"[..], b"permanent", b"other", b"timed"].map(|key| {
            store::delete(key);
            store::put(key, b"changed");
            store::lifetime_of(key)
        })
    });
    assert_eq!(lifetimes, [Some(Lifetime::Session(own)), None, Some(Lifetime::Session(other)), None]);
}

#[test]
fn a_lifetime_can_be_changed_and_a_migration_keeps_it() {
    let mut cluster = Cluster::new();
    let (now, later) = (Lifetime::Until(cluster.now_ms()), Lifetime::Until(cluster.now_ms() + 10));
    cluster.run(|| {
        assert!(!store::set_lifetime(b"key", Some(later)), "the key is missing");
        store::put(b"key", b"first");
        assert!(store::set_lifetime(b"key", Some(later)));
        assert!(!store::set_lifetime(b"key", Some(now)) && !store::set_lifetime(b"key", Some(Lifetime::Session(9))));
    });
    let migrated = cluster.migrate(b"", |_, _| {
        store::put(b"key", b"second");
        Ok(None)
    });
    assert_eq!((migrated, cluster.query(|| store::lifetime_of(b"key"))), (Ok(1), Some(later)));
    assert!(cluster.run(|| store::set_lifetime(b"key", None)));
    cluster.wait_ms(10);
    assert_eq!(cluster.query(|| store::get(b"key")), Some(b"second".to_vec()));
}

#[test]
fn a_failing_timer_is_retried_with_backoff_and_immediately_after_an_upgrade() {
    thread_local! {
        static ATTEMPTS_S: std::cell::RefCell<Vec<u64>> = const { std::cell::RefCell::new(Vec::new()) };
    }
    fn failing(_name: String, _data: Vec<u8>) {
        ATTEMPTS_S.with_borrow_mut(|attempts| attempts.push((context::now_ms() - START_MS) / 1000));
        log("lost".to_owned());
        panic!("as the test expects");
    }
    let mut cluster = Cluster::new().on_timer(failing).allow_failing_timers();
    cluster.run(|| context::set_timer("a", 0, b"data"));
    cluster.wait_ms(1_200_000);
    assert_eq!(ATTEMPTS_S.take(), [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]);
    assert_eq!(cluster.failing_timers(), ["a"]);

    let mut set_again = cluster.clone();
    set_again.run(|| context::set_timer("a", u64::MAX, b""));
    assert!(set_again.failing_timers().is_empty());

    cluster = cluster.on_timer(|_, data| log(String::from_utf8(data).unwrap()));
    cluster.upgrade();
    cluster.wait_ms(0);
    assert_eq!(logged(&mut cluster), ["data"]);
    assert!(cluster.failing_timers().is_empty());
}

#[test]
#[should_panic(expected = "a bug in the timer")]
fn a_test_sees_the_panic_of_a_timer_by_default() {
    let mut cluster = Cluster::new().on_timer(|_, _| panic!("a bug in the timer"));
    cluster.run(|| context::set_timer("a", 0, b""));
    cluster.wait_ms(1);
}

#[test]
#[should_panic(expected = "the call writes or deletes more than 16 MiB")]
fn a_call_may_write_only_as_much_as_on_a_node() {
    Cluster::new().run(|| (0..16).for_each(|key| store::put(&[key], &vec![0; 1 << 20])));
}
