use tally_api::{CounterApi, add, sum};

#[tokio::main(flavor = "current_thread")]
async fn main() -> zraft::Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let tally = zraft.create::<CounterApi>("tally", std::fs::read("../tally/backend.wasm")?).if_absent().await?;

    let mut sums = tally.follow(sum()); // the current answer, and then each new one
    while sums.next().await.transpose()?.is_some_and(|sum| sum < 15) {
        println!("{}", tally.call(add(5)).await?); // runs exactly once, even if the leader fails
    }
    Ok(())
}
