//! Tests `Zraft` and its handles against real nodes.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use zraft::access::{Access, AccessList, Claims};
use zraft::bundled::{COUNTER, KV, LOCK, SEATS};
use zraft::client::{CompareAndSet, KvExpected, NewCluster};
use zraft::protocol::TriggerReason;
use zraft::testing::TestNodes;
use zraft::{ErrorKind, JsonApi, KvApi, LockApi, Result, ServiceApi, SessionState, Start, Updates, Zraft};

use crate::fleet::Fleet;
use crate::harness::{MAX_WAIT, MAX_WORK, runtime};
use crate::typed_clients::seats::SeatsClient;

type Counter = JsonApi<i64, (), i64>;

/// Runs a scenario on new nodes. The bound checks that the futures of all its calls are `Send`.
fn on_nodes<F: Future<Output = Result<()>> + Send>(count: usize, scenario: impl FnOnce(TestNodes, Zraft) -> F) {
    runtime().block_on(async {
        let nodes = TestNodes::start(count).await.unwrap();
        let zraft = nodes.connect().await.unwrap();
        timeout(2 * MAX_WORK, Box::pin(scenario(nodes, zraft))).await.expect("it ends in time").unwrap();
    });
}

async fn next<T>(updates: &mut Updates<T>) -> Result<T> {
    updates.next().await.expect("the stream continues")
}

/// Returns the kind of a failure that has changed nothing.
#[track_caller]
fn kind(result: Result<impl Debug>) -> ErrorKind {
    let error = result.unwrap_err();
    assert!(!error.may_be_applied(), "{error:?}");
    error.kind()
}

#[test]
fn writes_run_exactly_once_and_are_followed_through_a_failover() {
    const CALLERS: i64 = 16;
    on_nodes(3, async |nodes, zraft| {
        let counter = zraft.create::<Counter>("counter", COUNTER).await?;
        let leader = nodes.leader("counter").await?;
        let mut sums = counter.follow(&());
        assert_eq!(next(&mut sums).await?, 0);

        let (progress, mut calls) = watch::channel(0);
        let has_stopped = watch::Sender::new(false);
        let mut callers = JoinSet::new();
        for _ in 0..CALLERS {
            let counter = counter.clone();
            let progress = progress.clone();
            let has_stopped = has_stopped.subscribe();
            callers.spawn(async move {
                let mut replies = Vec::new();
                while !*has_stopped.borrow() {
                    replies.push(counter.write(&1).await.unwrap());
                    progress.send_modify(|calls| *calls += 1);
                }
                replies
            });
        }
        calls.wait_for(|calls| *calls >= CALLERS).await.unwrap();
        nodes.stop(leader).await;
        has_stopped.send_replace(true);

        let replies: BTreeSet<_> = callers.join_all().await.into_iter().flatten().collect();
        let total = *calls.borrow();
        assert!(replies.into_iter().eq(1..=total));
        assert_eq!(next(&mut sums).await?, total);
        assert_eq!(zraft.cluster::<Counter>("counter").await?.read(&()).await?, total);
        assert_eq!(kind(zraft.create::<Counter>("other", COUNTER).replicas(1).await), ErrorKind::Unavailable);
        Ok(())
    });
}

#[test]
fn names_are_unique_on_nodes_that_are_no_fleet() {
    on_nodes(2, async |nodes, zraft| {
        assert_eq!(kind(zraft.cluster::<Counter>("counter").await), ErrorKind::NotFound);
        let default = Zraft::new(zraft.client().clone(), zraft.nodes().clone());
        assert_eq!(kind(default.create::<Counter>("counter", COUNTER).await), ErrorKind::Config);

        let create = || zraft.create::<Counter>("counter", COUNTER).replicas(1);
        let refused = create().config("any").await.unwrap_err();
        assert!(refused.to_string().contains("takes no config"), "{refused}");
        let (first, second) = tokio::try_join!(create().if_absent().into_future(), create().if_absent().into_future())?;
        assert_eq!([first.write(&1).await?, second.write(&1).await?], [1, 2]);
        assert_eq!(kind(create().await), ErrorKind::AlreadyExists);

        // A placement would choose the other node.
        let last = nodes.addresses().iter().max().unwrap();
        let peer = format!("aside@{last}").parse().unwrap();
        zraft.client().create(NewCluster::new(vec![peer], COUNTER.into())).await?;
        assert_eq!(kind(zraft.create::<Counter>("aside", COUNTER).replicas(1).await), ErrorKind::AlreadyExists);
        Ok(())
    });
}

