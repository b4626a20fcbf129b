//! Tells the event loop on which connection a call has arrived, although it goes through a route that all connections of
//! its caller share. Calls that are forwarded to another node share the stream of that route.

tokio::task_local! {
    static CONNECTION: u64;
}

/// Runs `work`, whose calls to this node count as those of one connection.
pub(crate) fn on_connection<F: Future>(number: u64, work: F) -> impl Future<Output = F::Output> {
    CONNECTION.scope(number, work)
}

/// The number of the current call's connection, if it has one.
pub(crate) fn connection() -> Option<u64> {
    CONNECTION.try_with(|number| *number).ok()
}
