//! An applied entry, as people think of it: who called what, with which outcome, and which rows changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{HistoryError, Replay};
use crate::access::client_of;
use crate::comparison::{JsonAnswer, JsonCall, call_of, reply_of};
use crate::component::Moment;
use crate::interface::{Call, Interface};
use crate::machine::{Applied, Caller, Command, Machine, Outcome};
use crate::protocol::{DataItem, DataPart, DataRead, DataWrite, LogRecord, LogScope};
use crate::raft::{Entry, Payload};
use crate::service::{Service, Trace, View, split_changes};
use crate::types::Index;
use crate::wasm::Meter;

/// What an entry asks for.
pub(crate) struct Invocation {
    pub(crate) index: Index,
    pub(crate) time_ms: u64,
    /// The function of a service. Anything else has a name in parentheses, which no function can have.
    pub(crate) function: String,
    pub(crate) caller: Caller,
    pub(crate) request_id: Option<String>,
    /// The command for the component, if it is a call.
    pub(crate) data: Option<Bytes>,
    /// That of the service which gets the call.
    pub(crate) interface: Option<Arc<Interface>>,
}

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
    /// The interface by which the reply is encoded.
    pub(crate) interface: Option<Arc<Interface>>,
}

/// An entry that does something which people might look for.
pub(crate) struct Step {
    pub(crate) invocation: Invocation,
    pub(crate) effect: Effect,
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

impl Invocation {
    /// Describes the next entry of a machine. `None` for those that only concern Raft or the opening of a session.
    pub(super) fn of(entry: &Entry, machine: &Machine) -> Option<Self> {
        let interface = machine.service().map(|service| Arc::clone(service.interface()));
        let (index, time_ms) = (entry.index, entry.time_ms);
        let (function, caller) = ("(upgrade)".to_owned(), Caller::default());
        let mut invocation = Self { index, time_ms, function, caller, request_id: None, data: None, interface };
        let mut command = match &entry.payload {
            Payload::Data(data) => Command::decode(data).ok()?,
            Payload::Upgrade(_) => return Some(invocation),
            Payload::Noop | Payload::Membership(_) | Payload::Verdict(_) => return None,
        };
        invocation.data = call_of(&mut command).cloned();
        if let Command::WithClaims { claims, write } = command {
            (invocation.caller.claims, command) = (claims, *write);
        }
        let (name, client) = match command {
            Command::Write { .. } => ("command", None),
            Command::WriteBy { client, .. } => ("command", Some(client)),
            Command::WriteOnce { identity, id, .. } => {
                invocation.request_id = Some(id);
                ("command", client_of(&identity).map(str::to_owned))
            }
            Command::SessionWrite { session, .. } => {
                invocation.caller.session = Some(session.0);
                ("command", client_of(&machine.session(session)?.identity).map(str::to_owned))
            }
            Command::CloseSession { session } | Command::ExpireSession { session } => {
                invocation.caller = Caller { session: Some(session.0), ..Caller::host() };
                ("session-end", None)
            }
            Command::AdvanceTime => {
                invocation.caller = Caller::host();
                ("timers", None)
            }
            Command::SetAccess { by, .. } => ("access", by),
            Command::ChangeSettings { by, .. } => ("settings", by),
            Command::ChangeTimer { by, .. } => ("change-timer", by),
            Command::WriteData { by, write: DataWrite::Import(_) } | Command::Import { by, .. } => ("import", by),
            Command::WriteData { write: DataWrite::Prepare(_), .. }
            | Command::OpenSession(_)
            | Command::RaiseLevel { .. }
            | Command::SetSeed { .. }
            | Command::WithClaims { .. } => return None,
        };
        let call =
            invocation.data.as_ref().filter(|_| invocation.interface.is_some()).and_then(|it| Call::decode(it).ok());
        invocation.function = call.map_or_else(|| format!("({name})"), |call| call.function);
        invocation.caller.client = client;
        Some(invocation)
    }

