//! The instructions of verdicts to the machine.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::component::Budget;
use crate::protocol::BackendFault;
use crate::types::Index;

/// How an entry is to be applied. Equal on all replicas, since it is in the log.
///
/// The fuel and memory of a call depend on the history of the instance that runs it. So no replica may decide by itself
/// that an entry cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ruling {
    /// The backend is not called, because it died of the entry. The rest of the entry takes effect.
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
