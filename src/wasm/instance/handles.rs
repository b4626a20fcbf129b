//! Copies an instance's table of resource handles. Guests keep their numbers in memory, as that of standard output.
//!
//! The engine hides the table, but the canonical ABI defines it: a new handle gets the number that was freed last, or
//! else the next unused one. So placeholders reveal the free numbers, and a handle that is taken out and given back
//! keeps its number. Nothing is recorded while the guest runs.

use serde::{Deserialize, Serialize};
use wasmtime::component::__internal::{CanonicalAbiInfo, InstanceType, InterfaceType, LiftContext};
use wasmtime::component::{ComponentType, Lift, ResourceAny};
use wasmtime::{Result, ensure, format_err};

use super::hooks::Hooks;
use crate::wasm::instrument::image_hooks::{FREE_TAIL, GIVE, NEW, OCCUPY, REP, TAKE, VACATE, name_for};
use crate::wasm::limits::MAX_HANDLES;
use crate::wasm::wasi;

/// The contents of a table. They are part of the format of images.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Handles {
    held: Vec<Handle>,
    /// The free numbers below `tail`, in the order in which they will be used.
    free: Vec<u32>,
    /// After those, the numbers from this one on are used in order.
    tail: u32,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Handle {
    number: u32,
    ty: HandleType,
    representation: u32,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum HandleType {
    /// A type that the component defines, counted in the order of its `resource.new` built-ins.
    Own(u32),
    /// A type of WASI, by its name.
    Wasi(String),
}

impl Handles {
    /// Whether each number below the tail is either held or free, and the tail is one that a guest can reach.
    pub(super) fn is_valid(&self) -> bool {
        let mut numbers: Vec<_> = self.held.iter().map(|handle| handle.number).chain(self.free.clone()).collect();
        numbers.sort_unstable();
        (1..=2 * MAX_HANDLES as u32).contains(&self.tail) && numbers.into_iter().eq(1..self.tail)
    }

    /// Reads a table, and leaves it as it was. Returns `None` if the type of a handle has no hooks.
    pub(super) fn read(hooks: &mut Hooks<'_>) -> Result<Option<Self>> {
        let tail = hooks.call(FREE_TAIL, MAX_HANDLES as u32)?;
        let free = occupy_below(hooks, tail)?;
        vacate(hooks, free.iter().copied())?;

        let mut held = Vec::new();
        for number in (1..tail).filter(|number| !free.contains(number)) {
            let Some(handle) = Handle::read(hooks, number)? else { return Ok(None) };
            held.push(handle);
        }
        Ok(Some(Self { held, free, tail }))
    }

    /// Replaces the table of an instance that has just started. No destructor runs.
    pub(super) fn write(&self, hooks: &mut Hooks<'_>) -> Result<()> {
        let started = Self::read(hooks)?.ok_or_else(|| format_err!("its start leaves a handle of an unknown type"))?;
        for handle in &started.held {
            let position = handle.position(hooks)?;
            // The host keeps it, which must not count against the guest.
            let _: ResourceAny = hooks.call_with(&name_for(TAKE, position), (handle.number,))?;
            hooks.max_handles += 1;
        }

        let tail = self.tail.max(started.tail);
        occupy_below(hooks, tail)?;
        for handle in &self.held {
            hooks.call(VACATE, handle.number)?;
            handle.create(hooks)?;
        }
        vacate(hooks, self.free.iter().copied().chain(self.tail..tail))
    }
}

impl Handle {
    /// Tries each type in turn.
    fn read(hooks: &mut Hooks<'_>, number: u32) -> Result<Option<Self>> {
        let mut position = 0;
        while hooks.has(&name_for(TAKE, position)) {
            if let IfOfType(Some(resource)) = hooks.call_with(&name_for(TAKE, position), (number,))? {
                return Self::give_back(hooks, number, position, resource).map(Some);
            }
            position += 1;
        }
        Ok(None)
    }

    /// Returns a resource that was just taken to the table, and learns its representation on the way.
    fn give_back(hooks: &mut Hooks<'_>, number: u32, position: usize, resource: ResourceAny) -> Result<Self> {
        if hooks.has(&name_for(REP, position)) {
            let _: u32 = hooks.call_with(&name_for(GIVE, position), (resource,))?;
            let representation = hooks.call(&name_for(REP, position), number)?;
            return Ok(Self { number, ty: HandleType::Own(position as u32), representation });
        }
        let (name, representation) = wasi::into_representation(hooks.store, resource)?;
        let handle = Self { number, ty: HandleType::Wasi(name.to_owned()), representation };
        handle.create(hooks)?;
        Ok(handle)
    }

    /// The position of its type among the hooks, where the component's own types come first.
    fn position(&self, hooks: &mut Hooks<'_>) -> Result<usize> {
        match &self.ty {
            HandleType::Own(position) => Ok(*position as usize),
            HandleType::Wasi(name) => {
                let mut types = (0..).map_while(|position| hooks.resource_type(position));
                let found = types.position(|ty| wasi::resource(name) == Some(ty));
                found.ok_or_else(|| format_err!("the component has no handles of the type {name:?}"))
            }
        }
    }

    /// Adds it to a table in which its number is the next one.
    fn create(&self, hooks: &mut Hooks<'_>) -> Result<()> {
        let position = self.position(hooks)?;
        let number = match &self.ty {
            HandleType::Wasi(name) => {
                let resource = wasi::from_representation(hooks.store, name, self.representation)?;
                hooks.call_with(&name_for(GIVE, position), (resource,))?
            }
            HandleType::Own(_) => hooks.call(&name_for(NEW, position), self.representation)?,
        };
        ensure!(number == self.number, "the handle {} has got the number {number}", self.number);
        Ok(())
    }
}

/// Fills the free numbers below `tail` with placeholders, and returns them in the order of their use.
fn occupy_below(hooks: &mut Hooks<'_>, tail: u32) -> Result<Vec<u32>> {
    let mut numbers = Vec::new();
    loop {
        let number = hooks.call(OCCUPY, 0)?;
        if number >= tail {
            hooks.call(VACATE, number)?;
            return Ok(numbers);
        }
        numbers.push(number);
    }
}

/// Drops placeholders, so that their numbers will be used in this order.
fn vacate(hooks: &mut Hooks<'_>, numbers: impl DoubleEndedIterator<Item = u32>) -> Result<()> {
    numbers.rev().try_for_each(|number| hooks.call(VACATE, number).map(drop))
}

/// A returned resource, or `None` if its handle has another type and so stays in the table. With a plain
/// [`ResourceAny`] the call would fail, which ends the instance.
struct IfOfType(Option<ResourceAny>);

// SAFETY: the layout and the type check are those of `ResourceAny`.
#[allow(unsafe_code)]
unsafe impl ComponentType for IfOfType {
    type Lower = <ResourceAny as ComponentType>::Lower;
    const ABI: CanonicalAbiInfo = ResourceAny::ABI;
    const MAY_REQUIRE_REALLOC: bool = ResourceAny::MAY_REQUIRE_REALLOC;

    fn typecheck(ty: &InterfaceType, types: &InstanceType<'_>) -> Result<()> {
        ResourceAny::typecheck(ty, types)
    }
}

// SAFETY: `ResourceAny` does all the reading.
#[allow(unsafe_code)]
unsafe impl Lift for IfOfType {
    fn linear_lift_from_flat(context: &mut LiftContext<'_>, ty: InterfaceType, source: &Self::Lower) -> Result<Self> {
        Ok(Self(ResourceAny::linear_lift_from_flat(context, ty, source).ok()))
    }

    fn linear_lift_from_memory(context: &mut LiftContext<'_>, ty: InterfaceType, bytes: &[u8]) -> Result<Self> {
        Ok(Self(ResourceAny::linear_lift_from_memory(context, ty, bytes).ok()))
    }
}
