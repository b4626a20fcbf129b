//! One run of a subscription's query, on any thread of the pool.

use std::sync::Weak;

use bytes::Bytes;

use super::client::LiveQueryId;
use crate::machine::{Caller, Fault, Key, MachineView, ReadSet, Seed, ViewAnswer};
use crate::protocol::BackendFault;
use crate::types::Index;

/// A query with the view that it runs on.
pub(in crate::server::workers) struct LiveRun {
    pub(super) subscription: u64,
    /// The live query whose nonce and caller the run has.
    pub(super) id: LiveQueryId,
    pub(super) nonce: Seed,
    pub(super) caller: Caller,
    pub(super) request: Bytes,
    pub(super) view: MachineView,
    /// Dead once the subscription has ended.
    pub(super) is_wanted: Weak<()>,
    /// The client whose turn the run takes. `None` for administrators, and if several clients share the run.
    pub(in crate::server::workers) owner: Option<String>,
}

/// The result of a [`LiveRun`].
pub(crate) struct Evaluated {
    pub(super) subscription: u64,
    pub(super) id: LiveQueryId,
    pub(super) caller: Caller,
    pub(super) index: Index,
    pub(super) time_ms: u64,
    /// `None` if this node cannot answer, or the subscription has ended.
    pub(super) answer: Option<ViewAnswer>,
}

impl LiveRun {
    /// Runs the query on the calling thread.
    pub(in crate::server::workers) fn run(self) -> Evaluated {
        let Self { subscription, id, nonce, caller, request, view, is_wanted, .. } = self;
        let answer = match is_wanted.upgrade().map(|_| view.query_with_nonce(&caller, &request, nonce)).transpose() {
            Ok(answer) => answer,
            Err(Fault::Guest { kind, message }) => {
                // The read set is unknown, so the fault might depend on any key, and on the caller.
                let reads = ReadSet { ranges: vec![(Key::new(), None)], caller: true, ..ReadSet::default() };
                Some(ViewAnswer { reply: Err(BackendFault { kind, message }.to_refusal()), reads })
            }
            Err(Fault::Host(reason)) => {
                tracing::warn!(reason, "a live query ends, since this node cannot answer it");
                None
            }
        };
        Evaluated { subscription, id, caller, index: view.applied().index, time_ms: view.time_ms(), answer }
    }
}
