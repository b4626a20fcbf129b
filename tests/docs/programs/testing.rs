use super::tally_api;

#[ignore = "needs the backend that its page builds"]
#[tokio::test]
async fn the_sum_survives_its_leader() -> zraft::Result<()> {
    use tally_api::{CounterApi, add};

    let nodes = zraft::testing::TestNodes::start(3).await?;
    let zraft = nodes.connect().await?;
    let tally = zraft.create::<CounterApi>("tally", std::fs::read("../tally/backend.wasm")?).await?;
    tally.call(add(5)).await?;

    let leader = nodes.leader("tally").await?;
    nodes.stop(leader).await;
    assert_eq!(tally.call(add(2)).await?, 7);
    nodes.restart(leader).await?;

    let ann = zraft.as_user("ann", zraft::Claims::default());
    assert_eq!(ann.cluster::<CounterApi>("tally").await?.call(add(1)).await?, 8);
    Ok(())
}
