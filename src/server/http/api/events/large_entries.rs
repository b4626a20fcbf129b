//! Renders a large entry once for all consumers on a route, and not on the listener's only thread.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use axum::http::StatusCode;
use bytes::Bytes;
use tokio::sync::{Semaphore, SetOnce};
use tokio::task::AbortHandle;

use crate::client::Cursor;
use crate::server::http::api::body::charged;
use crate::server::http::api::error::ApiError;
use crate::util::task;

/// Maximum number of entries that the process renders at a time.
const MAX_THREADS: usize = 2;

static THREADS: Semaphore = Semaphore::const_new(MAX_THREADS);

/// The entries that consumers await or have yet to read. Only they keep an entry alive, so their limits bound this.
pub(in crate::server::http::api) struct LargeEntries {
    renderings: Mutex<Vec<Weak<Rendering>>>,
    /// A route queues for a thread with one entry at a time, so that it cannot crowd out others.
    turn: Arc<Semaphore>,
}

struct Rendering {
    stream: String,
    cursor: Cursor,
    text: Arc<SetOnce<Result<Bytes, ApiError>>>,
    task: AbortHandle,
}

impl Default for LargeEntries {
    fn default() -> Self {
        Self { renderings: Mutex::default(), turn: Arc::new(Semaphore::new(1)) }
    }
}

impl LargeEntries {
    /// Returns the text of the entry with this cursor. `render` runs only if no other consumer awaits or holds it.
    pub(super) async fn text<F>(&self, stream: &str, cursor: Cursor, render: F) -> Result<Bytes, ApiError>
    where
        F: FnOnce() -> Result<Bytes, ApiError> + Send + 'static,
    {
        let rendering = self.join(stream, cursor, render);
        let text = rendering.text.wait().await.clone()?;
        Ok(charged(text, rendering))
    }

    fn join<F>(&self, stream: &str, cursor: Cursor, render: F) -> Arc<Rendering>
    where
        F: FnOnce() -> Result<Bytes, ApiError> + Send + 'static,
    {
        let mut renderings = self.renderings.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = |it: &Arc<Rendering>| it.cursor == cursor && it.stream == stream;
        if let Some(rendering) = renderings.iter().filter_map(Weak::upgrade).find(is_same) {
            return rendering;
        }

        // In a task of its own, because the response of a slow reader might not be polled.
        let text = Arc::new(SetOnce::new());
        let task = task::spawn(run(Arc::clone(&self.turn), render, Arc::clone(&text))).abort_handle();
        let rendering = Arc::new(Rendering { stream: stream.to_owned(), cursor, text, task });
        renderings.retain(|it| it.strong_count() > 0);
        renderings.push(Arc::downgrade(&rendering));
        rendering
    }
}

impl Drop for Rendering {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run<F>(turn: Arc<Semaphore>, render: F, text: Arc<SetOnce<Result<Bytes, ApiError>>>)
where
    F: FnOnce() -> Result<Bytes, ApiError> + Send + 'static,
{
    let turn = turn.acquire_owned().await.expect("the semaphore is never closed");
    let thread = THREADS.acquire().await.expect("the semaphore is never closed");
    let rendered = task::spawn_blocking(move || {
        let _permits = (turn, thread);
        render()
    });

    let result = rendered.await.unwrap_or_else(|error| {
        Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("an event could not be rendered: {error}")))
    });
    assert!(text.set(result).is_ok(), "only this task sets the text");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Index;

    #[tokio::test]
    async fn an_entry_is_rendered_off_the_thread_and_shared_until_all_have_read_it() {
        let entries = LargeEntries::default();
        let listener = std::thread::current().id();
        let text = async |stream: &str, index, own: &'static str| {
            let render = move || {
                assert_ne!(std::thread::current().id(), listener);
                Ok(own.into())
            };
            entries.text(stream, Cursor { timeline: 1, index: Index(index) }, render).await.unwrap()
        };

        let unread = tokio::join!(biased; text("a", 1, "first"), text("a", 1, "second"));
        assert_eq!(unread.1, "first");
        assert_eq!(text("a", 1, "late").await, "first");
        assert_eq!(text("a", 2, "other entry").await, "other entry");
        assert_eq!(text("b", 1, "other stream").await, "other stream");

        drop(unread);
        assert_eq!(text("a", 1, "again").await, "again");
        assert_eq!(entries.renderings.lock().unwrap().len(), 1);
    }
}
