//! Stops the leader in the middle of a series of writes. Each write still runs exactly once.
//!
//! Run it with `cargo run --example failover`.

use zraft::testing::TestNodes;
use zraft::{JsonApi, Result, bundled};

/// A command adds a number, and a query has no content. Both return the sum.
type Counter = JsonApi<i64, (), i64>;

#[tokio::main]
async fn main() -> Result<()> {
    let nodes = TestNodes::start(3).await?;
    let zraft = nodes.connect().await?;
    let counter = zraft.create::<Counter>("counter", bundled::COUNTER).await?;
    assert_eq!(counter.write(&1).await?, 1);

    // The client finds the new leader and resends the write. The cluster recognizes a write that has already run.
    let leader = nodes.leader("counter").await?;
    let (sum, ()) = tokio::join!(counter.write(&1), nodes.stop(leader));
    assert_eq!(sum?, 2);
    assert_eq!(counter.write(&1).await?, 3);

    let successor = nodes.leader("counter").await?;
    assert_ne!(successor, leader);
    println!("node {leader} has stopped, and node {successor} has taken over");

    // Any two of the three nodes are a majority.
    nodes.restart(leader).await?;
    nodes.stop(successor).await;
    assert_eq!(counter.read(&()).await?, 3);
    println!("node {leader} is back, node {successor} has stopped, and the sum is still 3");
    Ok(())
}
