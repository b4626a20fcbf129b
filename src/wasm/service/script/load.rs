//! Runs the top level of a script, and keeps the memory that it leaves.

use super::{Exports, Offer, Script};
use crate::interface::Interface;
use crate::machine::{Fault, GuestFault};
use crate::wasm::error::ComponentError;
use crate::wasm::service::outside_calls;
use crate::wasm::service::rollback::SharedMemory;
use crate::wasm::service::template::Template;
use crate::wasm::watchdog::Watchdog;

/// Maximum size of the memory after loading, in bytes. A node keeps up to two copies of it for each service.
const MAX_LOADED_BYTES: usize = 64 << 20;

impl Script {
    /// Runs the top level of a script, and returns its functions too. The interpreter must not run in the pool.
    pub(in crate::wasm::service) fn load(
        interpreter: &Template,
        script: &[u8],
        watchdog: &Watchdog,
    ) -> Result<(Self, Interface), ComponentError> {
        let exports = Exports::of(interpreter.pre.component())?;
        let script = str::from_utf8(script).map_err(|_| ComponentError::Script("it is not UTF-8".to_owned()))?;
        let loaded = outside_calls::run(interpreter, watchdog, "load", |store, instance| {
            let load = instance.get_typed_func::<(&str,), (Offer,)>(&mut *store, exports.load)?;
            let (offer,) = load.call(&mut *store, (script,))?;
            let memory = exports.memory(store, instance, 0)?;
            let memory = memory.as_le_slice(&*store);
            Ok((offer, (memory.len() <= MAX_LOADED_BYTES).then(|| SharedMemory::of(memory))))
        });
        let (offer, memory) = loaded.map_err(|fault| match fault {
            Fault::Guest { kind: GuestFault::OutOfFuel, .. } => ComponentError::Script(format!(
                "its top level needs more than {} units of fuel; look for an endless loop, and keep large data in tables",
                outside_calls::LOADING_FUEL
            )),
            Fault::Guest { message, .. } => ComponentError::Script(message),
            Fault::Host(reason) => ComponentError::Host(reason),
        })?;
        let too_large = || format!("it takes more than {} MiB of memory", MAX_LOADED_BYTES >> 20);
        let memory = memory.ok_or_else(|| ComponentError::Script(too_large()))?;
        let memory = memory.map_err(|error| ComponentError::Host(format!("cannot keep a script's memory: {error}")))?;
        let Offer { functions, has_events, has_migration } = offer;
        let interface = Interface::parse(&functions).map_err(|error| ComponentError::Script(error.to_string()))?;
        Ok((Self { exports, memory, has_events, has_migration }, interface))
    }
}
