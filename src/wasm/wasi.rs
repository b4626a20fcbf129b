//! A deterministic subset of WASI 0.2. Everything that a component observes is derived from the cluster and the call.
//!
//! Clocks, random numbers, output, arguments and an empty environment work. Files and sockets can be imported, because
//! the runtimes of some languages do so, but their functions trap. Other interfaces are not supported.
//!
//! Each call costs fuel; otherwise a loop of calls would be nearly free. The costs must be the same on every replica,
//! so changing them requires a new feature level. Below [`FeatureLevel::WASI_FUEL`], calls are free.
//!
//! [`FeatureLevel::WASI_FUEL`]: crate::feature_level::FeatureLevel::WASI_FUEL

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{
    ComponentNamedList, ComponentType, Lift, LinkerInstance, Lower, Resource, ResourceAny, ResourceType,
};
use wasmtime::{AsContextMut, Store, StoreContextMut, Trap};

use super::host_state::{HostState, Timers};

/// A call that a component must not make. It kills the instance.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Forbidden(pub(super) String);

/// How well an interface is supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// Its functions work.
    Works,
    /// It can be imported; its functions trap.
    Traps,
}

/// Interfaces whose functions work, without their version.
const WORKING: &[&str] = &[
    "wasi:cli/environment",
    "wasi:cli/exit",
    "wasi:cli/stderr",
    "wasi:cli/stdin",
    "wasi:cli/stdout",
    "wasi:cli/terminal-input",
    "wasi:cli/terminal-output",
    "wasi:cli/terminal-stderr",
    "wasi:cli/terminal-stdin",
    "wasi:cli/terminal-stdout",
    "wasi:clocks/monotonic-clock",
    "wasi:clocks/wall-clock",
    "wasi:filesystem/preopens",
    "wasi:io/error",
    "wasi:io/poll",
    "wasi:io/streams",
    "wasi:random/insecure",
    "wasi:random/insecure-seed",
    "wasi:random/random",
];

/// Interfaces that a language's runtime may import but must not use.
const TRAPPING: &[&str] = &[
    "wasi:filesystem/types",
    "wasi:sockets/instance-network",
    "wasi:sockets/ip-name-lookup",
    "wasi:sockets/network",
    "wasi:sockets/tcp",
    "wasi:sockets/tcp-create-socket",
    "wasi:sockets/udp",
    "wasi:sockets/udp-create-socket",
];

/// Looks up an interface by its full name, such as `wasi:cli/exit@0.2.6`. `None` if it is not supported.
pub(super) fn support(interface: &str) -> Option<Support> {
    let (name, version) = interface.split_once('@')?;
    // Later versions 0.2.x only add items.
    let patch = version.strip_prefix("0.2.")?;
    if !patch.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let works = WORKING.contains(&name).then_some(Support::Works);
    works.or_else(|| TRAPPING.contains(&name).then_some(Support::Traps))
}

/// Whether the results of an interface change with each entry.
pub(super) fn varies_by_entry(interface: &str) -> bool {
    interface.starts_with("wasi:clocks/")
        || (interface.starts_with("wasi:random/") && !interface.starts_with("wasi:random/insecure-seed@"))
}

/// Links an item of a supported interface. Returns false if there is no such item.
pub(super) fn define(
    linker: &mut LinkerInstance<'_, HostState>,
    interface: &str,
    item: &str,
    ty: &ComponentItem,
) -> wasmtime::Result<bool> {
    match ty {
        ComponentItem::Type(_) => Ok(true),
        ComponentItem::Resource(_) => match resource(item) {
            Some(resource) if item == "pollable" => {
                let drop = |mut context: Context<'_>, pollable| {
                    context.data_mut().timers.remove(pollable);
                    Ok(())
                };
                linker.resource(item, resource, drop).map(|()| true)
            }
            Some(resource) => linker.resource(item, resource, |_, _| Ok(())).map(|()| true),
            None => Ok(false),
        },
        ComponentItem::ComponentFunc(_) if support(interface) == Some(Support::Traps) => {
            trap(linker, interface, item).map(|()| true)
        }
        ComponentItem::ComponentFunc(_) => {
            let (name, _) = interface.split_once('@').unwrap_or((interface, ""));
            define_function(linker, name, item)
        }
        _ => Ok(false),
    }
}

