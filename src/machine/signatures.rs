//! The signatures that a service's functions had before upgrades changed or removed them.
//!
//! The encoding of a call and its reply depends on the function's signature. A client that retries a call after an
//! upgrade needs the former signature to send the same bytes again, and to decode the first reply.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::interface::Interface;
use crate::machine::Moment;
use crate::protocol::Signature;
use crate::settings::ExtendedSettings;
use crate::types::Index;

/// Maximum total size of the names and signatures, in bytes. The oldest are evicted first.
const MAX_BYTES: usize = 256 << 10;

/// Former signatures, oldest first. Part of the machine's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FormerSignatures(VecDeque<Former>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Former {
    function: String,
    signature: Bytes,
    /// The upgrade that replaced it.
    until: Index,
    until_ms: u64,
}

impl FormerSignatures {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps the signatures that an upgrade replaces, and forgets those that no request ID can need any more. `new` is
    /// `None` for a backend.
    pub(super) fn upgraded(&mut self, at: Moment, old: &Interface, new: Option<&Interface>) {
        self.0.retain(|former| at.time_ms.saturating_sub(former.until_ms) <= ExtendedSettings::MAX_REQUEST_ID_TTL_MS);
        for (name, function) in &old.functions {
            let signature = function.signature();
            if new.and_then(|new| new.find(name)).is_none_or(|new| new.signature() != signature) {
                let until = Index(at.index);
                let until_ms = at.time_ms;
                self.0.push_back(Former { function: name.clone(), signature: signature.into(), until, until_ms });
            }
        }
        let size = |former: &Former| former.function.len() + former.signature.len();
        let mut bytes: usize = self.0.iter().map(size).sum();
        while let Some(oldest) = self.0.pop_front_if(|_| bytes > MAX_BYTES) {
            bytes -= size(&oldest);
        }
    }

    /// The former signatures of a function, oldest first, followed by the current one, if any.
    pub(super) fn of(&self, function: &str, present: Option<&Interface>) -> Vec<Signature> {
        let former = self.0.iter().filter(|former| former.function == function);
        let former = former.map(|former| Signature { bytes: former.signature.clone(), until: Some(former.until) });
        let present = present.and_then(|interface| interface.find(function));
        former.chain(present.map(|function| Signature { bytes: function.signature().into(), until: None })).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::{Function, Type};

    fn interface(functions: &[(&str, Type)]) -> Interface {
        let function = |ty: &Type| Function { result: Some(ty.clone()), ..Function::default() };
        let functions = functions.iter().map(|(name, ty)| ((*name).to_owned(), function(ty))).collect();
        Interface { package: String::new(), functions, rules: None }
    }

    fn results(signatures: Vec<Signature>) -> Vec<(Type, Option<u64>)> {
        let result = |bytes: &[u8]| Function::from_signature(bytes).unwrap().result.unwrap();
        signatures.into_iter().map(|Signature { bytes, until }| (result(&bytes), until.map(|index| index.0))).collect()
    }

    #[test]
    fn changed_and_removed_functions_are_kept_for_as_long_as_request_ids_can_be() {
        let first = interface(&[("same", Type::U8), ("changed", Type::U8), ("removed", Type::U8)]);
        let second = interface(&[("same", Type::U8), ("changed", Type::S8)]);
        let mut former = FormerSignatures::default();
        former.upgraded(Moment { index: 5, time_ms: 0 }, &first, Some(&second));
        assert_eq!(results(former.of("same", Some(&second))), [(Type::U8, None)]);
        assert_eq!(results(former.of("changed", Some(&second))), [(Type::U8, Some(5)), (Type::S8, None)]);
        assert_eq!(results(former.of("removed", Some(&second))), [(Type::U8, Some(5))]);

        let time_ms = ExtendedSettings::MAX_REQUEST_ID_TTL_MS + 1;
        former.upgraded(Moment { index: 9, time_ms }, &second, None);
        assert_eq!(results(former.of("changed", None)), [(Type::S8, Some(9))]);
    }

    #[test]
    fn the_oldest_make_room() {
        let large = interface(&[("large", Type::Tuple(vec![Type::U8; MAX_BYTES / 3]))]);
        let mut former = FormerSignatures::default();
        (1..=4).for_each(|index| former.upgraded(Moment { index, time_ms: 0 }, &large, None));
        let kept: Vec<_> = former.of("large", None).into_iter().map(|signature| signature.until).collect();
        assert_eq!(kept, [Some(Index(3)), Some(Index(4))]);
    }
}
