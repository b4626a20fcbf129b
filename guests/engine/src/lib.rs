//! QuickJS as an interpreter of services, by the contract in `wit/script.wit`.
//!
//! The engine is the part of the TypeScript SDK that must be native: the host's imports, and the encodings of keys,
//! rows and calls, which would take most of a call's time in JavaScript. It offers them to a script as the global
//! `__zraft`, and the script registers its handlers there. `guests/sdks/typescript/src/engine.ts` has the types of both.
//! A project's SDK can be older than the engine, so that object only ever gains members.

mod bindings;
mod codec;
mod collation;
mod globals;
mod imports;
mod memory;
mod native;
mod promises;
mod state;

use std::cell::OnceCell;

use rquickjs::context::EvalOptions;
use rquickjs::function::IntoArgs;
use rquickjs::{Coerced, FromJs, Function, Object, Runtime};

use bindings::exports::zraft::script::interpreter::{self, Offer};
use bindings::exports::zraft::service::{description, events, migration};
use native::{Bytes, Key};
use state::{abort, context};

/// A call collects cycles once it has allocated this many bytes. A collection visits every object, so the usual
/// threshold could make every call copy the whole heap.
const GARBAGE_BYTES: usize = 16 << 20;

thread_local! {
    /// The object in which the script has registered its handlers.
    static HANDLERS: OnceCell<Object<'static>> = const { OnceCell::new() };
    static RUNTIME: OnceCell<Runtime> = const { OnceCell::new() };
}

struct Engine;

#[allow(unsafe_code, clippy::all, reason = "generated")]
const _: () = {
    bindings::export!(Engine with_types_in bindings);
};

fn load(script: String) -> rquickjs::Result<Offer> {
    let (runtime, context) = state::start()?;
    promises::track(&runtime);
    RUNTIME.with(|cell| drop(cell.set(runtime.clone())));
    let handlers = Object::new(context.clone())?;
    HANDLERS.with(|cell| drop(cell.set(handlers.clone())));

    let engine = Object::new(context.clone())?;
    engine.set("handlers", handlers.clone())?;
    imports::define(&engine)?;
    codec::define(&engine)?;
    collation::define(&engine)?;
    globals::define(&engine)?;
    context.globals().set("__zraft", engine)?;

    let mut options = EvalOptions::default();
    options.filename = Some("bundle".to_owned());
    context.eval_with_options::<(), _>(script, options)?;
    promises::settle();
    let offer = Offer {
        functions: try_call("functions", ())?,
        has_events: handlers.contains_key("timer")?,
        has_migration: handlers.contains_key("migrate")?,
    };

    runtime.run_gc();
    runtime.set_gc_threshold(runtime.memory_usage().malloc_size as usize + GARBAGE_BYTES);
    memory::reserve_heap();
    state::mark_loaded();
    Ok(offer)
}

fn try_call<R: FromJs<'static>>(handler: &str, arguments: impl IntoArgs<'static>) -> rquickjs::Result<R> {
    let handlers = HANDLERS.with(|handlers| handlers.get().cloned()).ok_or(rquickjs::Error::Unknown)?;
    handlers.get::<_, Function<'_>>(handler)?.call(arguments)
}

/// Calls a handler of the script. An exception fails the call.
fn call<R: FromJs<'static>>(handler: &str, arguments: impl IntoArgs<'static>) -> R {
    finish(try_call(handler, arguments))
}

/// Returns the result of the script's code, or fails the call.
fn finish<R>(result: rquickjs::Result<R>) -> R {
    let is_finished = || RUNTIME.with(|runtime| runtime.get().map_or(Ok(()), promises::check));
    result.and_then(|result| is_finished().map(|()| result)).unwrap_or_else(|error| fail(&error))
}

fn fail(error: &rquickjs::Error) -> ! {
    if !error.is_exception() {
        abort(&error.to_string());
    }
    let thrown = context().catch();
    // A script with a syntax error has no handlers.
    let cause = try_call("explain", (thrown.clone(),)).or_else(|_| thrown.get().map(|Coerced(text)| text));
    abort(&cause.unwrap_or_else(|_| "it threw a value that cannot be shown".to_owned()))
}

impl interpreter::Guest for Engine {
    fn load(script: String) -> Offer {
        std::panic::set_hook(Box::new(|panic| abort(&format!("the JavaScript engine has failed: {panic}"))));
        load(script).unwrap_or_else(|error| fail(&error))
    }

    fn call(function: String, arguments: Vec<u8>) -> Vec<u8> {
        finish(codec::functions::run(&function, &arguments))
    }
}

impl events::Guest for Engine {
    fn timer(name: String, data: Vec<u8>) {
        call("timer", (name, Bytes(data)))
    }

    fn session_ended(session: u64, deleted: Vec<Vec<u8>>) {
        call("sessionEnded", (session, deleted.into_iter().map(Key).collect::<Vec<_>>()))
    }
}

impl migration::Guest for Engine {
    fn migrate(argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        let step: Object<'_> = call("migrate", (Bytes(argument), progress.map(Bytes)));
        let outcome = step.get("error").and_then(|error: Option<String>| match error {
            Some(error) => Ok(Err(error)),
            None => step.get("progress").map(|progress: Option<Bytes>| Ok(progress.map(|progress| progress.0))),
        });
        outcome.unwrap_or_else(|error| fail(&error))
    }
}

impl description::Guest for Engine {
    fn describe() -> String {
        call("describe", ())
    }

    fn convert(table: String, rows: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        rows.into_iter().map(|row| call::<Bytes>("convert", (table.as_str(), Bytes(row))).0).collect()
    }

    fn index_keys(index: String, rows: Vec<(Vec<u8>, Vec<u8>)>) -> Vec<Vec<Vec<u8>>> {
        let keys_of = |(key, row)| call::<Vec<Key>>("indexKeys", (index.as_str(), Key(key), Bytes(row)));
        rows.into_iter().map(|row| keys_of(row).into_iter().map(|key| key.0).collect()).collect()
    }
}
