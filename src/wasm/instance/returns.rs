//! Reads what commands and queries return, with fewer allocations than the generated bindings need. Most of those would be
//! freed by another thread, which costs more than a small command itself.
//!
//! wasmtime has no stable way to do that, so this file depends on its pinned version.
#![allow(unsafe_code)]

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use wasmtime::component::__internal::{CanonicalAbiInfo, InstanceType, InterfaceType, LiftContext};
use wasmtime::component::{ComponentType, Instance, Lift, TypedFunc, WasmList};
use wasmtime::{Result, Store, bail, ensure, format_err};

use crate::feature_level::FeatureLevel;
use crate::machine::{BackendAnswer, BackendCommand, BackendOutcome, Key};
use crate::wasm::contract::exports::zraft::backend::machine;
use crate::wasm::host_state::HostState;
use crate::wasm::world::{MACHINE, SINGLE_COMMAND};

/// Keys share buffers of this size. A key keeps its whole buffer alive, but nothing keeps keys for long.
const KEY_BUFFER_BYTES: usize = 2 << 10;

/// A longer key could leave much of a buffer unused.
const MAX_SHARING_KEY_BYTES: usize = KEY_BUFFER_BYTES / 8;

/// The size of a list in a guest's memory: an address and a length.
const LIST_BYTES: usize = 8;

thread_local! {
    static KEY_BUFFER: RefCell<BytesMut> = RefCell::default();
}

/// The functions `apply` and `query` of an instance.
#[derive(Clone, Copy)]
pub(super) struct HotFunctions {
    /// The `apply` of [`SINGLE_COMMAND`]. It saves a call into the guest's allocator, and two lists.
    apply_single: Option<TypedFunc<(machine::Command<'static>,), (Outcome,)>>,
    /// The `apply` of [`MACHINE`], which gets lists of one command.
    apply_list: TypedFunc<(&'static [machine::Command<'static>],), (OnlyOutcome,)>,
    query: TypedFunc<(&'static [u8],), (Answer,)>,
}

impl HotFunctions {
    pub(super) fn of(store: &mut Store<HostState>, instance: &Instance) -> Result<Self> {
        let mut find = |interface, name| {
            let interface = instance.get_export_index(&mut *store, None, interface)?;
            instance.get_export_index(&mut *store, Some(&interface), name)
        };
        let single = find(SINGLE_COMMAND, "apply");
        let [list, query] = ["apply", "query"]
            .map(|name| find(MACHINE, name).ok_or_else(|| format_err!("the function {name} is missing")));

        Ok(Self {
            apply_single: single.map(|single| instance.get_typed_func(&mut *store, single)).transpose()?,
            apply_list: instance.get_typed_func(&mut *store, list?)?,
            query: instance.get_typed_func(store, query?)?,
        })
    }

    /// The two functions for commands leave different traces in the guest's heap, which a reply can show. So all peers
    /// must choose the same one, and below `SINGLE_COMMANDS` some peers might know only that of [`MACHINE`].
    pub(super) fn apply(
        self,
        store: &mut Store<HostState>,
        command: &BackendCommand,
        level: FeatureLevel,
    ) -> Result<BackendOutcome> {
        let BackendCommand { at, session, data, caller: _ } = command;
        let command = machine::Command { index: at.index, time_ms: at.time_ms, session: *session, data };
        let Outcome { reply, changed } = match self.apply_single {
            Some(function) if level >= FeatureLevel::SINGLE_COMMANDS => function.call(store, (command,))?.0,
            _ => self.apply_list.call(store, (&[command],))?.0.0,
        };
        Ok(BackendOutcome { reply: reply.map(Bytes::from), changed: changed.0 })
    }

