//! Everything needed to answer a service's queries on other threads, while the machine applies further entries.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::access::AccessControl;
use crate::interface::Interface;
use crate::machine::signatures::FormerSignatures;
use crate::machine::{Caller, Fault, Machine, Moment, Seed, ViewAnswer};
use crate::protocol::Signature;
use crate::service::View;
use crate::types::LogPosition;

/// An immutable snapshot of a machine at one entry. Cheap to create and to clone.
#[derive(Clone)]
pub struct MachineView {
    applied: LogPosition,
    time_ms: u64,
    access: Arc<AccessControl>,
    interface: Arc<Interface>,
    signatures: Arc<FormerSignatures>,
    state: Arc<View>,
}

impl MachineView {
    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The time of that entry.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The access list.
    #[must_use]
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// The signatures that a function has had, oldest first.
    #[must_use]
    pub fn signatures(&self, function: &str) -> Vec<Signature> {
        self.signatures.of(function, Some(&self.interface))
    }

    /// The service's state.
    #[must_use]
    pub fn state(&self) -> &View {
        &self.state
    }

    /// Answers a query without checking the caller's access: see `replica::Query::answer_from`.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return. The view can be used again.
    pub fn query(&self, caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault> {
        self.state.query(self.moment(), caller, request)
    }

    /// Like [`query`](Self::query), but the random numbers depend only on `nonce`.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return. The view can be used again.
    pub fn query_with_nonce(&self, caller: &Caller, request: &Bytes, nonce: Seed) -> Result<ViewAnswer, Fault> {
        self.state.query_with_nonce(self.moment(), caller, request, nonce)
    }

    fn moment(&self) -> Moment {
        Moment { index: self.applied.index.0, time_ms: self.time_ms }
    }
}

impl fmt::Debug for MachineView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { applied, time_ms, .. } = self;
        f.debug_struct("MachineView").field("applied", applied).field("time_ms", time_ms).finish_non_exhaustive()
    }
}

impl Machine {
    /// A view of the current state, for concurrent queries. `None` if the machine runs a backend.
    #[must_use]
    pub fn view(&self) -> Option<MachineView> {
        let service = self.service()?;
        Some(MachineView {
            applied: self.applied,
            time_ms: self.time_ms,
            access: Arc::clone(&self.access),
            interface: Arc::clone(service.interface()),
            signatures: Arc::clone(&self.signatures),
            state: Arc::new(service.view()),
        })
    }
}