#[test]
fn one_node_of_a_fleet_is_enough() {
    let fleet = Fleet::start("abc");
    runtime().block_on(async {
        let node = fleet.nodes.address(0).to_string().parse().unwrap();
        let zraft = Zraft::new(fleet.nodes.client(), node).with_timeout(MAX_WAIT);
        let kv = zraft.create::<KvApi>("app", KV).if_absent().await.unwrap();
        kv.put("key", "value").await.unwrap();
        assert_eq!(kv.admin().members().await.unwrap().len(), 3);
        assert_eq!(kind(zraft.create::<KvApi>("app", KV).await), ErrorKind::AlreadyExists);
        assert_eq!(kind(zraft.create::<KvApi>("path", "backend.wasm").await), ErrorKind::InvalidInput);
        zraft.delete_cluster("app").await.unwrap();
    });
}

#[test]
fn a_backend_reports_changes_refusals_and_its_deletion() {
    on_nodes(1, async |_nodes, zraft| {
        let read_only = AccessList { default: Some(Access::Read), ..AccessList::default() };
        let counter = zraft.create::<Counter>("counter", COUNTER).access(read_only).await?;
        let ann = Zraft::new(zraft.client().as_user("ann", Claims::default()), zraft.nodes().clone());
        let reader = ann.with_timeout(MAX_WAIT).cluster::<Counter>("counter").await?;

        let (sum, trigger) = reader.watch(&()).await?;
        assert_eq!([sum, counter.write_once("a", &5).await?, counter.write_once("a", &5).await?], [0, 5, 5]);
        assert_eq!(trigger.await, TriggerReason::DataChanged);
        assert_eq!(kind(reader.write(&1).await), ErrorKind::Denied);
        assert_eq!(kind(counter.write(&i64::MAX).await), ErrorKind::Refused);
        assert_eq!(kind(zraft.cluster::<ServiceApi>("counter").await), ErrorKind::WrongApi);
        assert_eq!(kind(zraft.cluster::<KvApi>("counter").await?.put("a", "b").await), ErrorKind::WrongApi);

        let mut sums = counter.follow(&());
        assert_eq!(next(&mut sums).await?, 5);
        let (_, trigger) = counter.watch(&()).await?;
        zraft.delete_cluster("counter").await?;
        assert_eq!(kind(next(&mut sums).await), ErrorKind::NotFound);
        assert!(sums.next().await.is_none());
        assert_eq!(trigger.await, TriggerReason::SessionExpired);
        assert_eq!(kind(counter.write(&1).await), ErrorKind::NotFound);

        zraft.create::<Counter>("counter", COUNTER).await?;
        assert_eq!(counter.write(&1).await?, 1);
        Ok(())
    });
}

#[test]
fn ephemeral_entries_and_locks_end_with_their_handles() {
    on_nodes(1, async |_nodes, zraft| {
        let kv = zraft.create::<KvApi>("kv", KV).await?;
        let index = kv.put("a/1", "first").await?;
        let swap = || kv.compare_and_set("a/1", KvExpected::Index(index.0), Some("second".into()));
        assert!(matches!([swap().await?, swap().await?], [CompareAndSet::Done(_), CompareAndSet::Conflict(_)]));

        let worker = kv.session(MAX_WORK).await?;
        worker.clone().put_ephemeral("a/2", "").await?;
        assert_eq!(kv.page("a/", Some(b"a/1"), 9).await?.entries[0].session, Some(worker.id().0));
        assert!(kv.delete("a/1").await?);
        let mut pages = kv.follow_prefix("a/", 9);
        let mut states = worker.states();
        assert_eq!(next(&mut pages).await?.entries.len(), 1);
        assert_eq!(next(&mut states).await?, SessionState::Active);

        drop(worker);
        assert_eq!(next(&mut pages).await?.entries, []);
        assert_eq!(next(&mut states).await?, SessionState::Ended);
        assert!(states.next().await.is_none());

        let locks = zraft.create::<LockApi>("lock", LOCK).await?;
        let lease = locks.acquire("door", MAX_WORK).await?;
        assert!(locks.try_acquire("door", MAX_WORK).await?.is_none());
        let token = lease.token();
        drop(lease);
        assert!(locks.acquire("door", MAX_WORK).await?.token() > token);
        Ok(())
    });
}

