//! A client of the order book. `docs/backends/tutorial.md` explains it.

use std::time::Duration;

use book_api::{BookApi, Side, Trade, place, top};
use zraft::{Result, Start};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let book = zraft.cluster::<BookApi>("book").await?;

    // A screen follows the best prices.
    let mut tops = book.follow(top());
    let mut next_top = async || tops.next().await.expect("updates end only after an error");
    println!("at first:   {:?}", next_top().await?);

    // This offer lasts as long as its session.
    let session = book.session(Duration::from_secs(10)).await?;
    session.call(place(Side::Sell, 101, 10, None)).await?;
    println!("offered:    {:?}", next_top().await?);
    session.close().await?;
    println!("withdrawn:  {:?}", next_top().await?);

    // This purchase runs exactly once, even if the leader fails.
    let placed = book.call(place(Side::Buy, 105, 1, None)).await?;
    println!("bought:     {placed:?}");

    let mut trades = book.events("trades", Start::Oldest).await?;
    if let Some(entry) = trades.next().await {
        println!("published:  {:?}", entry?.json::<Trade>()?);
    }
    Ok(())
}
