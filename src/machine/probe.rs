//! Repeats earlier calls on a throw-away machine. Two machines that answer them differently have different states, even
//! if no entry has shown that yet.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::access::client_of;
use crate::codec;
use crate::machine::{BackendCommand, Budget, Caller, Command, Fault, Instance, Machine};
use crate::raft::{Entry, Payload};
use crate::types::SessionId;

/// A call that a backend has served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) kind: SampleKind,
    /// The client's name in the access list, unless its session has it.
    pub(crate) client: Option<String>,
    pub(crate) data: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleKind {
    Query,
    Write,
    SessionWrite { session: SessionId, is_ephemeral: bool },
}

impl Sample {
    /// `None` if the entry is no write of a client.
    pub(crate) fn of_entry(entry: &Entry) -> Option<Self> {
        let Payload::Data(encoded) = &entry.payload else { return None };
        let kind = SampleKind::Write;
        match Command::decode(encoded).ok()?.without_claims() {
            Command::Write { data } => Some(Self { kind, client: None, data }),
            Command::WriteBy { client, data } => Some(Self { kind, client: Some(client), data }),
            Command::WriteOnce { identity, data, .. } => {
                Some(Self { kind, client: client_of(&identity).map(str::to_owned), data })
            }
            Command::SessionWrite { data, session, is_ephemeral, .. } => {
                Some(Self { kind: SampleKind::SessionWrite { session, is_ephemeral }, client: None, data })
            }
            _ => None,
        }
    }
}

impl Machine {
    /// Repeats a call, and returns a hash of its result. The machine thereby leaves its cluster's history, and after an
    /// error it is dead.
    pub(crate) fn probe(&mut self, sample: &Sample) -> Result<u64, Fault> {
        if sample.kind != SampleKind::Query {
            self.applied.index = self.applied.index.next();
        }
        let call = self.backend_call(sample);
        let Instance::Backend(backend) = &mut self.instance else {
            return Err(Fault::Host("only a backend is probed".to_owned()));
        };
        backend.mute();
        backend.set_budget(Budget::Repeated);

        let result = if sample.kind == SampleKind::Query {
            let reply = backend.query_repeatably(call.at, sample.client.as_deref(), &call.data)?.reply;
            let mut bytes = reply.map_or_else(String::into_bytes, Vec::from);
            // A list in the order of a hash table loses nothing.
            bytes.sort_unstable();
            bytes
        } else {
            let outcomes = backend.apply(&[call])?;
            let events = backend.take_events(self.applied.index.0);
            codec::encode(&(outcomes, Vec::from_iter(events.iter().map(|event| &event.data))))
        };
        Ok(XxHash3_64::oneshot(&result))
    }

    /// The sample of a session that has ended comes from an administrator.
    fn backend_call(&self, sample: &Sample) -> BackendCommand {
        let mut caller = Caller { client: sample.client.clone(), ..Caller::default() };
        let mut owner = None;
        if let SampleKind::SessionWrite { session, is_ephemeral } = sample.kind {
            caller.session = Some(session.0);
            caller.client = self.session(session).and_then(|terms| client_of(&terms.identity)).map(str::to_owned);
            owner = is_ephemeral.then_some(session.0);
        }
        BackendCommand { at: self.moment(), session: owner, caller: Some(Box::new(caller)), data: sample.data.clone() }
    }
}
