use std::time::Duration;
use zraft::client::{Client, KvSession, Session};
use zraft::transport::{Credentials, TlsFiles};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(Credentials::load(&TlsFiles::in_folder("zraft-dev/certs".as_ref(), "admin"))?)?;
    let peers = vec!["app@127.0.0.1:7400".parse()?, "app@127.0.0.1:7401".parse()?];
    let (worker, _) = Session::connect(client.clone(), peers.clone(), Duration::from_secs(10)).await?;
    let (monitor, mut notices) = Session::connect(client, peers, Duration::from_secs(10)).await?;
    let (worker, monitor) = (KvSession::new(worker), KvSession::new(monitor));

    worker.put_ephemeral("workers/ann", "idle").await?; // lives as long as the worker's session
    assert!(monitor.watch("workers/ann").await?.entry.is_some()); // reads the key and arms a trigger
    worker.session().close().await?; // a crash has the same effect, ten seconds later
    notices.next().await; // the trigger fires
    assert!(monitor.get("workers/ann").await?.is_none());
    Ok(())
}
