//! A client of the order book. `docs/tutorial-backend.md` explains it.

use std::time::Duration;

use book::api::{Command, Question, Reply, Side, Trade};
use zraft::client::{Api, Client, Codec, Json, LightSession, Session, Start, Typed};
use zraft::transport::{Credentials, TlsFiles};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

enum Book {}

impl Api for Book {
    type Codec = Json;
    type Command = Command;
    type Query = Question;
    type Reply = Reply;
}

fn client(name: &str) -> Result<Client> {
    let certs = std::env::var("ZRAFT_CERTS")?;
    Ok(Client::new(Credentials::load(&TlsFiles::in_folder(certs.as_ref(), name))?)?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let peers = vec!["book@127.0.0.1:7400".parse()?, "book@127.0.0.1:7401".parse()?];
    let timeout = Duration::from_secs(10);

    // A screen follows the best prices.
    let (session, _) = Session::connect(client("bob")?, peers.clone(), timeout).await?;
    let screen = Typed::<Book, _>::new(session);
    let mut top = screen.follow(&Question::Top)?;
    println!("at first:     {:?}", top.next().await?.value);

    // Ann's offer lasts as long as her session.
    let (session, _) = Session::connect(client("ann")?, peers.clone(), timeout).await?;
    let ann = Typed::<Book, _>::new(session);
    ann.apply_ephemeral(&Command::Place { side: Side::Sell, price: 101, size: 10, ttl_ms: None }).await?;
    println!("ann offers:   {:?}", top.next().await?.value);

    // Bob needs no session. His order runs exactly once, even if the leader fails.
    let bob = Typed::<Book, _>::new(LightSession::new(client("bob")?, peers));
    let placed = bob.apply(&Command::Place { side: Side::Buy, price: 101, size: 4, ttl_ms: None }).await?;
    println!("bob buys:     {:?}", placed.value);

    ann.session().close().await?;
    println!("ann has left: {:?}", top.next().await?.value);

    bob.apply(&Command::Place { side: Side::Buy, price: 99, size: 1, ttl_ms: Some(3000) }).await?;
    println!("bob bids:     {:?}", top.next().await?.value);
    println!("it expires:   {:?}", top.next().await?.value);

    // The cluster has kept Bob's trade.
    let mut trades = bob.session().events("trades", Start::Oldest).await?;
    for event in trades.next().await?.events {
        println!("it traded:    {:?}", Json::decode::<Trade>(&event)?);
    }
    Ok(screen.session().close().await?)
}
