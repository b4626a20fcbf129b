//! A program that uses the whole front. It is only compiled, to count its functions. Its futures must be `Send`.

use std::time::Duration;

use zraft::client::KvExpected;
use zraft::client::generated::Caller;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, Error, JsonApi, KvApi, LockApi, Result, ServiceApi, Start, Zraft};

type Tally = JsonApi<i64, (), i64>;

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    if let Err(error) = assert_send(run()).await {
        report(&error);
    }
}

fn assert_send<T: Send>(value: T) -> T {
    value
}

fn assert_sync<T: Sync>(value: T) -> T {
    value
}

async fn run() -> Result<()> {
    let zraft = connect().await?;
    let tally = create(&zraft).await?;
    backend(tally.clone()).await?;
    session(&tally).await?;
    events(&tally).await?;
    kv(zraft.cluster("kv").await?).await?;
    locks(zraft.cluster("locks").await?).await?;
    service(zraft.cluster("seats").await?).await?;
    zraft.delete_cluster("tally").await
}

async fn connect() -> Result<Zraft> {
    let credentials = Credentials::load(&TlsFiles::in_folder("certs".as_ref(), "alice"))?;
    let given = zraft::connect("127.0.0.1:7400", credentials).await?;
    let from_env = zraft::connect_from_env().await?;
    println!("{:?}", given.clone());
    Ok(Zraft::new(given.client().clone(), from_env.nodes().clone()).with_timeout(TIMEOUT).with_replicas(3))
}

async fn create(zraft: &Zraft) -> Result<Cluster<Tally>> {
    let create = zraft.create("tally", std::fs::read("backend.wasm")?).if_absent().config("{}").replicas(3);
    println!("{create:?}");
    create.settings(Default::default()).access(Default::default()).await
}

async fn backend(tally: Cluster<Tally>) -> Result<()> {
    println!("{tally:?} {} {:?}", tally.name(), tally.peers());
    tally.write(&1).await?;
    tally.write_indexed(&1).await?;
    tally.write_once("id", &1).await?;
    tally.read(&()).await?;
    tally.admin().members().await?;

    let (_, trigger) = tally.watch(&()).await?;
    let mut sums = tally.follow(&());
    println!("{trigger:?} {sums:?}");
    trigger.await;
    sums.next().await;
    Ok(())
}

async fn session(tally: &Cluster<Tally>) -> Result<()> {
    let session = tally.session(TIMEOUT).await?;
    println!("{:?} {} {} {}", session.clone(), session.id(), session.raw().id(), session.is_suspended());
    assert_sync(session.write(&1)).await?;
    session.write_ephemeral(&1).await?;
    assert_sync(session.read(&())).await?;
    session.watch(&()).await?.1.await;
    session.follow(&()).next().await;
    session.states().next().await;
    assert_sync(session.suspended()).await;
    session.close().await
}

async fn events(tally: &Cluster<Tally>) -> Result<()> {
    let mut events = tally.events("sums", Start::Now).await?;
    while let Some(entry) = events.next().await {
        println!("{:?} {}", entry?.json::<i64>(), events.cursor());
    }
    Ok(())
}

async fn kv(kv: Cluster<KvApi>) -> Result<()> {
    kv.put("key", "value").await?;
    kv.get("key").await?;
    kv.delete("key").await?;
    kv.compare_and_set("key", KvExpected::Absent, None).await?;
    kv.page("keys/", None, 10).await?;
    kv.follow_key("key").next().await;
    kv.follow_prefix("keys/", 10).next().await;
    kv.session(TIMEOUT).await?.put_ephemeral("key", "value").await?;
    kv.campaign("leader", "me", TIMEOUT).await?.lost().await;
    Ok(())
}

async fn locks(locks: Cluster<LockApi>) -> Result<()> {
    locks.try_acquire("door", TIMEOUT).await?;
    let lease = locks.acquire("door", TIMEOUT).await?;
    println!("{lease:?} {} {}", lease.token(), lease.is_held());
    Ok(assert_sync(lease.release()).await?)
}

async fn service(seats: Cluster<ServiceApi>) -> Result<()> {
    seats.call::<u64>("hold", ("concert", 2)).await?;
    seats.call_once::<u64>("id", "hold", ("concert", 2)).await?;
    seats.query::<u32>("free", ("concert",)).await?;
    seats.live::<u32>("free", ("concert",)).await?.next().await;

    let session = seats.session(TIMEOUT).await?;
    session.call::<u64>("hold", ("concert", 2)).await?;
    session.call_ephemeral::<u64>("hold", ("concert", 2)).await?;

    // What a generated client does.
    let caller = Caller::new(seats.light_session()).await?;
    let total = || caller.query::<u32, String>("total", Default::default());
    caller.in_session(session.raw()).command::<u32, String>("reset", Default::default()).await?;
    total().await?;
    seats.subscribe(total()).await?.next().await;
    Ok(())
}

fn report(error: &Error) {
    println!("{error} {:?} {:?} {}", error.clone(), error.kind(), error.may_be_applied());
    println!("{:?} {:?}", error.returned::<String>(), error.refusal());
}