fn trap(linker: &mut LinkerInstance<'_, HostState>, interface: &str, item: &str) -> wasmtime::Result<()> {
    let message = format!("it called {interface} {item}, and a backend has no files and no sockets");
    linker.func_new(item, move |_, _, _, _| Err(Forbidden(message.clone()).into()))
}

/// Declares the resource types of the supported interfaces. A resource's representation only identifies an output
/// stream or a pollable. Images store the names and the representations.
macro_rules! resources {
    ($($type:ident = $name:literal,)*) => {
        $(enum $type {})*

        pub(super) fn resource(name: &str) -> Option<ResourceType> {
            match name {
                $($name => Some(ResourceType::host::<$type>()),)*
                _ => None,
            }
        }

        /// Consumes a resource without running its destructor, and returns the name of its type and its representation.
        pub(super) fn into_representation(
            store: &mut Store<HostState>,
            any: ResourceAny,
        ) -> wasmtime::Result<(&'static str, u32)> {
            $(if any.ty() == ResourceType::host::<$type>() {
                return Ok(($name, any.try_into_resource::<$type>(store)?.rep()));
            })*
            wasmtime::bail!("a resource is not of WASI")
        }

        /// The inverse of [`into_representation`], in any store.
        pub(super) fn from_representation(
            store: &mut Store<HostState>,
            name: &str,
            representation: u32,
        ) -> wasmtime::Result<ResourceAny> {
            $(if name == $name {
                return Resource::<$type>::new_own(representation).try_into_resource_any(store);
            })*
            wasmtime::bail!("a resource is not of WASI")
        }
    };
}

resources! {
    Descriptor = "descriptor",
    DirectoryEntryStream = "directory-entry-stream",
    IncomingDatagramStream = "incoming-datagram-stream",
    InputStream = "input-stream",
    IoError = "error",
    Network = "network",
    OutgoingDatagramStream = "outgoing-datagram-stream",
    OutputStream = "output-stream",
    Pollable = "pollable",
    ResolveAddressStream = "resolve-address-stream",
    TcpSocket = "tcp-socket",
    TerminalInput = "terminal-input",
    TerminalOutput = "terminal-output",
    UdpSocket = "udp-socket",
}

/// The representations of the two output streams.
const STDOUT: u32 = 1;
const STDERR: u32 = 2;

/// `wasi:io/streams.stream-error`. Only `Closed` occurs.
#[derive(ComponentType, Lower)]
#[component(variant)]
enum StreamError {
    #[component(name = "last-operation-failed")]
    #[allow(dead_code)]
    LastOperationFailed(Resource<IoError>),
    #[component(name = "closed")]
    Closed,
}

/// `wasi:clocks/wall-clock.datetime`.
#[derive(ComponentType, Lower)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

/// Maximum size of one write, and of one request for random bytes.
const MAX_CHUNK_BYTES: u64 = 64 << 10;

/// Fuel for a call, which takes about 0.1 µs.
const CALL_FUEL: u64 = 100;

/// Fuel for slower calls, which hash a seed or search for a free timer slot.
const SLOW_CALL_FUEL: u64 = 1_000;

/// Fuel for each random byte.
const RANDOM_BYTE_FUEL: u64 = 1;

/// Fuel for each byte of output. In the worst case, each byte is a log line.
const OUTPUT_BYTE_FUEL: u64 = 10;

/// The resolution of both clocks.
const MILLISECOND_NS: u32 = 1_000_000;

