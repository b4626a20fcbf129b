//! The imports of a service: the store, the indexes and the context of the call, as defined in `wit/service.wit`.
//! Interpreters also import `abort`, from `wit/script.wit`.
//!
//! Imports cost fuel per call and per byte; otherwise a loop of scans would be nearly free. The costs must be the same
//! on every replica, so changing them requires a new feature level.

use bytes::Bytes;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, ComponentType, Lift, LinkerInstance, Lower, WasmList};
use wasmtime::{Engine, StoreContextMut};

use crate::machine::CallerKind;
use crate::protocol::outbound::header_bytes;
use crate::protocol::{HttpRequest, HttpResponse, SendOptions};
use crate::service::{KeyRange, Lifetime, Order, Page, StoreError, Transaction, UnknownReason};
use crate::util::text::shorten;
use crate::wasm::call::MAX_FAULT_MESSAGE_BYTES;
use crate::wasm::host_state::HostState;
use crate::wasm::logging;
use crate::wasm::wasi::{Forbidden, charge};
use crate::wasm::world::is_of_contract;

/// The interfaces, without their version.
const STORE: &str = "zraft:service/store";
const INDEXES: &str = "zraft:service/indexes";
const CONTEXT: &str = "zraft:service/context";
const SCRIPT_HOST: &str = "zraft:script/host";

/// Fuel for a store call. It takes 2 to 4 µs, in which a component executes a few thousand instructions.
const STORE_CALL_FUEL: u64 = 4_000;

/// Fuel for each key of a page, which takes about 1 µs.
const ENTRY_FUEL: u64 = 1_000;

/// Fuel for each byte that is read. It is copied twice.
const READ_BYTE_FUEL: u64 = 1;

/// Fuel for each byte that is written. It is also hashed, kept in memory and written to disk.
const WRITTEN_BYTE_FUEL: u64 = 10;

/// Fuel for a call that reads the context.
const CONTEXT_CALL_FUEL: u64 = 100;

type Context<'a> = StoreContextMut<'a, HostState>;
type SendWithParams = (String, WitHttpRequest, WitSendOptions, Vec<u8>);

/// Whether an import is a compatible version of one of these interfaces.
pub(in crate::wasm) fn is_provided(interface: &str) -> bool {
    [STORE, INDEXES, CONTEXT, SCRIPT_HOST].iter().any(|provided| is_of_contract(interface, provided))
}

/// Whether a component imports `context.why-unknown`.
pub(super) fn imports_why_unknown(engine: &Engine, component: &Component) -> bool {
    component.component_type().imports(engine).any(|(name, import)| match import.ty {
        ComponentItem::ComponentInstance(instance) if is_of_contract(name, CONTEXT) => {
            instance.exports(engine).any(|(function, _)| function == "why-unknown")
        }
        _ => false,
    })
}

/// Links a function of one of these interfaces. Returns false if there is no such function.
pub(in crate::wasm) fn define(
    linker: &mut LinkerInstance<'_, HostState>,
    interface: &str,
    function: &str,
) -> wasmtime::Result<bool> {
    match interface {
        _ if is_of_contract(interface, STORE) => define_store(linker, function),
        _ if is_of_contract(interface, INDEXES) => define_indexes(linker, function),
        _ if is_of_contract(interface, SCRIPT_HOST) => define_abort(linker, function),
        _ => define_context(linker, function),
    }
}

fn define_abort(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    let abort = |_: Context<'_>, (cause,): (String,)| -> wasmtime::Result<()> {
        // A cause is one line of a log.
        let lines: Vec<_> = shorten(&cause, MAX_FAULT_MESSAGE_BYTES).lines().map(str::trim).collect();
        Err(Forbidden(lines.join(" ")).into())
    };
    if function == "abort" { linker.func_wrap(function, abort).map(|()| true) } else { Ok(false) }
}

