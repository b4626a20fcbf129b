#[ignore = "needs the backend that its page builds"]
#[tokio::test]
async fn the_sum_survives_its_leader() -> zraft::Result<()> {
    type Tally = zraft::JsonApi<i64, (), i64>;

    let nodes = zraft::testing::TestNodes::start(3).await?;
    let zraft = nodes.connect().await?;
    let tally = zraft.create::<Tally>("tally", std::fs::read("../tally/backend.wasm")?).await?;
    tally.write(&5).await?;

    let leader = nodes.leader("tally").await?;
    nodes.stop(leader).await;
    assert_eq!(tally.write(&2).await?, 7);
    nodes.restart(leader).await?;

    let ann = zraft::Zraft::new(zraft.client().as_user("ann", Default::default()), zraft.nodes().clone());
    assert_eq!(ann.cluster::<Tally>("tally").await?.write(&1).await?, 8);
    Ok(())
}