type Context<'a> = StoreContextMut<'a, HostState>;
type Written = (Result<(), StreamError>,);

/// Deducts fuel from the current call, and traps if there is not enough. Every import of a service begins with this.
pub(super) fn charge(context: &mut Context<'_>, fuel: u64) -> wasmtime::Result<()> {
    context.data_mut().has_called_host = true;
    let mut store = context.as_context_mut();
    let left = store.get_fuel()?.checked_sub(fuel);
    store.set_fuel(left.unwrap_or(0))?;
    if left.is_some() { Ok(()) } else { Err(Trap::OutOfFuel.into()) }
}

/// Deducts fuel for a WASI call, unless such calls are free.
fn charge_wasi(context: &mut Context<'_>, fuel: u64) -> wasmtime::Result<()> {
    if context.data().charges_for_wasi { charge(context, fuel) } else { Ok(()) }
}

/// Creates a handle for the guest. No import may create one in another way, because rollback must know.
fn handle<T: 'static>(context: &mut Context<'_>, representation: u32) -> Resource<T> {
    context.data_mut().has_handles = true;
    Resource::new_own(representation)
}

/// Links a function that costs [`CALL_FUEL`] per call.
fn link<Params, Return>(
    linker: &mut LinkerInstance<'_, HostState>,
    item: &str,
    run: impl Fn(Context<'_>, Params) -> wasmtime::Result<Return> + Send + Sync + 'static,
) -> wasmtime::Result<()>
where
    Params: ComponentNamedList + Lift + 'static,
    Return: ComponentNamedList + Lower + 'static,
{
    linker.func_wrap(item, move |mut context: Context<'_>, params: Params| {
        charge_wasi(&mut context, CALL_FUEL)?;
        run(context, params)
    })
}

fn define_function(linker: &mut LinkerInstance<'_, HostState>, interface: &str, item: &str) -> wasmtime::Result<bool> {
    match interface {
        "wasi:io/streams" if item.contains("input-stream.") => define_input(linker, item),
        "wasi:io/streams" => define_output(linker, item),
        "wasi:io/error" | "wasi:io/poll" => define_poll(linker, item),
        "wasi:clocks/monotonic-clock" | "wasi:clocks/wall-clock" => define_clock(linker, interface, item),
        "wasi:random/random" | "wasi:random/insecure" | "wasi:random/insecure-seed" => define_random(linker, item),
        _ => define_environment(linker, item),
    }
}

