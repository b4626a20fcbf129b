//! The optional `single-command` interface, which spares each command the two lists of `machine.apply`.

use super::{Component, apply, with_state};
use crate::Backend;
use crate::bindings::machine::exports::zraft::backend::machine;
use crate::bindings::single_command::exports::zraft::backend::single_command::{Command, Guest, Outcome};

impl<B: Backend> Guest for Component<B> {
    fn apply(Command { index, time_ms, session, data }: Command) -> Outcome {
        // Each module of bindings has its own copy of the contract's types.
        let command = machine::Command { index, time_ms, session, data };
        let machine::Outcome { reply, changed } = with_state(|backend: &mut B| apply(backend, command));
        Outcome { reply, changed }
    }
}
