//! Serves the consumers of streams, incoming webhooks, and the operators of requests and pushes.

use std::sync::PoisonError;

use serde::Serialize;

use crate::access::Claims;
use crate::codec;
use crate::description::WebhookDeclaration;
use crate::machine::{Caller, Command, Machine, OutsideCommand};
use crate::protocol::extension::{EventsRequest, WebhookOutcome};
use crate::protocol::pending_work::PendingWork;
use crate::protocol::{
    Expiry, MAX_PLAIN_NAME_BYTES, MAX_REQUEST_TIMEOUT_MS, ReadEvents, Reply, RequestError, Start, StreamRefusal,
};
use crate::server::feed::{Feed, PageResult};
use crate::server::node::messages::event::{AdminChange, ClientEvent, FeedUse, HostRead, PeerFeed};
use crate::server::node::rpc::Listener;
use crate::server::outbound::{Webhook, read_status};
use crate::sys::clock::wall_clock_ms;
use crate::transport::Role;
use crate::util::task;

impl Listener {
    /// Executes a request for a client, with the claims of its token.
    pub(in crate::server::node::rpc) async fn answer_events(
        &self,
        (identity, claims): (&Role, Claims),
        peer: String,
        request: EventsRequest,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        let caller = Caller { client: identity.client(), claims, ..Caller::default() };
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);

