//! Spawns tasks without compiling tokio's machinery again for each.
//!
//! tokio instantiates dozens of functions for each type of future or closure that it runs. These functions erase the type
//! first, at the price of an allocation. A task that is spawned for each request should use tokio directly.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Like [`tokio::spawn`]. Futures with the same output share one type of task.
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Erases the type of a future, for a `JoinSet` or another runtime. It also suits a large future that is awaited: with
/// `Box::pin` alone, each codegen unit that polls or drops the caller gets a copy of its code.
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Like [`tokio::task::spawn_blocking`]. Few closures have the same output, so that is erased too.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    let work: Box<dyn FnOnce() -> AnyOutput + Send> = Box::new(|| Box::new(work()));
    BlockingTask { handle: tokio::task::spawn_blocking(work), output: PhantomData }
}

/// Waits for the output of [`spawn_blocking`]. The work continues if this is dropped.
pub(crate) struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.handle).poll(context).map_ok(|output| *output.downcast().expect("the work returns a `T`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| Box::new(7)).await.unwrap(), Box::new(7));
        assert!(spawn_blocking::<()>(|| panic!("expected")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (done, finished) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(|| done.send(())));
        finished.await.unwrap();
    }
}
