//! The stream of whatever is followed.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use tokio::sync::watch;

use super::target::{BACKOFF, Target};
use super::{Error, ErrorKind, Result};
use crate::client::{Cursor, EventEntry, Events};

/// A [`Stream`] of answers, events or states. Dropping it unsubscribes.
///
/// ```no_run
/// # async fn example(kv: zraft::Cluster<zraft::KvApi>) -> zraft::Result<()> {
/// let mut colors = kv.follow_key("color");
/// while let Some(entry) = colors.next().await {
///     println!("the color is {:?}", entry?);
/// }
/// # Ok(())
/// # }
/// ```
///
/// It waits through failovers and outages of any length, and logs an outage as a warning. After
/// [`ErrorKind::Refused`] and [`ErrorKind::Crashed`] it continues, because the query may succeed once the state has
/// changed. Any other error is its last item.
#[must_use = "streams do nothing unless they are polled"]
pub struct Updates<T> {
    items: BoxStream<'static, Result<T>>,
    /// Set for a stream of events.
    cursor: Option<watch::Receiver<Cursor>>,
}

/// Something that can be followed. After an error, `next` continues where it was.
pub(super) trait Source: Send + 'static {
    type Item: Send;

    fn next(&mut self) -> impl Future<Output = Result<Self::Item>> + Send;
}

impl<T> Updates<T> {
    /// Waits for the next item. Cancel safe: no item is lost if another branch of a `select!` completes first.
    pub async fn next(&mut self) -> Option<Result<T>> {
        self.items.next().await
    }

    pub(super) fn new(items: impl Stream<Item = Result<T>> + Send + 'static) -> Self {
        Self { items: items.fuse().boxed(), cursor: None }
    }
}

impl<T: Send + 'static> Updates<T> {
    pub(super) fn following(target: &Arc<Target>, source: impl Source<Item = T>) -> Self {
        let target = Arc::clone(target);
        Self::new(stream::unfold(Some(source), move |source| advance(Arc::clone(&target), source)))
    }
}

impl Updates<Bytes> {
    /// Decodes each answer. One that cannot be decoded is the last item, and unsubscribes.
    pub(super) fn decoded<T: 'static>(self, decode: fn(&[u8]) -> Result<T>) -> Updates<T> {
        self.converted(move |answer| decode(&answer?))
    }

    /// Like [`decoded`](Self::decoded), but `convert` also gets the errors.
    pub(super) fn converted<T: 'static>(
        self,
        convert: impl Fn(Result<Bytes>) -> Result<T> + Send + 'static,
    ) -> Updates<T> {
        let mut answers = self.items;
        Updates::new(stream::poll_fn(move |context| {
            let Some(answer) = ready!(answers.poll_next_unpin(context)) else { return Poll::Ready(None) };
            let was_answer = answer.is_ok();
            let item = convert(answer);
            if was_answer && item.is_err() {
                answers = stream::empty().boxed();
            }
            Poll::Ready(Some(item))
        }))
    }
}

impl Updates<EventEntry> {
    /// Returns the position after all entries that were returned. A consumer that begins at
    /// [`Start::Now`](crate::Start::Now) should store it at once, so that a restart before its first entry misses nothing.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        *self.cursor.as_ref().expect("only a stream of events has entries").borrow()
    }

    pub(super) fn of_events(target: &Arc<Target>, events: Events) -> Self {
        let (cursor, receiver) = watch::channel(events.cursor());
        Self { cursor: Some(receiver), ..Self::following(target, TrackedEvents { events, cursor }) }
    }
}

/// Events whose cursor can be read while they are awaited.
struct TrackedEvents {
    events: Events,
    cursor: watch::Sender<Cursor>,
}

impl Source for TrackedEvents {
    type Item = EventEntry;

    async fn next(&mut self) -> Result<EventEntry> {
        loop {
            let entry = self.events.next_or_progress().await?;
            self.cursor.send_replace(self.events.cursor());
            if let Some(entry) = entry {
                return Ok(entry);
            }
        }
    }
}

/// Returns the next item, and the source unless that item is its last.
async fn advance<S: Source>(target: Arc<Target>, source: Option<S>) -> Option<(Result<S::Item>, Option<S>)> {
    let mut source = source?;
    let mut backoff = BACKOFF;
    loop {
        let error = match source.next().await {
            Ok(item) => return Some((Ok(item), Some(source))),
            Err(error) => Error::of_read(error),
        };
        if matches!(error.kind(), ErrorKind::Refused | ErrorKind::Crashed) {
            return Some((Err(error), Some(source)));
        }
        if let Err(error) = target.wait_out(error, &mut backoff).await {
            return Some((Err(error), None));
        }
    }
}

impl<T> Stream for Updates<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.items.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Updates<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Updates").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::front::JsonApi;
    use crate::client::front::api::decode;

    #[tokio::test]
    async fn answers_continue_after_a_refusal_and_end_at_one_that_cannot_be_decoded() {
        let answer = |json: &'static str| Ok(Bytes::from(json));
        let answers = [Err(Error::new(ErrorKind::Refused, "not yet")), answer("1"), answer("true"), answer("2")];
        let updates = Updates::new(stream::iter(answers)).decoded(decode::<JsonApi<(), (), u8>>);

        let items: Vec<_> = updates.map(|item| item.map_err(|error| error.kind())).collect().await;
        assert_eq!(items, [Err(ErrorKind::Refused), Ok(1), Err(ErrorKind::WrongApi)]);
    }
}