fn define_environment(linker: &mut LinkerInstance<'_, HostState>, item: &str) -> wasmtime::Result<bool> {
    match item {
        "get-environment" => link(linker, item, |_, (): ()| Ok((Vec::<(String, String)>::new(),)))?,
        "get-arguments" => link(linker, item, |context: Context<'_>, (): ()| Ok((context.data().arguments(),)))?,
        "initial-cwd" => link(linker, item, |_, (): ()| Ok((None::<String>,)))?,
        "get-directories" => link(linker, item, |_, (): ()| Ok((Vec::<(Resource<Descriptor>, String)>::new(),)))?,
        "get-stdin" => link(linker, item, |mut context, (): ()| Ok((handle::<InputStream>(&mut context, 0),)))?,
        "get-stdout" => link(linker, item, |mut context, (): ()| Ok((handle::<OutputStream>(&mut context, STDOUT),)))?,
        "get-stderr" => link(linker, item, |mut context, (): ()| Ok((handle::<OutputStream>(&mut context, STDERR),)))?,
        "get-terminal-stdin" => link(linker, item, |_, (): ()| Ok((None::<Resource<TerminalInput>>,)))?,
        // C programs fully buffer their output unless it goes to a terminal. Lines would then be logged with the index
        // of a later entry, or never.
        "get-terminal-stdout" => {
            link(linker, item, |mut context, (): ()| Ok((Some(handle::<TerminalOutput>(&mut context, 0)),)))?
        }
        // Standard error is unbuffered anyway, and some programs would write color codes to a terminal.
        "get-terminal-stderr" => link(linker, item, |_, (): ()| Ok((None::<Resource<TerminalOutput>>,)))?,
        "exit" => link(linker, item, |_, (status,): (Result<(), ()>,)| -> wasmtime::Result<()> {
            let outcome = if status.is_ok() { "success" } else { "failure" };
            Err(Forbidden(format!("it called exit with {outcome}")).into())
        })?,
        "exit-with-code" => link(linker, item, |_, (code,): (u8,)| -> wasmtime::Result<()> {
            Err(Forbidden(format!("it called exit with code {code}")).into())
        })?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Standard input is closed.
fn define_input(linker: &mut LinkerInstance<'_, HostState>, item: &str) -> wasmtime::Result<bool> {
    type Input = Resource<InputStream>;
    match item {
        "[method]input-stream.read" | "[method]input-stream.blocking-read" => {
            link(linker, item, |_, (_, _): (Input, u64)| Ok((Err::<Vec<u8>, StreamError>(StreamError::Closed),)))?
        }
        "[method]input-stream.skip" | "[method]input-stream.blocking-skip" => {
            link(linker, item, |_, (_, _): (Input, u64)| Ok((Err::<u64, StreamError>(StreamError::Closed),)))?
        }
        "[method]input-stream.subscribe" => {
            link(linker, item, |mut context, (_,): (Input,)| Ok((ready(&mut context),)))?
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Output goes to the node's log and never blocks.
fn define_output(linker: &mut LinkerInstance<'_, HostState>, item: &str) -> wasmtime::Result<bool> {
    type Output = Resource<OutputStream>;
    match item {
        "[method]output-stream.check-write" => {
            link(linker, item, |_, (_,): (Output,)| Ok((Ok::<u64, StreamError>(MAX_CHUNK_BYTES),)))?
        }
        "[method]output-stream.write" | "[method]output-stream.blocking-write-and-flush" => link(
            linker,
            item,
            |mut context: Context<'_>, (stream, bytes): (Output, Vec<u8>)| -> wasmtime::Result<Written> {
                charge_wasi(&mut context, OUTPUT_BYTE_FUEL * bytes.len() as u64)?;
                context.data_mut().print(stream.rep() == STDERR, &bytes);
                Ok((Ok(()),))
            },
        )?,
        "[method]output-stream.flush" | "[method]output-stream.blocking-flush" => {
            link(linker, item, |_, (_,): (Output,)| -> wasmtime::Result<Written> { Ok((Ok(()),)) })?
        }
        // Zeroes are useless in a log, so they are dropped.
        "[method]output-stream.write-zeroes" | "[method]output-stream.blocking-write-zeroes-and-flush" => {
            link(linker, item, |_, (_, _): (Output, u64)| -> wasmtime::Result<Written> { Ok((Ok(()),)) })?
        }
        "[method]output-stream.splice" | "[method]output-stream.blocking-splice" => {
            link(linker, item, |_, (_, _, _): (Output, Resource<InputStream>, u64)| {
                Ok((Err::<u64, StreamError>(StreamError::Closed),))
            })?
        }
        "[method]output-stream.subscribe" => {
            link(linker, item, |mut context, (_,): (Output,)| Ok((ready(&mut context),)))?
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Returns a pollable that is always ready. Only the pollables of clocks have a deadline.
fn ready(context: &mut Context<'_>) -> Resource<Pollable> {
    handle(context, Timers::READY)
}

fn define_poll(linker: &mut LinkerInstance<'_, HostState>, item: &str) -> wasmtime::Result<bool> {
    match item {
        "[method]pollable.ready" => {
            link(linker, item, |mut context: Context<'_>, (pollable,): (Resource<Pollable>,)| {
                Ok((context.data_mut().is_ready(pollable.rep()),))
            })?
        }
        "[method]pollable.block" => {
            link(linker, item, |mut context: Context<'_>, (pollable,): (Resource<Pollable>,)| {
                context.data_mut().wait(&[pollable.rep()]);
                Ok(())
            })?
        }
        "poll" => link(linker, item, |mut context: Context<'_>, (pollables,): (Vec<Resource<Pollable>>,)| {
            charge_wasi(&mut context, CALL_FUEL * pollables.len() as u64)?;
            let pollables: Vec<u32> = pollables.iter().map(Resource::rep).collect();
            Ok((context.data_mut().wait(&pollables),))
        })?,
        "[method]error.to-debug-string" => link(linker, item, |_, (_,): (Resource<IoError>,)| Ok((String::new(),)))?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn define_clock(linker: &mut LinkerInstance<'_, HostState>, interface: &str, item: &str) -> wasmtime::Result<bool> {
    match (interface, item) {
        ("wasi:clocks/wall-clock", "now") => link(linker, item, |mut context: Context<'_>, (): ()| {
            // Marks the answer to a service's query as dependent on the time.
            if let Some(transaction) = &mut context.data_mut().transaction {
                _ = transaction.now_ms();
            }
            let time_ms = context.data().time_ms();
            let nanoseconds = (time_ms % 1000) as u32 * MILLISECOND_NS;
            Ok((Datetime { seconds: time_ms / 1000, nanoseconds },))
        })?,
        ("wasi:clocks/wall-clock", "resolution") => {
            link(linker, item, |_, (): ()| Ok((Datetime { seconds: 0, nanoseconds: MILLISECOND_NS },)))?
        }
        ("wasi:clocks/monotonic-clock", "now") => {
            link(linker, item, |mut context: Context<'_>, (): ()| Ok((context.data_mut().monotonic_ns(),)))?
        }
        ("wasi:clocks/monotonic-clock", "resolution") => {
            link(linker, item, |_, (): ()| Ok((u64::from(MILLISECOND_NS),)))?
        }
        ("wasi:clocks/monotonic-clock", "subscribe-instant") => {
            link(linker, item, |mut context: Context<'_>, (at_ns,): (u64,)| {
                charge_wasi(&mut context, SLOW_CALL_FUEL)?;
                let timer = context.data_mut().timer_at(at_ns);
                Ok((handle::<Pollable>(&mut context, timer),))
            })?
        }
        ("wasi:clocks/monotonic-clock", "subscribe-duration") => {
            link(linker, item, |mut context: Context<'_>, (after_ns,): (u64,)| {
                charge_wasi(&mut context, SLOW_CALL_FUEL)?;
                let timer = context.data_mut().timer_after(after_ns);
                Ok((handle::<Pollable>(&mut context, timer),))
            })?
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn define_random(linker: &mut LinkerInstance<'_, HostState>, item: &str) -> wasmtime::Result<bool> {
    match item {
        "get-random-bytes" | "get-insecure-random-bytes" => {
            link(linker, item, |mut context: Context<'_>, (length,): (u64,)| {
                if length > MAX_CHUNK_BYTES {
                    let message =
                        format!("it asked for {length} random bytes at once, and the limit is {MAX_CHUNK_BYTES}");
                    return Err(Forbidden(message).into());
                }
                charge_wasi(&mut context, RANDOM_BYTE_FUEL * length)?;
                Ok((context.data_mut().random_bytes(length as usize),))
            })?
        }
        "get-random-u64" | "get-insecure-random-u64" => {
            link(linker, item, |mut context: Context<'_>, (): ()| Ok((context.data_mut().random_u64(),)))?
        }
        "insecure-seed" => link(linker, item, |mut context: Context<'_>, (): ()| {
            charge_wasi(&mut context, SLOW_CALL_FUEL)?;
            Ok((context.data().hash_seed(),))
        })?,
        _ => return Ok(false),
    }
    Ok(true)
}
