use std::time::Duration;

use zraft::{KvApi, LockApi, Result};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let locks = zraft.cluster::<LockApi>("lock").await?;

    let lease = locks.acquire("report", Duration::from_secs(10)).await?;
    tokio::select! {
        () = write_report(lease.token()) => lease.release().await?,
        () = lease.lost() => println!("another process may hold the lock now"),
    }
    assert!(locks.try_acquire("report", Duration::from_secs(10)).await?.is_some());

    let kv = zraft.cluster::<KvApi>("kv").await?;
    loop {
        let lease = kv.campaign("scheduler", "10.0.0.7:8080", Duration::from_secs(10)).await?;
        tokio::select! {
            () = run_scheduler(lease.token()) => break lease.release().await?,
            () = lease.lost() => println!("no longer the leader, so campaigning again"),
        }
    }
    assert!(kv.get("scheduler").await?.is_none());
    Ok(())
}

async fn write_report(token: u64) {
    println!("writing the report with token {token}");
}

async fn run_scheduler(token: u64) {
    println!("scheduling with token {token}");
}
