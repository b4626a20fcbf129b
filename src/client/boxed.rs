//! The types of boxed futures.
//!
//! An `async fn` is compiled again in each crate and codegen unit that polls it, even if it is not generic. So large futures
//! are behind functions that are not generic, are never inlined, and return one of these. The first attempt of a session's
//! or a light session's call is not, so that it needs no further allocation. `tests/weight` counts what is left for a user's
//! crate.

use std::pin::Pin;

pub(crate) use futures_util::future::BoxFuture;

/// For every future that is `Sync`: the public future that awaits it must stay so.
pub(crate) type SyncFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