fn define_store(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    match function {
        "get" => linker.func_wrap(function, |mut context: Context<'_>, (key,): (WasmList<u8>,)| {
            charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * key.len() as u64)?;
            let value = operate_with_memory(&mut context, |store, memory| store.get(key.as_le_slice(memory)))?;
            charge(&mut context, READ_BYTE_FUEL * value.as_ref().map_or(0, Bytes::len) as u64)?;
            Ok((value.map(Vec::from),))
        })?,
        "put" => linker.func_wrap(function, |mut context: Context<'_>, (key, value): (WasmList<u8>, Vec<u8>)| {
            charge_write(&mut context, key.len() + value.len())?;
            operate_with_memory(&mut context, |store, memory| store.put(key.as_le_slice(memory), value.into()))
        })?,
        "put-for" => linker.func_wrap(
            function,
            |mut context: Context<'_>, (key, value, lifetime): (Vec<u8>, Vec<u8>, WitLifetime)| {
                charge_write(&mut context, key.len() + value.len())?;
                Ok((operate(&mut context, |store| store.put_for(key.into(), value.into(), lifetime.into()))?,))
            },
        )?,
        "lifetime-of" => linker.func_wrap(function, |mut context: Context<'_>, (key,): (Vec<u8>,)| {
            charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * key.len() as u64)?;
            Ok((operate(&mut context, |store| store.lifetime_of(&key.into()))?.map(WitLifetime::from),))
        })?,
        "set-lifetime" => linker.func_wrap(
            function,
            |mut context: Context<'_>, (key, lifetime): (Vec<u8>, Option<WitLifetime>)| {
                charge_write(&mut context, key.len())?;
                Ok((operate(&mut context, |store| store.set_lifetime(&key.into(), lifetime.map(Lifetime::from)))?,))
            },
        )?,
        "delete" => linker.func_wrap(function, |mut context: Context<'_>, (key,): (Vec<u8>,)| {
            charge_write(&mut context, key.len())?;
            operate(&mut context, |store| store.delete(&key.into()))
        })?,
        "scan" => linker.func_wrap(
            function,
            |mut context: Context<'_>, (range, order, limit): (WitRange, WitOrder, u32)| {
                charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * range.len() as u64)?;
                let page = operate(&mut context, |store| store.scan(&range.into(), order.into(), limit))?;
                hand_over(&mut context, page)
            },
        )?,
        "delete-range" => linker.func_wrap(function, |mut context: Context<'_>, (range,): (WitRange,)| {
            charge_write(&mut context, range.len())?;
            operate(&mut context, |store| store.delete_range(&range.into()))
        })?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn define_indexes(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    let scan = |mut context: Context<'_>, (index, range, order, limit): (String, WitRange, WitOrder, u32)| {
        charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * (index.len() + range.len()) as u64)?;
        let page = operate(&mut context, |store| store.scan_index(&index, &range.into(), order.into(), limit))?;
        hand_over(&mut context, page)
    };
    let table_of = |mut context: Context<'_>, (index,): (String,)| {
        charge(&mut context, CONTEXT_CALL_FUEL + READ_BYTE_FUEL * index.len() as u64)?;
        Ok((operate(&mut context, |store| store.table_of(&index))?,))
    };
    let key_of = |mut context: Context<'_>, (index, row): (String, Vec<u8>)| {
        charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * (index.len() + row.len()) as u64)?;
        Ok((operate(&mut context, |store| store.index_key_of(&index, &row.into()))?,))
    };
    match function {
        "scan" => linker.func_wrap(function, scan)?,
        "table-of" => linker.func_wrap(function, table_of)?,
        "key-of" => linker.func_wrap(function, key_of)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn define_context(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    match function {
        "index" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, CONTEXT_CALL_FUEL)?;
            Ok((transaction(&mut context)?.context().at.index,))
        })?,
        "next-id" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, STORE_CALL_FUEL)?;
            Ok((operate(&mut context, Transaction::next_id)?,))
        })?,
        "now-ms" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, CONTEXT_CALL_FUEL)?;
            Ok((transaction(&mut context)?.now_ms(),))
        })?,
        "session" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, CONTEXT_CALL_FUEL)?;
            Ok((transaction(&mut context)?.caller().session,))
        })?,
        "user" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, CONTEXT_CALL_FUEL)?;
            Ok((transaction(&mut context)?.caller().user().map(str::to_owned),))
        })?,
        "caller" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            charge(&mut context, CONTEXT_CALL_FUEL)?;
            Ok((WitCallerKind::from(transaction(&mut context)?.caller().kind()),))
        })?,
        "claim" => linker.func_wrap(function, |mut context: Context<'_>, (name,): (String,)| {
            charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * name.len() as u64)?;
            Ok((operate(&mut context, |store| store.claim(&name))?,))
        })?,
        "config" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            let config = transaction(&mut context)?.context().config.clone();
            charge(&mut context, CONTEXT_CALL_FUEL + READ_BYTE_FUEL * config.len() as u64)?;
            Ok((Vec::from(config),))
        })?,
        "log" => return logging::define(linker, function),
        "set-timer" => {
            linker.func_wrap(function, |mut context: Context<'_>, (name, at_ms, data): (String, u64, Vec<u8>)| {
                charge_write(&mut context, name.len() + data.len())?;
                operate(&mut context, |store| store.set_timer(&name, at_ms, data.into()))
            })?
        }
        "cancel-timer" => linker.func_wrap(function, |mut context: Context<'_>, (name,): (String,)| {
            charge_write(&mut context, name.len())?;
            operate(&mut context, |store| store.cancel_timer(&name))
        })?,
        _ => return define_outside(linker, function),
    }
    Ok(true)
}

