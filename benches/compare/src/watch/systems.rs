//! The writers and consumers of zraft and of etcd.

use std::collections::HashMap;
use std::sync::Arc;

use etcd_client::{WatchOptions, WatchStream};
use futures_util::future::try_join_all;
use zraft::client::{Client, Events, LightSession, Start};
use zraft::types::PeerId;

use super::CLUSTER;
use super::consumer::Consumer;
use super::run::{PREFIX, Subscriptions, Watched, Writer};
use crate::etcd::Etcd;
use crate::ticker::{Action, KEY_BYTES, STREAM};
use crate::zraft_nodes::{Zraft, patient};

impl Watched for Zraft {
    type Writer = LightSession;

    async fn leader_number(&self) -> Option<usize> {
        let leader = self.leader(CLUSTER).await?;
        self.peers(CLUSTER).iter().position(|peer| peer.node().to_string() == leader)
    }

    async fn writer(&self) -> Result<LightSession, String> {
        let session = session(self, self.peers(CLUSTER))?;
        // It finds the leader with a write that has no event.
        session.write(Action::Put.command([0; KEY_BYTES], b"")).await.map_err(|error| error.to_string())?;
        Ok(session)
    }

    /// A consumer stays with the peer that answers it first. All begin at once, while their client knows no other.
    async fn subscribe(
        &self,
        node: usize,
        consumers: Vec<Arc<Consumer>>,
        subscriptions: &mut Subscriptions,
    ) -> Result<(), String> {
        let session = session(self, vec![self.peers(CLUSTER).remove(node)])?;
        let begun = try_join_all(consumers.iter().map(|_| session.events(STREAM, Start::Now))).await;
        for (events, consumer) in begun.map_err(|error| error.to_string())?.into_iter().zip(consumers) {
            subscriptions.spawn(follow(events, consumer));
        }
        Ok(())
    }
}

fn session(zraft: &Zraft, peers: Vec<PeerId>) -> Result<LightSession, String> {
    let client = Client::new(zraft.credentials.clone()).map_err(|error| error.to_string())?;
    Ok(LightSession::with_options(client, peers, patient()))
}

/// Fails if the retention overtakes the consumer.
async fn follow(mut events: Events, consumer: Arc<Consumer>) -> Result<(), String> {
    loop {
        let entry = events.next().await.map_err(|error| error.to_string())?;
        for event in &entry.events {
            consumer.receive(entry.index.0, event.get(KEY_BYTES..).unwrap_or_default())?;
        }
    }
}

impl Writer for LightSession {
    async fn put(&self, key: [u8; KEY_BYTES], value: &[u8]) -> Result<u64, String> {
        let written = self.write(Action::PutAndEmit.command(key, value)).await.map_err(|error| error.to_string())?;
        Ok(written.index.0)
    }
}

impl Watched for Etcd {
    type Writer = etcd_client::Client;

    async fn leader_number(&self) -> Option<usize> {
        let leader = self.leader().await?;
        self.endpoints.iter().position(|endpoint| *endpoint == leader)
    }

    async fn writer(&self) -> Result<etcd_client::Client, String> {
        let leader = self.leader().await.ok_or("there is no leader")?;
        let mut client = etcd_client::Client::connect([leader], None).await.map_err(|error| error.to_string())?;
        // It dials only for its first request.
        client.status().await.map_err(|error| error.to_string())?;
        Ok(client)
    }

    /// As in etcd's own client, the watchers of a connection share one stream.
    async fn subscribe(
        &self,
        node: usize,
        consumers: Vec<Arc<Consumer>>,
        subscriptions: &mut Subscriptions,
    ) -> Result<(), String> {
        let member = &self.endpoints[node];
        let (stream, watchers) = create_watchers(member, consumers).await.map_err(|error| error.to_string())?;
        subscriptions.spawn(dispatch(stream, watchers));
        Ok(())
    }
}

/// The consumers of a stream, by the IDs of their watchers.
type Watchers = HashMap<i64, Arc<Consumer>>;

async fn create_watchers(
    member: &str,
    consumers: Vec<Arc<Consumer>>,
) -> Result<(WatchStream, Watchers), etcd_client::Error> {
    let options = || Some(WatchOptions::new().with_prefix());
    let mut stream = etcd_client::Client::connect([member], None).await?.watch(PREFIX, options()).await?;
    let mut watchers = Watchers::new();
    for consumer in consumers {
        // The first watcher was requested together with the stream.
        if !watchers.is_empty() {
            stream.watch(PREFIX, options()).await?;
        }
        let created = stream.message().await?.filter(|response| response.created() && !response.canceled());
        let created = created.ok_or_else(|| etcd_client::Error::WatchError("a watcher was refused".to_owned()))?;
        watchers.insert(created.watch_id(), consumer);
    }
    Ok((stream, watchers))
}

async fn dispatch(mut stream: WatchStream, watchers: Watchers) -> Result<(), String> {
    loop {
        let response = stream.message().await.map_err(|error| error.to_string())?.ok_or("the stream has ended")?;
        if response.canceled() {
            return Err(format!("the watcher was canceled: {}", response.cancel_reason()));
        }

        let consumer = watchers.get(&response.watch_id()).ok_or("a response is for an unknown watcher")?;
        for event in response.events() {
            let put = event.kv().ok_or("an event has no key")?;
            consumer.receive(put.mod_revision().cast_unsigned(), put.value())?;
        }
    }
}

impl Writer for etcd_client::Client {
    async fn put(&self, key: [u8; KEY_BYTES], value: &[u8]) -> Result<u64, String> {
        let response = self.kv_client().put(key, value, None).await.map_err(|error| error.to_string())?;
        Ok(response.header().ok_or("a response has no header")?.revision().cast_unsigned())
    }
}
