//! Remembers that the state of a service is damaged, and reports it.
//!
//! Damage may be found on any thread: by a call, a commit, a backup, a transfer or the scrub. The peer's machine may be idle
//! or unloaded then, so the node is notified at once. The mark lasts until another file replaces the damaged one, also if
//! the database is closed meanwhile.

use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::store::StoreError;
use crate::types::Incarnation;

/// The function to call when a peer's state is found damaged, once the node has set one.
#[derive(Default)]
pub(in crate::store) struct DamageListener(OnceLock<Box<dyn Fn(Incarnation) + Send + Sync>>);

/// What is wrong with one file.
#[derive(Debug, Default)]
pub(in crate::store) struct DamageMark {
    reason: OnceLock<String>,
    /// None for a file that belongs to no running peer.
    report_to: Option<(Arc<DamageListener>, Incarnation)>,
}

impl DamageListener {
    /// Only the first function counts.
    pub(in crate::store) fn set(&self, listener: Box<dyn Fn(Incarnation) + Send + Sync>) {
        let _ = self.0.set(listener);
    }
}

impl fmt::Debug for DamageListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DamageListener").finish_non_exhaustive()
    }
}

impl DamageMark {
    pub(in crate::store) fn new(listener: &Arc<DamageListener>, peer: Incarnation) -> Arc<Self> {
        Arc::new(Self { reason: OnceLock::new(), report_to: Some((Arc::clone(listener), peer)) })
    }

    pub(in crate::store) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Marks the file as damaged. The first reason stays, since it is the cause of the others.
    pub(in crate::store) fn set(&self, reason: String) {
        if self.reason.set(reason).is_ok()
            && let Some((listener, peer)) = &self.report_to
            && let Some(listener) = listener.0.get()
        {
            listener(*peer);
        }
    }

    /// Marks the file if the result shows that it is damaged.
    pub(in crate::store) fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        if let Some(reason) = result.as_ref().err().and_then(StoreError::damage) {
            self.set(reason);
        }
        result
    }
}
