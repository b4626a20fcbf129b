//! Rulings: how a verdict in the log instructs the machine to apply an entry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::component::Budget;
use crate::protocol::BackendFault;
use crate::types::Index;

/// How to apply an entry. It is recorded in the log, so all replicas agree on it.
///
/// The fuel and memory that a call uses depend on the history of the instance. So a replica must not decide on its own
/// that an entry cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ruling {
    /// The component is not called, because it faulted on the entry. The rest of the entry takes effect.
    Skip(BackendFault),
    /// The entry is applied without a fuel limit: an instance could apply it, but needed more than the budget.
    Keep,
}

impl Ruling {
    /// Encodes the ruling for a verdict.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Decodes the ruling of a verdict.
    ///
    /// # Errors
    /// [`DecodeError`] if this version of the program does not know the ruling.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

/// How to apply entries: the rulings on some of them, and the budget for the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rulings {
    /// The budget of entries without a ruling.
    pub budget: Budget,
    /// The rulings with the entries that they concern, oldest first.
    pub rulings: Vec<(Index, Ruling)>,
}

impl Rulings {
    /// The ruling on an entry, if there is one.
    #[must_use]
    pub fn on(&self, index: Index) -> Option<&Ruling> {
        self.rulings.iter().find(|(on, _)| *on == index).map(|(_, ruling)| ruling)
    }
}