        match request {
            EventsRequest::Read(read @ ReadEvents { known_format, .. }) => tokio::select! {
                page = self.poll(&caller, peer, read, timeout_ms) => Ok(match page? {
                    Ok(page) => Reply::Answered { reply: Ok(page.answer(known_format)) },
                    Err(refusal) => answer(Err::<(), _>(refusal)),
                }),
                () = self.drain.closing() => Err(RequestError::Stopping),
            },
            EventsRequest::Streams => {
                let PeerFeed { feed, .. } = self.current_feed(&caller, peer, timeout_ms).await?;
                let visible = *feed.visible().borrow();
                let mut streams = feed.inspect(move |machine| machine.streams(&caller)).await?;
                streams.now = streams.now.at(visible);
                Ok(answer(streams))
            }
            EventsRequest::Webhook { kind, headers, body } => {
                task::boxed(self.take_webhook(peer, Webhook { kind, headers, body }, timeout_ms)).await.map(answer)
            }
            EventsRequest::Status { after } => {
                let PeerFeed { feed, sender, .. } = self.feed_for_admin(caller.client, peer, timeout_ms).await?;
                let mut status = feed.read_view(Machine::outbound, move |view| read_status(view, after)).await?;
                sender.inspect(|sender| sender.complete(&mut status));
                Ok(answer(status))
            }
            EventsRequest::Retry(retry) => {
                let PeerFeed { sender, .. } = self.feed_for_admin(caller.client, peer, timeout_ms).await?;
                Ok(answer(sender.is_some_and(|sender| sender.retry(&retry))))
            }
            EventsRequest::PendingWork => {
                let PeerFeed { feed, .. } = self.feed_for_admin(caller.client, peer, timeout_ms).await?;
                task::boxed(pending_work(&feed)).await.map(answer)
            }
            EventsRequest::BlockingEvents => {
                let PeerFeed { sender, .. } = self.feed_for_admin(caller.client, peer, timeout_ms).await?;
                Ok(answer(sender.map(|sender| sender.pushes.blocking_events()).unwrap_or_default()))
            }
            EventsRequest::SkipEvent { push, id } => {
                task::boxed(self.skip_event(caller.client, peer, &push, &id, timeout_ms)).await.map(answer)
            }
            EventsRequest::MovePush { push, start } => {
                task::boxed(self.move_push(caller.client, peer, push, start, timeout_ms)).await.map(answer)
            }
            EventsRequest::Change(change) => {
                task::boxed(self.change_outbound(caller.client, peer, change, timeout_ms)).await.map(answer)
            }
        }
    }

    async fn poll(&self, caller: &Caller, peer: String, mut read: ReadEvents, timeout_ms: u64) -> PageResult {
        read.wait_ms = read.wait_ms.min(MAX_REQUEST_TIMEOUT_MS);
        if read.stream.len() > MAX_PLAIN_NAME_BYTES {
            return Ok(Err(StreamRefusal::NoSuchStream));
        }
        if read.wait_ms > 0 {
            let PeerFeed { feed, .. } = self.feed(peer.clone(), caller.client.clone(), FeedUse::Poll).await?;
            // A peer that lags might refuse what a current one would not.
            if let Ok(page) = feed.poll(caller, &read).await? {
                // A follower whose disk or machine is stuck looks idle, and would keep its consumers waiting for ever.
                let is_alive = page.through > page.after.index
                    || feed.is_confirmed()
                    || self.feed(peer.clone(), caller.client.clone(), FeedUse::Poll).await?.is_quiescent;
                if is_alive {
                    return Ok(Ok(page));
                }
            }
            read.wait_ms = 0;
        }

        let PeerFeed { feed, .. } = self.current_feed(caller, peer, timeout_ms).await?;
        let page = feed.poll(caller, &read).await?;
        let is_ahead = matches!(read.start, Start::After(cursor) if cursor.index() > *feed.visible().borrow());
        Ok(page.and_then(|page| if is_ahead { Err(StreamRefusal::Expired(Expiry::Timeline)) } else { Ok(page) }))
    }

    async fn take_webhook(
        &self,
        peer: String,
        webhook: Webhook,
        timeout_ms: u64,
    ) -> Result<WebhookOutcome, RequestError> {
        let PeerFeed { name, feed, .. } = self.feed(peer.clone(), None, FeedUse::Leader).await?;
        let declaration = declaration_of(&feed, &webhook).await?;
        let mut verified = webhook.verify(declaration.as_ref(), &name, &self.endpoints).await;
        if verified.is_err() {
            // A new leader's machine can still lack the upgrade that has added the kind, or has changed its secret.
            let PeerFeed { feed, .. } = self.current_feed(&Caller::default(), peer.clone(), timeout_ms).await?;
            let current = declaration_of(&feed, &webhook).await?;
            if current != declaration {
                verified = webhook.verify(current.as_ref(), &name, &self.endpoints).await;
            }
        }
        let delivery = match verified {
            Ok(delivery) => delivery,
            Err(reason) => {
                let mut warnings = self.webhook_warnings.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(suppressed) = warnings.admit(name.clone(), wall_clock_ms()) {
                    tracing::warn!(cluster = name, reason, suppressed, "a webhook was refused");
                }
                return Ok(WebhookOutcome::Unverified);
            }
        };

        let command = Command::Outside { by: None, command: Box::new(OutsideCommand::Webhook(delivery)) }.encode();
        let kind = AdminChange::Webhook;
        match self
            .events
            .ask(|reply| ClientEvent::AdminWrite { peer, kind, command, timeout_ms, reply: reply.into() })
            .await?
        {
            Reply::Written { reply, .. } => {
                Ok(reply.map_or_else(WebhookOutcome::Refused, |_| WebhookOutcome::Accepted))
            }
            // Its ID makes it safe to retry.
            Reply::Failed(RequestError::Unknown) => Err(RequestError::NoLeader),
            Reply::Failed(error) => Err(error),
            _ => unreachable!("a write is answered as one"),
        }
    }

    /// Returns a feed that has all acknowledged writes.
    async fn current_feed(&self, caller: &Caller, peer: String, timeout_ms: u64) -> Result<PeerFeed, RequestError> {
        let barrier = self.events.read(peer.clone(), None, HostRead::Barrier, timeout_ms);
        match barrier.await? {
            Reply::Failed(error) => Err(error),
            _ => self.feed(peer, caller.client.clone(), FeedUse::Read).await.inspect(|it| it.feed.confirm()),
        }
    }

    /// Returns the leader's feed, if the client may administer the cluster.
    pub(super) async fn feed_for_admin(
        &self,
        client: Option<String>,
        peer: String,
        timeout_ms: u64,
    ) -> Result<PeerFeed, RequestError> {
        match self.events.read(peer.clone(), client, HostRead::Access, timeout_ms).await? {
            Reply::Failed(error) => Err(error),
            _ => self.feed(peer, None, FeedUse::Leader).await,
        }
    }

    async fn feed(&self, peer: String, reader: Option<String>, usage: FeedUse) -> Result<PeerFeed, RequestError> {
        self.events.ask(|reply| ClientEvent::Feed { peer, reader, usage, reply }).await?
    }
}

async fn declaration_of(feed: &Feed, webhook: &Webhook) -> Result<Option<WebhookDeclaration>, RequestError> {
    let kind = webhook.kind.clone();
    feed.inspect(move |machine| machine.service()?.webhook(&kind).cloned()).await
}

async fn pending_work(feed: &Feed) -> Result<PendingWork, RequestError> {
    let take = |machine: &Machine| (machine.level(), machine.has_backend_timers(), machine.backlogs(|_| true));
    feed.read_view(take, |(level, has_timers, view)| {
        view.count().map(|backlogs| PendingWork { level, has_timers, backlogs })
    })
    .await
}

fn answer(value: impl Serialize) -> Reply {
    Reply::Answered { reply: Ok(codec::encode(&value).into()) }
}
