use zraft::{JsonApi, Result};

type Tally = JsonApi<i64, (), i64>; // the types of a command, a query and a reply

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let tally = zraft.create::<Tally>("tally", std::fs::read("../tally/backend.wasm")?).if_absent().await?;

    let (before, trigger) = tally.watch(&()).await?; // reads the sum, and arms a trigger
    tally.write(&5).await?; // runs exactly once, even if the leader fails
    println!("the trigger has fired: {}", trigger.await);
    assert_eq!(tally.read(&()).await?, before + 5);
    Ok(())
}
