//! Compiled code that the nodes of one process share. Tests start many nodes, and their compiler is often unoptimized.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use crate::types::Digest;
use crate::wasm::error::ComponentError;

/// Maximum number of components whose code is kept. The oldest is dropped first.
const MAX_COMPONENTS: usize = 32;

/// The code of one component. It is locked while the component is compiled.
type Slot = Mutex<Option<Vec<u8>>>;

/// A cache of compiled code. All engines of a process have the same settings, so the digest suffices as the key.
#[derive(Default)]
pub(crate) struct SharedCode {
    slots: Mutex<VecDeque<(Digest, Arc<Slot>)>>,
}

impl SharedCode {
    /// Returns the code of a component. Concurrent callers wait for one compilation. Errors are not cached.
    pub(in crate::wasm) fn get_or_compile(
        &self,
        component: Digest,
        compile: impl FnOnce() -> Result<Vec<u8>, ComponentError>,
    ) -> Result<Vec<u8>, ComponentError> {
        let slot = self.slot(component);
        // A panic of the compiler leaves the slot empty.
        let mut code = slot.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(code) = &*code {
            return Ok(code.clone());
        }
        Ok(code.insert(compile()?).clone())
    }

    fn slot(&self, component: Digest) -> Arc<Slot> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, slot)) = slots.iter().find(|(digest, _)| *digest == component) {
            return Arc::clone(slot);
        }

        if slots.len() == MAX_COMPONENTS {
            slots.pop_front();
        }
        let slot = Arc::default();
        slots.push_back((component, Arc::clone(&slot)));
        slot
    }
}

impl std::fmt::Debug for SharedCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCode").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_is_compiled_again_only_after_an_error_or_an_eviction() {
        let shared = SharedCode::default();
        let digest = |number: usize| Digest::of(&number.to_le_bytes());
        let get = |number, code| shared.get_or_compile(digest(number), || Ok(vec![code])).unwrap();

        assert!(shared.get_or_compile(digest(0), || Err(ComponentError::Stopping)).is_err());
        assert_eq!(get(0, 1), [1]);
        assert_eq!(get(0, 2), [1]);

        for other in 1..=MAX_COMPONENTS {
            assert_eq!(get(other, 3), [3]);
        }
        assert_eq!(get(0, 4), [4]);
    }
}
