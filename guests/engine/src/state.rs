//! The state that all parts of the engine share: the context of the script, and whether the script has loaded.

use std::cell::{Cell, OnceCell};

use rquickjs::{Context, Ctx, Exception, Result, Runtime};

use crate::bindings::zraft::script::host;

/// A value in the context of the script.
pub(crate) type Value = rquickjs::Value<'static>;

/// The part of the stack that scripts may use, in bytes. Beyond it they get a `RangeError`. The rest is for reporting
/// that error.
const STACK_BYTES: usize = (2 << 20) - (128 << 10);

thread_local! {
    static CONTEXT: OnceCell<Ctx<'static>> = const { OnceCell::new() };
    static IS_LOADED: Cell<bool> = const { Cell::new(false) };
}

/// Creates the runtime, and a context that lasts as long as the instance.
#[allow(unsafe_code)]
pub(crate) fn start() -> Result<(Runtime, Ctx<'static>)> {
    let runtime = Runtime::new()?;
    runtime.set_max_stack_size(STACK_BYTES);
    let owner = Box::leak(Box::new(Context::full(&runtime)?));
    // SAFETY: the context is leaked, and with it its runtime. There is one thread, and no other runtime.
    let context = unsafe { Ctx::from_raw(owner.as_raw()) };
    CONTEXT.with(|cell| drop(cell.set(context.clone())));
    Ok((runtime, context))
}

pub(crate) fn context() -> Ctx<'static> {
    CONTEXT.with(|context| context.get().cloned()).unwrap_or_else(|| abort("no script is loaded"))
}

pub(crate) fn abort(cause: &str) -> ! {
    host::abort(cause);
    core::arch::wasm32::unreachable()
}

pub(crate) fn is_loaded() -> bool {
    IS_LOADED.get()
}

pub(crate) fn mark_loaded() {
    IS_LOADED.set(true);
}

/// Throws while the script is loading. The host would trap instead, and could not say where.
pub(crate) fn in_call<R>(import: impl FnOnce() -> R) -> Result<R> {
    if is_loaded() {
        return Ok(import());
    }
    let message = "this works only in a call, not while the service is loading: move it into a function";
    Err(Exception::throw_message(&context(), message))
}
