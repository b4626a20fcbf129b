use std::time::Duration;

use zraft::{ClusterSession, JsonApi, KvApi, Result};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let kv = zraft.cluster::<KvApi>("kv").await?;

    let worker = kv.session(Duration::from_secs(10)).await?;
    worker.put_ephemeral("workers/ann", "idle").await?;
    assert!(kv.get("workers/ann").await?.is_some());

    worker.close().await?; // a crash has the same effect, ten seconds later
    assert!(kv.get("workers/ann").await?.is_none());

    let counter = zraft.cluster::<JsonApi<i64, (), i64>>("counter").await?;
    let (sum, trigger) = counter.watch(&()).await?;
    counter.write(&1).await?;
    println!("the sum may no longer be {sum}: {}", trigger.await);

    let worker = kv.session(Duration::from_secs(10)).await?;
    supervise(&worker, async {}).await;
    worker.close().await
}

async fn supervise(worker: &ClusterSession<KvApi>, job: impl Future<Output = ()>) {
    tokio::select! {
        () = job => println!("the job is done"),
        () = worker.suspended() => println!("stopping, since another worker may get this job"),
    }
}
