//! Fails a call that leaves asynchronous work behind. Nothing would ever run it, so its writes and errors would be lost.

use std::cell::RefCell;

use rquickjs::{Exception, Persistent, Result, Runtime, Value};

use crate::state::context;

type Kept = Persistent<Value<'static>>;

thread_local! {
    /// The rejected promises that have no handler, each with its reason.
    static UNHANDLED: RefCell<Vec<(Kept, Kept)>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn track(runtime: &Runtime) {
    runtime.set_host_promise_rejection_tracker(Some(Box::new(|context, promise, reason, is_handled| {
        let (promise, reason) = (Persistent::save(&context, promise), Persistent::save(&context, reason));
        UNHANDLED.with_borrow_mut(|unhandled| match is_handled {
            true => unhandled.retain(|(other, _)| *other != promise),
            false => unhandled.push((promise, reason)),
        });
    })));
}

/// Finishes what packages have begun while they were loading, and ignores its errors, as a browser does.
pub(crate) fn settle() {
    while context().drain_jobs().is_err() {}
    UNHANDLED.take();
}

/// Throws if a call has left a promise rejected or a job pending.
pub(crate) fn check(runtime: &Runtime) -> Result<()> {
    if let Some((_, reason)) = UNHANDLED.with_borrow_mut(Vec::pop) {
        return Err(context().throw(reason.restore(&context())?));
    }
    if runtime.is_job_pending() {
        let message = "it has left asynchronous work behind, but calls are synchronous: remove `async` and `await`";
        return Err(Exception::throw_type(&context(), message));
    }
    Ok(())
}