fn define_outside(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    match function {
        "emit" => linker.func_wrap(function, |mut context: Context<'_>, (stream, data): (String, Vec<u8>)| {
            charge_write(&mut context, stream.len() + data.len())?;
            operate(&mut context, |store| store.emit(&stream, data.into()))
        })?,
        "send" => linker.func_wrap(
            function,
            |mut context: Context<'_>, (kind, request, state): (String, WitHttpRequest, Vec<u8>)| {
                send(&mut context, &kind, request, SendOptions::default(), &state)
            },
        )?,
        "send-with" => linker.func_wrap(
            function,
            |mut context: Context<'_>, (kind, request, options, state): SendWithParams| {
                let WitSendOptions { key, final_statuses, obeys_retry_headers } = options;
                send(&mut context, &kind, request, SendOptions { key, final_statuses, obeys_retry_headers }, &state)
            },
        )?,
        "cancel-request" => linker.func_wrap(function, |mut context: Context<'_>, (id,): (u64,)| {
            charge_write(&mut context, size_of::<u64>())?;
            Ok((operate(&mut context, |store| store.cancel_request(id))?,))
        })?,
        "why-unknown" => linker.func_wrap(function, |mut context: Context<'_>, (): ()| {
            let reason = transaction(&mut context)?.why_unknown();
            let bytes = reason.last_response.as_ref().map_or(0, |it| header_bytes(&it.headers) + it.body.len());
            charge(&mut context, STORE_CALL_FUEL + READ_BYTE_FUEL * bytes as u64)?;
            Ok((WitUnknownReason::from(reason),))
        })?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn send(
    context: &mut Context<'_>,
    kind: &str,
    request: WitHttpRequest,
    options: SendOptions,
    state: &[u8],
) -> wasmtime::Result<(u64,)> {
    let WitHttpRequest { method, path, headers, body, timeout_ms } = request;
    let request = HttpRequest { method, path, headers, body: body.into() };
    charge_write(context, kind.len() + request.size_bytes() + options.size_bytes() + state.len())?;
    Ok((operate(context, |store| store.send_with(kind, request, timeout_ms, options, state))?,))
}

fn transaction<'a>(context: &'a mut Context<'_>) -> Result<&'a mut Transaction, Forbidden> {
    context.data_mut().transaction.as_deref_mut().ok_or_else(outside_of_call)
}

fn outside_of_call() -> Forbidden {
    Forbidden("it used the store or the context outside of a call".to_owned())
}

/// Runs a store operation, and charges the fuel that the store reports for its internal work.
fn operate<T>(
    context: &mut Context<'_>,
    operation: impl FnOnce(&mut Transaction) -> Result<T, StoreError>,
) -> wasmtime::Result<T> {
    operate_with_memory(context, |store, _| operation(store))
}

/// Like [`operate`], for an operation that borrows its arguments from the guest's memory.
fn operate_with_memory<T>(
    context: &mut Context<'_>,
    operation: impl FnOnce(&mut Transaction, &Context<'_>) -> Result<T, StoreError>,
) -> wasmtime::Result<T> {
    let fuel_left = context.get_fuel()?;
    let mut store = context.data_mut().transaction.take().ok_or_else(outside_of_call)?;
    store.limit_fuel(fuel_left);
    let result = operation(&mut store, context);
    let fuel = store.take_fuel();
    context.data_mut().transaction = Some(store);

    if fuel > 0 {
        charge(context, fuel)?;
    }
    Ok(result?)
}

/// Charges for a page, and converts it.
fn hand_over(context: &mut Context<'_>, page: Page) -> wasmtime::Result<(WitPage,)> {
    let bytes: usize = page.entries.iter().map(|(key, value)| key.len() + value.len()).sum();
    charge(context, ENTRY_FUEL * page.entries.len() as u64 + READ_BYTE_FUEL * bytes as u64)?;
    Ok((page.into(),))
}

fn charge_write(context: &mut Context<'_>, bytes: usize) -> wasmtime::Result<()> {
    charge(context, STORE_CALL_FUEL + WRITTEN_BYTE_FUEL * bytes as u64)
}

/// `store.lifetime`
#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
enum WitLifetime {
    #[component(name = "session")]
    Session(u64),
    #[component(name = "until")]
    Until(u64),
}

impl From<WitLifetime> for Lifetime {
    fn from(lifetime: WitLifetime) -> Self {
        match lifetime {
            WitLifetime::Session(session) => Self::Session(session),
            WitLifetime::Until(time_ms) => Self::Until(time_ms),
        }
    }
}

impl From<Lifetime> for WitLifetime {
    fn from(lifetime: Lifetime) -> Self {
        match lifetime {
            Lifetime::Session(session) => Self::Session(session),
            Lifetime::Until(time_ms) => Self::Until(time_ms),
        }
    }
}

/// `store.range`
#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct WitRange {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl WitRange {
    fn len(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Vec::len)
    }
}