    pub(super) fn runs_component(&self) -> bool {
        self.data.is_some() || self.caller.is_host
    }

    /// The call with its arguments, if it fits the service.
    pub(crate) fn call(&self) -> Option<JsonCall<'_>> {
        JsonCall::decode(self.interface.as_ref()?, self.data.as_ref()?)
    }
}

impl Effect {
    /// Prepares for the next entry of a machine.
    pub(super) fn begin(machine: &mut Machine) {
        machine.service_mut().into_iter().for_each(Service::begin_trace);
    }

    /// Describes the entry that a machine has just applied. The caller adds the views.
    pub(super) fn of(applied: Applied, machine: &mut Machine, meter: &Meter) -> (Self, Trace) {
        let trace = machine.service_mut().map(Service::end_trace).unwrap_or_default();
        let interface = machine.service().map(|service| Arc::clone(service.interface()));
        let crashes = meter.log(LogScope::Replicated).failures_of(applied.position.index);
        let timers = trace.timers().collect();
        (
            Self { applied, views: None, timers, fired: trace.fired.clone(), crashes, at: machine.moment(), interface },
            trace,
        )
    }

    /// Whether the entry is only the retry of a call, which got the first one's reply.
    pub(super) fn is_retry(&self) -> bool {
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
        let reply = reply_of(&self.applied.outcome)?;
        Some(match invocation.call()?.fit(self.interface.as_ref()?) {
            Ok((function, _)) => JsonAnswer::of(function, reply),
            Err(reason) => JsonAnswer::NotCalled(reason),
        })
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

    /// The items of a service that are different after the entry, among those that `is_wanted` selects.
    pub(crate) fn changes(&self, is_wanted: &dyn Fn(&ItemId) -> bool) -> Result<Vec<Change>, HistoryError> {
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
    pub(crate) fn read(&self, view: &View) -> Result<Option<DataItem>, HistoryError> {
        let key = match self {
            Self::Key(key) => key,
            Self::Timer(name) => return view.timer(name).map_err(HistoryError::State),
        };
        let (end, mut found) = (Some([&key[..], &[0]].concat().into()), None);
        let mut sink = |part| {
            if let DataPart::Items(mut items) = part {
                found = items.pop();
            }
            Ok(())
        };
        let read = DataRead::Keys { start: key.clone(), end, is_reversed: false, limit: 1 };
        view.read_data(0, &read, &mut sink).map_err(HistoryError::State)?;
        Ok(found)
    }
}

impl Replay {
    /// Describes the next entry. The outer `None` means that the span has ended.
    pub(crate) fn upcoming(&mut self) -> Result<Option<Option<Invocation>>, HistoryError> {
        let Some(entry) = self.peek()?.cloned() else { return Ok(None) };
        Ok(Some(Invocation::of(&entry, self.machine())))
    }

    /// Applies the [upcoming](Self::upcoming) entry, and returns what it did if `invocation` is given. Retries, and
    /// entries of the host that change nothing, are left out.
    pub(crate) fn step(&mut self, invocation: Option<Invocation>) -> Result<Option<Step>, HistoryError> {
        let Some(invocation) = invocation else { return self.apply_next().map(|_| None) };
        let before = self.machine().service().map(Service::view);
        let (mut effect, _) = self.apply_traced()?;
        effect.views = before.zip(self.machine().service().map(Service::view));
        let is_idle = invocation.caller.is_host && effect.applied.changed.is_empty() && effect.crashes.is_empty();
        Ok((!is_idle && !effect.is_retry()).then_some(Step { invocation, effect }))
    }

    pub(super) fn apply_traced(&mut self) -> Result<(Effect, Trace), HistoryError> {
        Effect::begin(self.machine_mut());
        let (applied, meter) = (self.apply_next()?, Arc::clone(&self.components.meter));
        Ok(Effect::of(applied, self.machine_mut(), &meter))
    }
}
