//! Records and reports damage in a service's state.
//!
//! Any thread can find damage: a call, a commit, a backup, a transfer or the scrub. The peer's machine might be idle or
//! unloaded at that point, so the node is notified immediately. The mark lasts until the damaged file is replaced, even
//! if the database is closed in between.

use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::store::StoreError;
use crate::types::Incarnation;

/// The callback for damage in a peer's state, once the node has set one.
#[derive(Default)]
pub(in crate::store) struct DamageListener(OnceLock<Box<dyn Fn(Incarnation) + Send + Sync>>);

/// Records whether one file is damaged, and how.
#[derive(Debug, Default)]
pub(in crate::store) struct DamageMark {
    reason: OnceLock<String>,
    /// `None` if the file does not belong to a running peer.
    report_to: Option<(Arc<DamageListener>, Incarnation)>,
}

impl DamageListener {
    /// Sets the callback. Later calls have no effect.
    pub(in crate::store) fn set(&self, listener: Box<dyn Fn(Incarnation) + Send + Sync>) {
        let _ = self.0.set(listener);
    }

    pub(in crate::store) fn notify(&self, peer: Incarnation) {
        if let Some(listener) = self.0.get() {
            listener(peer);
        }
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

    /// Marks the file as damaged. Only the first reason is kept, because later ones follow from it.
    pub(in crate::store) fn set(&self, reason: String) {
        if self.reason.set(reason).is_ok()
            && let Some((listener, peer)) = &self.report_to
        {
            listener.notify(*peer);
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