impl From<WitRange> for KeyRange {
    fn from(range: WitRange) -> Self {
        Self { start: range.start.into(), end: range.end.map(Bytes::from) }
    }
}

impl From<KeyRange> for WitRange {
    fn from(range: KeyRange) -> Self {
        Self { start: range.start.into(), end: range.end.map(Vec::from) }
    }
}

/// `store.order`. Only the engine constructs the variants, from the guest's discriminants.
#[allow(dead_code)]
#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
enum WitOrder {
    #[component(name = "ascending")]
    Ascending,
    #[component(name = "descending")]
    Descending,
}

impl From<WitOrder> for Order {
    fn from(order: WitOrder) -> Self {
        match order {
            WitOrder::Ascending => Self::Ascending,
            WitOrder::Descending => Self::Descending,
        }
    }
}

/// `context.caller-kind`
#[derive(Clone, Copy, ComponentType, Lower)]
#[component(enum)]
#[repr(u8)]
pub(in crate::wasm) enum WitCallerKind {
    #[component(name = "anonymous")]
    Anonymous,
    #[component(name = "user")]
    User,
    #[component(name = "administrator")]
    Administrator,
    #[component(name = "host")]
    Host,
}

impl From<CallerKind> for WitCallerKind {
    fn from(kind: CallerKind) -> Self {
        match kind {
            CallerKind::Anonymous => Self::Anonymous,
            CallerKind::User => Self::User,
            CallerKind::Administrator => Self::Administrator,
            CallerKind::Host => Self::Host,
        }
    }
}

/// `context.http-request`
#[derive(ComponentType, Lift)]
#[component(record)]
struct WitHttpRequest {
    method: String,
    path: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    #[component(name = "timeout-ms")]
    timeout_ms: u64,
}

/// `context.send-options`
#[derive(ComponentType, Lift)]
#[component(record)]
struct WitSendOptions {
    key: Option<String>,
    #[component(name = "final-statuses")]
    final_statuses: Vec<u16>,
    #[component(name = "obey-retry-headers")]
    obeys_retry_headers: bool,
}

/// `context.http-response`
#[derive(ComponentType, Lower)]
#[component(record)]
struct WitHttpResponse {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    truncated: bool,
}

impl From<HttpResponse> for WitHttpResponse {
    fn from(HttpResponse { status, headers, body, is_truncated }: HttpResponse) -> Self {
        Self { status, headers, body: body.into(), truncated: is_truncated }
    }
}

/// `context.unknown-reason`
#[derive(ComponentType, Lower)]
#[component(record)]
struct WitUnknownReason {
    cancelled: bool,
    #[component(name = "never-sent")]
    never_sent: bool,
    #[component(name = "last-response")]
    last_response: Option<WitHttpResponse>,
}

impl From<UnknownReason> for WitUnknownReason {
    fn from(UnknownReason { is_cancelled, was_never_sent, last_response }: UnknownReason) -> Self {
        Self { cancelled: is_cancelled, never_sent: was_never_sent, last_response: last_response.map(Into::into) }
    }
}

/// `store.page`
#[derive(ComponentType, Lower)]
#[component(record)]
struct WitPage {
    entries: Vec<(Vec<u8>, Vec<u8>)>,
    rest: Option<WitRange>,
}

impl From<Page> for WitPage {
    fn from(page: Page) -> Self {
        let entries = page.entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Self { entries, rest: page.rest.map(WitRange::from) }
    }
}
