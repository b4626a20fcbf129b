//! The events that the event loop handles, in a group for each kind of sender.
//!
//! This module imports no handler, so every sender of events can depend on it.

mod client;
mod coordinator;
mod local;
mod node;

pub(crate) use client::{AdminChange, ClientEvent, FeedUse, HostRead, PeerFeed, SetAccess, WatchedLocation};
pub(crate) use coordinator::{ArchiveEvent, CanaryEvent, CoordinatorEvent, ErasureEvent, Surveyed, UpgradeEvent};
pub(crate) use local::LocalEvent;
pub(crate) use node::{HistoryEvent, NodeEvent};

pub(crate) use crate::server::workers::service::live_queries::LiveUpdate;

/// An event for the event loop. What is large and rare is boxed, since events are copied several times.
pub(crate) enum Event {
    Client(ClientEvent),
    Node(NodeEvent),
    Coordinator(CoordinatorEvent),
    Local(LocalEvent),
}

impl From<ClientEvent> for Event {
    fn from(event: ClientEvent) -> Self {
        Self::Client(event)
    }
}

impl From<NodeEvent> for Event {
    fn from(event: NodeEvent) -> Self {
        Self::Node(event)
    }
}

impl From<CoordinatorEvent> for Event {
    fn from(event: CoordinatorEvent) -> Self {
        Self::Coordinator(event)
    }
}

impl From<LocalEvent> for Event {
    fn from(event: LocalEvent) -> Self {
        Self::Local(event)
    }
}
