use std::time::Duration;

use serde_json::json;
use zraft::client::generated::FunctionError;
use zraft::client::{Api, Client, Election, Json, Kv, KvSession, LightSession, Locks, Notice, Service, Session, Typed};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::PeerId;

mod seats;
use seats::SeatsClient;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let credentials = Credentials::load(&TlsFiles::in_folder("zraft-dev/certs".as_ref(), "alice"))?;
    let client = Client::new(credentials)?;
    read_and_write(&client).await?;
    write_once(&client).await?;
    watch_workers(&client).await?;
    follow_config(&client).await?;
    open_the_door(&client).await?;
    lead(&client).await?;
    count(&client).await?;
    hold_seats(&client).await?;
    be_present(&client).await?;
    let admin = Credentials::load(&TlsFiles::in_folder("zraft-dev/certs".as_ref(), "admin"))?;
    ask_as_clerk(&Client::new(admin)?).await
}

fn peers(cluster: &str) -> Result<Vec<PeerId>> {
    Ok(vec![format!("{cluster}@127.0.0.1:7400").parse()?, format!("{cluster}@127.0.0.1:7401").parse()?])
}

async fn read_and_write(client: &Client) -> Result<()> {
    let kv = Kv::new(LightSession::new(client.clone(), peers("kv")?));
    kv.put("greeting", "hello").await?;
    let entry = kv.get("greeting").await?.ok_or("the key is missing")?;
    assert_eq!(entry.value, b"hello");
    Ok(())
}

async fn write_once(client: &Client) -> Result<()> {
    let counter = LightSession::new(client.clone(), peers("counter")?);
    let first = counter.write_once("order-17", "5").await?;
    let retry = counter.write_once("order-17", "5").await?;
    assert_eq!(retry.reply, first.reply);
    Ok(())
}

async fn watch_workers(client: &Client) -> Result<()> {
    let (session, mut notices) = Session::connect(client.clone(), peers("kv")?, Duration::from_secs(10)).await?;
    let kv = KvSession::new(session);
    let mut workers = kv.watch_prefix("workers/", 100).await?;
    kv.put_ephemeral("workers/ann", "idle").await?;

    while workers.page.entries.is_empty() {
        match notices.next().await.ok_or("the session is gone")? {
            // A trigger fires once. Reading again arms the next one.
            Notice::Fired { .. } => workers = kv.watch_prefix("workers/", 100).await?,
            Notice::Suspended => println!("the session might have expired: stop relying on its keys"),
            Notice::Resumed => println!("the session was alive all along"),
            Notice::Ended(ending) => return Err(format!("the session {ending}").into()),
        }
    }
    assert_eq!(workers.page.entries[0].key, b"workers/ann");
    Ok(kv.session().close().await?)
}

async fn follow_config(client: &Client) -> Result<()> {
    let (session, _) = Session::connect(client.clone(), peers("kv")?, Duration::from_secs(10)).await?;
    let kv = KvSession::new(session);
    let mut config = kv.follow("config");
    assert_eq!(config.next().await?.value, None);

    kv.put("config", "fast").await?;
    assert_eq!(config.next().await?.value.ok_or("the key is missing")?.value, b"fast");
    Ok(kv.session().close().await?)
}

async fn open_the_door(client: &Client) -> Result<()> {
    let lease = Locks::new(client.clone(), peers("lock")?).acquire("door").await?;
    let work = async { println!("the door opens for token {}", lease.token()) };
    tokio::select! {
        () = work => Ok(lease.release().await?),
        () = lease.lost() => Err("another client may have the door".into()),
    }
}

async fn lead(client: &Client) -> Result<()> {
    let leadership = Election::new(client.clone(), peers("kv")?, "scheduler").campaign("10.0.0.7:8080").await?;
    let kv = Kv::new(LightSession::new(client.clone(), peers("kv")?));
    assert_eq!(kv.get("scheduler").await?.ok_or("there is no leader")?.value, b"10.0.0.7:8080");
    Ok(leadership.release().await?)
}

enum Counter {}

impl Api for Counter {
    type Codec = Json;
    type Command = i64;
    type Query = ();
    type Reply = i64;
}

async fn count(client: &Client) -> Result<()> {
    let counter = Typed::<Counter, _>::new(LightSession::new(client.clone(), peers("counter")?));
    let before = counter.query(&()).await?;
    assert_eq!(counter.apply(&37).await?.value, before + 37);
    Ok(())
}

async fn hold_seats(client: &Client) -> Result<()> {
    let seats = SeatsClient::new(LightSession::new(client.clone(), peers("seats")?)).await?;
    let mut sold = seats.sold("rustconf").live().await?;
    assert_eq!(sold.next().await?.value, 0);

    let ticket = seats.hold("rustconf", 2).await?.value;
    println!("ticket {} is held until {}", ticket.id, ticket.until_ms);
    seats.confirm(ticket.id).request_id("payment-4711").await?;
    assert_eq!(sold.next().await?.value, 2);

    match seats.hold("rustconf", 1000).await {
        Err(FunctionError::Returned(reason)) => assert_eq!(reason, "98 seats are free"),
        other => panic!("expected the function's error, got {other:?}"),
    }
    Ok(())
}

async fn be_present(client: &Client) -> Result<()> {
    let seats = SeatsClient::new(LightSession::new(client.clone(), peers("seats")?)).await?;
    let (session, _) = Session::connect(client.clone(), peers("seats")?, Duration::from_secs(10)).await?;
    seats.in_session(&session).here("rustconf").await?;
    assert_eq!(seats.present("rustconf").await?, 1);

    session.close().await?;
    assert_eq!(seats.present("rustconf").await?, 0);
    Ok(())
}

async fn ask_as_clerk(admin: &Client) -> Result<()> {
    let mut claims = zraft::access::Claims::default();
    claims.add("role", &json!("clerk"));
    let seats = Service::new(LightSession::new(admin.as_user("login#ann", claims), peers("seats")?)).await?;
    match seats.query("free", &json!(["rustconf"])).await {
        Ok(free) => println!("{free} seats are free"),
        Err(error) if error.refusal().is_some() => println!("not for clerks: {error}"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
