//! What an entry has done: its outcome, the rows and timers that it has changed, its events and its requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{Invocation, JsonAnswer, interface_of};
use crate::component::Moment;
use crate::interface::Interface;
use crate::machine::{Applied, ComponentSource, Event, Fault, Machine, Outcome, Rulings, Stream};
use crate::protocol::{CommandError, CommandReply, DataItem, DataPart, DataRead, LogRecord};
use crate::raft::Entry;
use crate::service::{PendingRequest, Service, StoreError, Trace, View, split_changes};

/// What a machine has made of an entry.
pub(crate) struct Effect {
    pub(crate) applied: Applied,
    /// The state of a service before and after the entry. While it exists, the next entry has to copy what it changes.
    pub(crate) views: Option<(View, View)>,
    /// The timers that the entry has written.
    timers: BTreeSet<String>,
    /// Those that it has run.
    pub(crate) fired: Vec<String>,
    /// The calls that have crashed, with the causes that only operators may see. Timers make several calls in one entry.
    pub(crate) crashes: Vec<LogRecord>,
    pub(super) at: Moment,
    pub(super) trace: Trace,
    /// The interface by which the reply is encoded.
    pub(crate) interface: Option<Arc<Interface>>,
    /// The streams that the component itself emits into. Those of tables only repeat the changes of rows.
    pub(crate) streams: Vec<Stream>,
}

/// What names a [`DataItem`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ItemId {
    Key(Bytes),
    Timer(String),
}

/// A row or a timer before and after an entry.
pub(crate) struct Change {
    pub(crate) id: ItemId,
    pub(crate) before: Option<DataItem>,
    pub(crate) after: Option<DataItem>,
}

impl Effect {
    /// Prepares for the next entry of a machine.
    pub(crate) fn begin(machine: &mut Machine) {
        machine.service_mut().into_iter().for_each(Service::begin_trace);
    }

    /// Describes the entry that a machine has just applied. The caller adds the views and the crashes.
    pub(crate) fn of(applied: Applied, machine: &mut Machine) -> Self {
        let trace = machine.service_mut().map(Service::end_trace).unwrap_or_default();
        let timers = trace.timers().collect();
        let fired = trace.fired.clone();
        let interface = interface_of(machine);
        let streams = machine.declared_streams().iter().filter(|stream| !stream.is_table).cloned().collect();
        let at = machine.moment();
        Self { applied, views: None, timers, fired, crashes: Vec::new(), at, trace, interface, streams }
    }

    /// Applies an entry. After a [`Fault::Guest`], a service is as it was before.
    pub(super) fn apply(
        machine: &mut Machine,
        entry: &Entry,
        rulings: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Self, Fault> {
        Self::begin(machine);
        let mut outcomes = Vec::new();
        machine.apply_transaction(entry, rulings, components, &mut outcomes)?;
        let applied = outcomes.pop().expect("an entry has an outcome");
        Ok(Self::of(applied, machine))
    }

    /// The reply to a call. That of timers or of a session's end is empty, unless the component has crashed.
    pub(super) fn reply(&self) -> CommandReply {
        match &self.applied.outcome {
            Outcome::Orphaned { fault, .. } => Err(CommandError::Fault(fault.clone())),
            outcome => reply_of(outcome).cloned().unwrap_or(Ok(Bytes::new())),
        }
    }

    /// Whether a backend has crashed, which kills its machine.
    pub(crate) fn is_fatal(&self) -> bool {
        self.interface.is_none() && matches!(self.applied.outcome, Outcome::Written(Err(CommandError::Fault(_))))
    }

    /// Whether the entry is only the retry of a call, which got the first one's reply.
    pub(crate) fn is_retry(&self) -> bool {
        match self.applied.outcome {
            Outcome::Answered { index, .. } | Outcome::WrittenBefore { index, .. } => {
                index != self.applied.position.index
            }
            Outcome::Refused(_) => true,
            _ => false,
        }
    }

    /// The answer of a service to a call, which was made for an interface that can differ from this service's.
    pub(crate) fn answer(&self, invocation: &Invocation) -> Option<JsonAnswer> {
        Some(invocation.call()?.answer_of(self.interface.as_ref()?, reply_of(&self.applied.outcome)?))
    }

    /// A row of an earlier version of its table, as the service after this entry converts it.
    pub(crate) fn converted(&self, item: &DataItem) -> Option<serde_json::Value> {
        let (_, view) = self.views.as_ref()?;
        Some(view.description()?.item_to_json(&view.convert(self.at, item).ok()??)["row"].take())
    }

    /// What the entry has written. The keys of a service are those of its store.
    pub(crate) fn written(&self) -> impl Iterator<Item = ItemId> {
        let keys: Vec<&[u8]> = match self.interface {
            Some(_) => split_changes(&self.applied.changed).into_iter().flat_map(|(keys, _)| keys).collect(),
            None => self.applied.changed.iter().map(|key| &key[..]).collect(),
        };
        let keys = keys.into_iter().map(|key| ItemId::Key(Bytes::copy_from_slice(key)));
        keys.chain(self.timers.iter().cloned().map(ItemId::Timer))
    }

    /// What the component has emitted into a stream. Consumers cannot see the order between streams.
    pub(crate) fn events<'a>(&'a self, stream: &'a str) -> impl Iterator<Item = &'a Bytes> {
        let events = self.applied.events.iter().filter(move |event| &*event.stream == stream);
        events.map(|Event { data, .. }| data)
    }

    /// The requests that a service has recorded, in order. It takes the views.
    pub(crate) fn requests(&self) -> Result<Vec<PendingRequest>, StoreError> {
        let Some((before, after)) = &self.views else { return Ok(Vec::new()) };
        after.requests_after(before.last_id()?)
    }

    /// The items of a service that are different after the entry, among those that `is_wanted` selects.
    pub(crate) fn changes(&self, is_wanted: &dyn Fn(&ItemId) -> bool) -> Result<Vec<Change>, StoreError> {
        let Some((before, after)) = &self.views else { return Ok(Vec::new()) };
        let mut changes = Vec::new();
        for id in self.written().filter(is_wanted) {
            let change = Change { before: id.read(before)?, after: id.read(after)?, id };
            if change.before != change.after {
                changes.push(change);
            }
        }
        Ok(changes)
    }
}

impl ItemId {
    /// Reads the item, even if it has expired: deleting it is then the change.
    pub(crate) fn read(&self, view: &View) -> Result<Option<DataItem>, StoreError> {
        let key = match self {
            Self::Key(key) => key,
            Self::Timer(name) => return view.timer(name),
        };
        let (end, mut found) = (Some([&key[..], &[0]].concat().into()), None);
        let mut sink = |part| {
            if let DataPart::Items(mut items) = part {
                found = items.pop();
            }
            Ok(())
        };
        let read = DataRead::Keys { start: key.clone(), end, is_reversed: false, limit: 1 };
        view.read_data(0, &read, &mut sink)?;
        Ok(found)
    }
}

/// The reply to a command, whether this entry or an earlier one has run it.
pub(crate) fn reply_of(outcome: &Outcome) -> Option<&CommandReply> {
    match outcome {
        Outcome::Written(reply) | Outcome::Answered { reply, .. } | Outcome::WrittenBefore { reply, .. } => Some(reply),
        _ => None,
    }
}
