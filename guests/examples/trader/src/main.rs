//! A client of the order book. `docs/backends/tutorial.md` explains it.

use std::time::Duration;

use book_api::{Command, Question, Reply, Side, Trade};
use zraft::{JsonApi, Result, Start};

type Book = JsonApi<Command, Question, Reply>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let book = zraft.cluster::<Book>("book").await?;

    // A screen follows the best prices.
    let mut top = book.follow(&Question::Top);
    let mut next_top = async || top.next().await.expect("updates end only after an error");
    println!("at first:   {:?}", next_top().await?);

    // This offer lasts as long as its session.
    let session = book.session(Duration::from_secs(10)).await?;
    session.write_ephemeral(&Command::Place { side: Side::Sell, price: 101, size: 10, ttl_ms: None }).await?;
    println!("offered:    {:?}", next_top().await?);
    session.close().await?;
    println!("withdrawn:  {:?}", next_top().await?);

    // This purchase runs exactly once, even if the leader fails.
    let placed = book.write(&Command::Place { side: Side::Buy, price: 105, size: 1, ttl_ms: None }).await?;
    println!("bought:     {placed:?}");

    let mut trades = book.events("trades", Start::Oldest).await?;
    if let Some(entry) = trades.next().await {
        println!("published:  {:?}", entry?.json::<Trade>()?);
    }
    Ok(())
}
