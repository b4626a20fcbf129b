//! Writes, reads and follows keys, and lets an ephemeral key end with its session.
//!
//! Run it with `cargo run --example kv`.

use std::time::Duration;

use zraft::testing::TestNodes;
use zraft::{KvApi, Result, bundled};

#[tokio::main]
async fn main() -> Result<()> {
    // With nodes of your own, `zraft::connect_from_env()` replaces these two lines.
    let nodes = TestNodes::start(3).await?;
    let zraft = nodes.connect().await?;
    let kv = zraft.create::<KvApi>("app", bundled::KV).await?;

    // A read sees every write that was acknowledged before it.
    kv.put("greeting", "hello").await?;
    let greeting = kv.get("greeting").await?.expect("the key was written");
    assert_eq!(greeting.value, b"hello");
    println!("the greeting was written at index {}", greeting.index);

    // An ephemeral key lasts as long as its session, so it can show that a worker is alive.
    let worker = kv.session(Duration::from_secs(30)).await?;
    worker.put_ephemeral("workers/1", "idle").await?;

    // A stream of updates begins with the current value.
    let mut updates = kv.follow_key("workers/1");
    let entry = updates.next().await.expect("the stream is open")?;
    assert!(entry.is_some());
    println!("the worker is online");

    // If the worker crashed instead, its key would be deleted after the session's timeout.
    worker.close().await?;
    let entry = updates.next().await.expect("the stream is open")?;
    assert!(entry.is_none());
    println!("the worker has left");
    Ok(())
}
