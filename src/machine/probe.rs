//! Repeats earlier calls on a throw-away machine. Two machines that answer them differently have different states, even
//! if no entry has shown that yet.

use twox_hash::XxHash3_64;

use crate::codec;
use crate::machine::{Backend, BackendCommand, Budget, Fault, Instance, Machine, Sample, SampleKind, Shapes};

impl Machine {
    /// The samples of the backend's commands, if there are new ones since the last call.
    pub(crate) fn new_samples(&mut self) -> Vec<Sample> {
        self.shapes.if_grown()
    }

    /// Forgets the samples, which can have data that has since been deleted.
    pub(crate) fn forget_samples(&mut self) {
        self.shapes = Shapes::default();
    }

    /// Takes the instance out of a machine that runs a backend.
    pub(crate) fn into_backend(self) -> Option<Box<dyn Backend>> {
        if let Instance::Backend(backend) = self.instance { Some(backend) } else { None }
    }

    /// Keeps a backend's later calls out of logs and statistics.
    pub(crate) fn mute(&mut self) {
        if let Instance::Backend(backend) = &mut self.instance {
            backend.mute();
        }
    }

    /// Repeats a call, and returns a hash of its result. The machine thereby leaves its cluster's history, and after an
    /// error it is dead.
    pub(crate) fn probe(&mut self, Sample { kind, caller, data, .. }: &Sample) -> Result<u64, Fault> {
        if *kind != SampleKind::Query {
            self.applied.index = self.applied.index.next();
        }
        let at = self.moment();
        let Instance::Backend(backend) = &mut self.instance else {
            return Err(Fault::Host("only a backend is probed".to_owned()));
        };
        backend.mute();
        backend.set_budget(Budget::Repeated);

        let result = match *kind {
            SampleKind::Query => {
                let reply = backend.query_repeatably(at, caller.client.as_deref(), data)?.reply;
                let mut bytes = reply.map_or_else(String::into_bytes, Vec::from);
                // A list in the order of a hash table loses nothing.
                bytes.sort_unstable();
                bytes
            }
            SampleKind::Command { session } => {
                let caller = Some(Box::new(caller.clone()));
                let outcomes = backend.apply(&[BackendCommand { at, session, caller, data: data.clone() }])?;
                let events = backend.take_events(at.index);
                codec::encode(&(outcomes, Vec::from_iter(events.iter().map(|event| &event.data))))
            }
        };
        Ok(XxHash3_64::oneshot(&result))
    }
}