#[test]
fn campaigns_and_streams_outlast_an_outage_that_fails_other_calls() {
    const SHORT: Duration = Duration::from_secs(3);
    on_nodes(1, async |nodes, zraft| {
        let patient = zraft.create::<KvApi>("kv", KV).await?;
        let hasty = zraft.with_timeout(SHORT);
        let kv = loop {
            match hasty.cluster::<KvApi>("kv").await {
                // The machine is busy.
                Err(error) if error.kind() == ErrorKind::Unavailable => {}
                opened => break opened?,
            }
        };
        let mut leaders = kv.follow_key("office");
        assert_eq!(next(&mut leaders).await?, None);

        nodes.stop(0).await;
        let outage = async {
            assert_eq!(kind(kv.get("late").await), ErrorKind::Unavailable);
            assert_eq!(kind(kv.put("late", "").await), ErrorKind::Unavailable);
            nodes.restart(0).await
        };
        let (lease, leader, ()) = tokio::try_join!(kv.campaign("office", "me", MAX_WAIT), next(&mut leaders), outage)?;
        assert_eq!(leader.unwrap().value, b"me");
        assert_eq!(patient.get("office").await?.unwrap().index, lease.token());
        assert_eq!(patient.get("late").await?, None);
        Ok(())
    });
}

#[test]
fn a_service_is_called_by_name_and_through_its_generated_client() {
    on_nodes(1, async |_nodes, zraft| {
        let mistaken = zraft.create::<Counter>("seats", SEATS).await.unwrap_err();
        assert_eq!((mistaken.kind(), mistaken.may_be_applied()), (ErrorKind::WrongApi, true));
        let seats = zraft.cluster::<ServiceApi>("seats").await?;

        let refused = seats.call::<Value>("hold", ("concert", 101)).await.unwrap_err();
        assert_eq!(refused.returned::<String>().unwrap(), "100 seats are free");
        let ticket: Value = seats.call_once("order-17", "hold", ("concert", 2)).await?;
        assert_eq!(seats.call_once::<Value>("order-17", "hold", ("concert", 2)).await?, ticket);
        seats.call::<()>("confirm", (&ticket["id"],)).await?;
        assert_eq!(seats.query::<u32>("sold", ("concert",)).await?, 2);
        assert_eq!(kind(seats.query::<bool>("sold", ("concert",)).await), ErrorKind::WrongApi);

        let generated = SeatsClient::new(seats.light_session()).await?;
        let mut streams =
            [seats.live("present", ("concert",)).await?, seats.subscribe(generated.present("concert")).await?];
        let visitor = seats.session(MAX_WORK).await?;
        visitor.call_ephemeral::<()>("here", ("concert",)).await?;
        for present in &mut streams {
            assert_eq!(next(present).await?, 1);
        }
        visitor.close().await?;
        for present in &mut streams {
            assert_eq!(next(present).await?, 0);
        }
        assert_eq!(kind(visitor.call::<()>("set-capacity", ("concert", 9)).await), ErrorKind::SessionEnded);
        Ok(())
    });
}

#[test]
fn events_continue_after_a_restart() {
    const TICKER: &[u8] = include_bytes!("../components/ticker.wasm");
    /// A put that emits an event: its tag, a key of eight bytes, and a value.
    const EMIT: &str = "\x01some keyvalue";
    on_nodes(1, async |nodes, zraft| {
        let ticker = zraft.create::<JsonApi<(), (), ()>>("ticker", TICKER).await?;
        let misspelled = ticker.events("tiks", Start::Now).await.unwrap_err();
        assert_eq!(misspelled.kind(), ErrorKind::NotFound);
        assert!(misspelled.to_string().contains("'tiks'"), "{misspelled}");
        let mut ticks = ticker.events("ticks", Start::Now).await?;
        let writer = ticker.light_session().with_request_ids();

        let before = ticks.cursor();
        let first = writer.write(EMIT).await?.index;
        assert_eq!(next(&mut ticks).await?.index, first);
        assert!(ticks.cursor().index() >= first);
        assert_eq!(next(&mut ticker.events("ticks", Start::After(before)).await?).await?.index, first);

        nodes.restart(0).await?;
        assert_eq!(writer.write(EMIT).await?.index, next(&mut ticks).await?.index);
        Ok(())
    });
}

#[test]
fn a_handle_upgrades_its_cluster_and_keeps_working() {
    on_nodes(1, async |_nodes, zraft| {
        let counter = zraft.create::<Counter>("counter", COUNTER).await?;
        counter.write(&7).await?;
        let next_build = zraft_test_support::accounts::next_build(COUNTER);

        let of_user = zraft.as_user("ann", Claims::default()).cluster::<Counter>("counter").await?;
        assert_eq!(kind(of_user.upgrade(next_build.clone()).await), ErrorKind::InvalidInput);
        counter.upgrade(b"no component".as_slice()).await.unwrap_err();

        counter.upgrade(next_build.clone()).await?;
        assert_eq!(counter.admin().upgrade(next_build.into(), None, MAX_WORK).await?, None, "it runs that build");
        assert_eq!(counter.write(&1).await?, 8);
        Ok(())
    });
}