    pub(super) fn query(self, store: &mut Store<HostState>, request: &[u8]) -> Result<BackendAnswer> {
        let (Answer { reply, watched },) = self.query.call(store, (request,))?;
        Ok(BackendAnswer { reply: reply.map(Bytes::from), watched: watched.0 })
    }
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct Outcome {
    reply: Result<Vec<u8>, String>,
    changed: Keys,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct Answer {
    reply: Result<Vec<u8>, String>,
    watched: Keys,
}

/// A `list<outcome>` that must have one element.
struct OnlyOutcome(Outcome);

/// A `list<key>`.
struct Keys(Vec<Key>);

/// Gives a type the layout and the type check of a list.
macro_rules! laid_out_as {
    ($name:ty, $list:ty) => {
        // SAFETY: the three items must describe the same type, and are all taken from one.
        unsafe impl ComponentType for $name {
            type Lower = <$list as ComponentType>::Lower;
            const ABI: CanonicalAbiInfo = <$list as ComponentType>::ABI;

            fn typecheck(ty: &InterfaceType, types: &InstanceType<'_>) -> Result<()> {
                <$list as ComponentType>::typecheck(ty, types)
            }
        }
    };
}

laid_out_as!(OnlyOutcome, Vec<Outcome>);
laid_out_as!(Keys, Vec<Vec<u8>>);

// SAFETY: it reads the list that its `ComponentType` describes, and only with safe code.
unsafe impl Lift for OnlyOutcome {
    fn linear_lift_from_flat(_: &mut LiftContext<'_>, _: InterfaceType, _: &Self::Lower) -> Result<Self> {
        bail!("a list is always returned in memory")
    }

    fn linear_lift_from_memory(cx: &mut LiftContext<'_>, ty: InterfaceType, bytes: &[u8]) -> Result<Self> {
        let (element, outcomes) = elements::<Outcome>(cx, ty, bytes)?;
        let count = outcomes.len() / Outcome::SIZE32;
        ensure!(count == 1, "it returned {count} outcomes for one command");
        Outcome::linear_lift_from_memory(cx, element, outcomes).map(Self)
    }
}

// SAFETY: as above.
unsafe impl Lift for Keys {
    fn linear_lift_from_flat(cx: &mut LiftContext<'_>, ty: InterfaceType, flat: &Self::Lower) -> Result<Self> {
        Vec::<Vec<u8>>::linear_lift_from_flat(cx, ty, flat).map(|keys| Self(to_keys(keys)))
    }

    fn linear_lift_from_memory(cx: &mut LiftContext<'_>, ty: InterfaceType, bytes: &[u8]) -> Result<Self> {
        let (element, lists) = elements::<Vec<u8>>(cx, ty, bytes)?;
        let mut keys = Vec::with_capacity(lists.len() / LIST_BYTES);
        for list in lists.as_chunks::<LIST_BYTES>().0 {
            keys.push(copy_key(elements::<u8>(cx, element, list)?.1));
        }
        Ok(Self(keys))
    }
}

/// Returns the type of a list's elements, and the memory that they take. `list` is its address and its length.
#[inline]
fn elements<'a, T: Lift>(
    cx: &mut LiftContext<'a>,
    ty: InterfaceType,
    list: &[u8],
) -> Result<(InterfaceType, &'a [u8])> {
    // This checks the bounds and the alignment, and counts the list against the limit on returned bytes.
    let length = WasmList::<T>::linear_lift_from_memory(cx, ty, list)?.len();
    let (InterfaceType::List(ty), Some(address)) = (ty, list.first_chunk()) else { bail!("a list was expected") };

    let address = u32::from_le_bytes(*address) as usize;
    Ok((cx.types[ty].element, &cx.memory()[address..][..length * T::SIZE32]))
}

pub(super) fn to_keys(keys: Vec<Vec<u8>>) -> Vec<Key> {
    keys.into_iter().map(Bytes::from).collect()
}

fn copy_key(key: &[u8]) -> Key {
    if key.len() > MAX_SHARING_KEY_BYTES {
        return Bytes::copy_from_slice(key);
    }
    KEY_BUFFER.with_borrow_mut(|buffer| {
        if buffer.capacity() < key.len() {
            *buffer = BytesMut::with_capacity(KEY_BUFFER_BYTES);
        }
        buffer.extend_from_slice(key);
        buffer.split().freeze()
    })
}
