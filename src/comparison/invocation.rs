//! An entry as people think of it: who called what.

use std::sync::Arc;

use bytes::Bytes;

use super::JsonCall;
use crate::access::client_of;
use crate::interface::{Call, Interface};
use crate::machine::{Caller, Command, Machine, OutsideCommand};
use crate::protocol::DataWrite;
use crate::raft::{Entry, Payload};
use crate::types::Index;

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
    /// Whether it brings responses or a webhook. Their handlers run in a later entry, as timers.
    is_delivery: bool,
}

impl Invocation {
    /// Describes the next entry of a machine. `None` for those that only concern Raft or the opening of a session.
    pub(crate) fn of(entry: &Entry, machine: &Machine) -> Option<Self> {
        let interface = interface_of(machine);
        let (index, time_ms) = (entry.index, entry.time_ms);
        let (function, caller) = ("(upgrade)".to_owned(), Caller::default());
        let mut invocation =
            Self { index, time_ms, function, caller, request_id: None, data: None, interface, is_delivery: false };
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
            Command::AdvanceTime | Command::RunTimers { .. } => {
                invocation.caller = Caller::host();
                ("timers", None)
            }
            Command::SetAccess { by, .. } => ("access", by),
            Command::ChangeSettings { by, .. } => ("settings", by),
            Command::ChangeTimer { by, .. } => ("change-timer", by),
            Command::WriteData { by, write: DataWrite::Import(_) } | Command::Import { by, .. } => ("import", by),
            Command::Outside { by, command } => match *command {
                OutsideCommand::Change(_) | OutsideCommand::Skip { .. } => (command.name(), by),
                OutsideCommand::Responses(_) | OutsideCommand::Unanswered { .. } | OutsideCommand::Webhook(_) => {
                    (invocation.caller, invocation.is_delivery) = (Caller::host(), true);
                    (command.name(), None)
                }
                OutsideCommand::Pushed { .. } => return None,
            },
            Command::WriteData { write: DataWrite::Prepare(_), .. }
            | Command::OpenSession(_)
            | Command::DroppedWrite { .. }
            | Command::RaiseLevel { .. }
            | Command::SetSeed { .. }
            | Command::HandOver { .. }
            | Command::WithClaims { .. } => return None,
        };
        let call =
            invocation.data.as_ref().filter(|_| invocation.interface.is_some()).and_then(|it| Call::decode(it).ok());
        invocation.function = call.map_or_else(|| format!("({name})"), |call| call.function);
        invocation.caller.client = client;
        Some(invocation)
    }

    pub(crate) fn runs_component(&self) -> bool {
        self.data.is_some() || self.caller.is_host && !self.is_delivery
    }

    pub(crate) fn runs_timers(&self) -> bool {
        self.caller.is_host && self.function == "(timers)"
    }

    /// The call with its arguments, if it fits the service.
    pub(crate) fn call(&self) -> Option<JsonCall<'_>> {
        JsonCall::decode(self.interface.as_ref()?, self.data.as_ref()?)
    }
}

/// The data that a command has for the component.
pub(crate) fn call_of(command: &mut Command) -> Option<&mut Bytes> {
    match command {
        Command::Write { data }
        | Command::WriteBy { data, .. }
        | Command::WriteOnce { data, .. }
        | Command::SessionWrite { data, .. } => Some(data),
        Command::WithClaims { write, .. } => call_of(write),
        Command::OpenSession(_)
        | Command::DroppedWrite { .. }
        | Command::CloseSession { .. }
        | Command::ExpireSession { .. }
        | Command::SetAccess { .. }
        | Command::RaiseLevel { .. }
        | Command::SetSeed { .. }
        | Command::HandOver { .. }
        | Command::AdvanceTime
        | Command::RunTimers { .. }
        | Command::ChangeSettings { .. }
        | Command::ChangeTimer { .. }
        | Command::Import { .. }
        | Command::Outside { .. }
        | Command::WriteData { .. } => None,
    }
}

/// The interface of a machine's service. `None` for a backend.
pub(crate) fn interface_of(machine: &Machine) -> Option<Arc<Interface>> {
    machine.service().map(|service| Arc::clone(service.interface()))
}
