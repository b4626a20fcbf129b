mod seats;

use seats::SeatsClient;
use tally_api::{CounterApi, add, sum};
use zraft::{CallError, Cluster, KvApi, ServiceApi, Zraft};

#[tokio::main(flavor = "current_thread")]
async fn main() -> zraft::Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let counter = zraft.cluster::<CounterApi>("tally").await?;

    assert_eq!(counter.call(add(5)).await?, 5);
    assert_eq!(counter.call(sum()).await?, 5);

    create(&zraft).await?;
    follow(&counter).await?;
    handle_errors(&counter).await?;
    call_a_service(&zraft).await?;
    Ok(())
}

async fn create(zraft: &Zraft) -> zraft::Result<()> {
    let config = zraft.create::<KvApi>("config", zraft::bundled::KV).if_absent().await?;
    config.put("mode", "fast").await?;
    assert!(config.get("mode").await?.is_some());
    Ok(())
}

async fn follow(counter: &Cluster<CounterApi>) -> zraft::Result<()> {
    let mut sums = counter.follow(sum());
    while let Some(sum) = sums.next().await {
        if sum? >= 8 {
            break;
        }
        counter.call(add(1)).await?;
    }
    assert_eq!(counter.call(sum()).await?, 8);
    Ok(())
}

async fn handle_errors(counter: &Cluster<CounterApi>) -> zraft::Result<()> {
    match counter.call(add(i64::MAX)).await {
        Ok(sum) => println!("the sum is {sum}"),
        Err(CallError::Returned(error)) => println!("the backend says no: {error}"),
        Err(error) if error.may_be_applied() => println!("do not send it again: {error}"),
        Err(error) => return Err(error.into()),
    }

    let first = counter.call_once("order-17", add(5)).await?;
    let retry = counter.call_once("order-17", add(5)).await?;
    assert_eq!(retry, first);
    assert_eq!(counter.call(sum()).await?, 13);
    Ok(())
}

async fn call_a_service(zraft: &Zraft) -> zraft::Result<()> {
    let cluster = zraft.cluster::<ServiceApi>("seats").await?;
    let free: u32 = cluster.query("free", ("rustconf",)).await?;
    assert_eq!(free, 100);

    let seats = SeatsClient::new(cluster.light_session()).await?;
    let ticket = seats.hold("rustconf", 2).await?.value;
    seats.confirm(ticket.id).request_id("payment-4711").await?;

    let mut sold = cluster.subscribe(seats.sold("rustconf")).await?;
    assert_eq!(sold.next().await.transpose()?, Some(2));

    let session = cluster.session(std::time::Duration::from_secs(10)).await?;
    seats.in_session(session.raw()).here("rustconf").await?;
    assert_eq!(seats.present("rustconf").await?, 1);
    session.close().await?;
    assert_eq!(seats.present("rustconf").await?, 0);
    Ok(())
}
