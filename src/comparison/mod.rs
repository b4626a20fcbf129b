//! Compares how two versions of a service answer the same calls, for canaries, `zraft component check --from` and
//! `zraft replay --with`.
//!
//! The encoding of a call depends on its function's signature, which an upgrade can change. So calls are converted
//! through JSON, and answers are compared as JSON.
//!
//! - `json`: calls and answers in that form
//! - `text`: bounded, printable text for reports

mod json;
#[cfg(test)]
mod tests;
mod text;

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use json::{JsonAnswer, JsonCall, failure_of};

use crate::interface::Interface;
use crate::machine::{Command, Outcome};
use crate::protocol::{BackendFault, CommandReply};
use crate::raft::{Entry, Payload};

/// The interfaces of a service before and after an upgrade.
pub(crate) struct Comparison {
    pub(crate) old: Arc<Interface>,
    pub(crate) new: Arc<Interface>,
}

/// The answers of both versions to one call, as text for people.
#[derive(Debug)]
pub(crate) struct Answers {
    pub(crate) call: String,
    pub(crate) old: String,
    pub(crate) new: String,
    pub(crate) are_equal: bool,
    /// Set if the new version has panicked or exceeded a limit, and the old one has not.
    pub(crate) new_failure: Option<BackendFault>,
}

impl Comparison {
    /// Converts a call of the old version for the new one. A call that does not fit stays as it is, so the new version
    /// refuses it.
    pub(crate) fn translate(&self, data: &Bytes) -> Bytes {
        let translated = JsonCall::decode(&self.old, data).and_then(|call| call.encode_for(&self.new).ok());
        translated.unwrap_or_else(|| data.clone())
    }

    /// Converts the call in an entry, if it has one. Returns the new entry and the original call.
    pub(crate) fn translate_entry(&self, entry: &Entry) -> Option<(Entry, Bytes)> {
        let Payload::Data(data) = &entry.payload else { return None };
        let mut command = Command::decode(data).ok()?;
        let call = call_of(&mut command)?;
        let original = std::mem::replace(call, self.translate(call));
        Some((Entry { payload: Payload::Data(command.encode()), ..*entry }, original))
    }

    /// Compares the replies to a call and to its translation. `None` if `data` is not a call of the old version.
    pub(crate) fn answers(&self, data: &Bytes, old: &CommandReply, new: &CommandReply) -> Option<Answers> {
        let call = JsonCall::decode(&self.old, data)?;
        let old = JsonAnswer::of(call.function, old);
        let new = match call.fit(&self.new) {
            Ok((function, _)) => JsonAnswer::of(function, new),
            Err(reason) => JsonAnswer::NotCalled(reason),
        };
        let new_failure = match (&old, &new) {
            (JsonAnswer::Failed(_), _) => None,
            (_, JsonAnswer::Failed(fault)) => Some(text::printable_fault(fault)),
            _ => None,
        };
        let new_text = format!("{new}{}", text::first_difference(&old, &new).unwrap_or_default());
        Some(Answers {
            call: call.to_string(),
            old: old.to_string(),
            new: new_text,
            are_equal: old == new,
            new_failure,
        })
    }
}

/// The reply to a command, whether this entry or an earlier one has run it.
pub(crate) fn reply_of(outcome: &Outcome) -> Option<&CommandReply> {
    match outcome {
        Outcome::Written(reply) | Outcome::Answered { reply, .. } | Outcome::WrittenBefore { reply, .. } => Some(reply),
        _ => None,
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
        | Command::CloseSession { .. }
        | Command::ExpireSession { .. }
        | Command::SetAccess { .. }
        | Command::RaiseLevel { .. }
        | Command::SetSeed { .. }
        | Command::AdvanceTime
        | Command::ChangeSettings { .. }
        | Command::ChangeTimer { .. }
        | Command::Import { .. }
        | Command::WriteData { .. } => None,
    }
}
