//! How to reach one cluster, and how to wait while it is unavailable.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Error, ErrorKind, Result};
use crate::client::admin::cluster_admin::no_such_peer;
use crate::client::boxed::BoxFuture;
use crate::client::deadline::{self, with_deadline};
use crate::client::fleet::{FleetAdmin, FleetError, Nodes};
use crate::client::session::{ScopedSession, SessionStatus};
use crate::client::{Client, ClusterAdmin, Ending, LightSession, Session, SessionOptions};
use crate::transport::Backoff;
use crate::types::PeerId;

/// The pauses between the attempts of all calls that wait for a cluster.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// How long the nodes may take to say why a cluster is unavailable.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);

/// A session that no node has served for this long is in an outage, and not in a failover.
pub(super) const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// How often a caller without a deadline checks that the cluster still exists.
const EXISTENCE_INTERVAL: Duration = Duration::from_secs(10);

/// Who has asked for a session.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    Application,
    /// A handle, which replaces its [implicit session](super::implicit_session) when that has expired.
    Handle,
}

/// A cluster, by its name.
pub(super) struct Target {
    pub(super) name: String,
    pub(super) client: Client,
    /// The name on each given node. The client learns the members from there, and follows them.
    pub(super) peers: Vec<PeerId>,
    pub(super) options: SessionOptions,
    fleet: FleetAdmin,
}

impl Target {
    pub(super) fn new(client: Client, nodes: &Nodes, name: &str, options: SessionOptions) -> Result<Self> {
        let peers = nodes.peers(name).map_err(FleetError::from)?;
        Ok(Self { name: name.to_owned(), fleet: client.fleet(nodes.clone()), client, peers, options })
    }

    pub(super) fn light_session(&self) -> LightSession {
        LightSession::with_options(self.client.clone(), self.peers.clone(), self.options)
    }

    pub(super) fn admin(&self) -> ClusterAdmin {
        self.client.admin(self.peers.clone())
    }

    /// The deadline of a call that begins now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.options.request_timeout
    }

    /// Gives all steps of a call one deadline.
    pub(super) fn in_time<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        with_deadline(self.deadline(), call)
    }

    /// Opens a session whose notices are discarded. Like a read, this waits for nodes that are restarting.
    pub(super) async fn open_session(
        self: Arc<Self>,
        owner: Owner,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<ScopedSession> {
        let attempt = || async {
            let (client, peers) = (self.client.clone(), self.peers.clone());
            let opened = match owner {
                Owner::Application => Session::connect_with(client, peers, timeout, self.options).await,
                Owner::Handle => Session::connect_replaceable(client, peers, timeout, self.options).await,
            };
            match opened {
                Ok((session, _)) => Ok(ScopedSession::new(session)),
                Err(failure) => Err(self.diagnose(Error::of_read(failure)).await),
            }
        };
        let session = with_deadline(deadline, retry_until(deadline, attempt)).await?;
        tokio::spawn(self.end_with_cluster(session.handle()));
        Ok(session)
    }

    /// Ends a session once its cluster is deleted. By itself, it would look for a leader forever.
    async fn end_with_cluster(self: Arc<Self>, session: Session) {
        let mut status = session.status();
        let deleted = async {
            loop {
                session.unreachable_for(OUTAGE_AFTER).await;
                if self.is_deleted().await {
                    return;
                }
            }
        };
        tokio::select! {
            () = deleted => session.abandon(Ending::Refused(no_such_peer(&self.peers[0]))),
            _ = status.wait_for(SessionStatus::has_ended) => {}
        }
    }

    /// Waits until the cluster is deleted, and returns the error for that.
    pub(super) async fn deleted(&self) -> Error {
        loop {
            sleep(EXISTENCE_INTERVAL).await;
            if self.is_deleted().await {
                return FleetError::NoSuchCluster(self.name.clone()).into();
            }
        }
    }

    async fn is_deleted(&self) -> bool {
        matches!(self.fleet.resolve(&self.name).await, Err(FleetError::NoSuchCluster(_)))
    }

    /// Pauses if the error is an outage, so that the caller can try again. Returns any other error.
    #[inline(never)]
    pub(super) fn wait_out<'a>(&'a self, error: Error, backoff: &'a mut Backoff) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let error = self.diagnose(error).await;
            if error.kind() != ErrorKind::Unavailable {
                return Err(error);
            }

            if !backoff.has_paused() {
                tracing::warn!(cluster = self.name, %error, "waiting for a cluster that is unavailable");
            }
            sleep(backoff.next_pause()).await;
            Ok(())
        })
    }

    /// Looks for a lasting cause of an outage. To a session, a deleted cluster and a refused certificate look like
    /// nodes that are down.
    async fn diagnose(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Unavailable {
            return error;
        }
        let time = deadline::limit(DIAGNOSIS_TIMEOUT, Instant::now());
        let Ok(Err(cause)) = timeout(time, self.fleet.resolve(&self.name)).await else { return error };
        let cause = Error::of_read(cause);
        // A node can have the wrong certificate for a while, as when it has taken over the IP address of another.
        if matches!(cause.kind(), ErrorKind::Unavailable | ErrorKind::Config) { error } else { cause }
    }
}

/// Retries a request that is safe to repeat while it finds the nodes unavailable, until the deadline.
pub(super) async fn retry_until<T, F>(deadline: Instant, attempt: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut backoff = BACKOFF;
    loop {
        let error = match attempt().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => error,
            result => return result,
        };
        if timeout_at(deadline, sleep(backoff.next_pause())).await.is_err() {
            return Err(error);
        }
    }
}
