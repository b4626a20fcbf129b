//! Locks and elections that wait through outages.

use std::time::Duration;

use crate::client::boxed::{BoxFuture, SyncFuture};
use crate::client::front::target::{BACKOFF, Target};
use crate::client::front::{Cluster, KvApi, LockApi, Result};
use crate::client::{Election, Lease, LeaseError, Locks};

/// Fair locks with fencing tokens. A holder that has crashed, or cannot reach the cluster, keeps its lock for `ttl`.
impl Cluster<LockApi> {
    /// Waits until the lock is granted, in the order of the requests, and through outages of any length. Dropping the
    /// future leaves the queue.
    ///
    /// ```no_run
    /// # async fn open_the_door(token: u64) {}
    /// # async fn example(locks: zraft::Cluster<zraft::LockApi>) -> zraft::Result<()> {
    /// let lease = locks.acquire("door", std::time::Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     () = open_the_door(lease.token()) => lease.release().await?,
    ///     () = lease.lost() => println!("another client may have the door now"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn acquire(&self, name: &str, ttl: Duration) -> Result<Lease> {
        self.acquire_boxed(name, ttl).await
    }

    #[inline(never)]
    fn acquire_boxed<'a>(&'a self, name: &'a str, ttl: Duration) -> BoxFuture<'a, Result<Lease>> {
        Box::pin(async move {
            let locks = self.locks(ttl);
            contend(&self.untyped.target, || locks.acquire(name)).await
        })
    }

    /// Acquires the lock if it is free.
    pub async fn try_acquire(&self, name: &str, ttl: Duration) -> Result<Option<Lease>> {
        self.try_acquire_boxed(name, ttl).await
    }

    #[inline(never)]
    fn try_acquire_boxed<'a>(&'a self, name: &'a str, ttl: Duration) -> SyncFuture<'a, Result<Option<Lease>>> {
        Box::pin(async move { Ok(self.untyped.target.in_time(self.locks(ttl).try_acquire(name)).await?) })
    }

    fn locks(&self, ttl: Duration) -> Locks {
        let Target { client, peers, options, .. } = &*self.untyped.target;
        Locks::new(client.clone(), peers.clone()).with_timeout(ttl).with_options(*options)
    }
}

/// Leader elections among your programs.
impl Cluster<KvApi> {
    /// Waits until this program is the leader, through outages of any length. Dropping the future withdraws. A leader
    /// that has crashed, or cannot reach the cluster, stays in office for `ttl`.
    ///
    /// The leader has an ephemeral entry with this key and value, so others find it with
    /// [`follow_key`](Self::follow_key). The entry's index is the fencing token. Deleting the entry deposes the leader.
    ///
    /// ```no_run
    /// # async fn run_the_scheduler(token: u64) {}
    /// # async fn example(kv: zraft::Cluster<zraft::KvApi>) -> zraft::Result<()> {
    /// loop {
    ///     let leadership = kv.campaign("scheduler", "10.0.0.7:8080", std::time::Duration::from_secs(10)).await?;
    ///     tokio::select! {
    ///         () = run_the_scheduler(leadership.token()) => {}
    ///         () = leadership.lost() => {}
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn campaign(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, ttl: Duration) -> Result<Lease> {
        self.campaign_boxed(key.into(), value.into(), ttl).await
    }

    #[inline(never)]
    fn campaign_boxed(&self, key: Vec<u8>, value: Vec<u8>, ttl: Duration) -> BoxFuture<'_, Result<Lease>> {
        Box::pin(async move {
            let Target { client, peers, options, .. } = &*self.untyped.target;
            let election = Election::new(client.clone(), peers.clone(), key).with_timeout(ttl).with_options(*options);
            contend(&self.untyped.target, || election.campaign(value.clone())).await
        })
    }
}

/// Each attempt has a session of its own, so whatever a failed one has written ends with it.
async fn contend<F>(target: &Target, attempt: impl Fn() -> F) -> Result<Lease>
where
    F: Future<Output = Result<Lease, LeaseError>>,
{
    let mut backoff = BACKOFF;
    loop {
        let result = tokio::select! {
            result = attempt() => result,
            error = target.deleted() => return Err(error),
        };
        match result {
            Ok(lease) => return Ok(lease),
            Err(error) => target.wait_out(error.into(), &mut backoff).await?,
        }
    }
}
