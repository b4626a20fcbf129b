//! Compares the answers of two builds to one call.
//!
//! Each is decoded by the type that its build declares, and compared as clients see it, in JSON.

use bytes::Bytes;

use super::text::{describe_reply, first_difference, printable_fault};
use super::{JsonAnswer, JsonCall};
use crate::interface::{Call, Interface};
use crate::protocol::{BackendFault, CommandError, CommandReply};

/// The replies to a call and to its translation.
pub(crate) struct Answers<'a> {
    /// The call as the old build has got it. `None` for work of the host, such as timers.
    pub(crate) data: Option<&'a Bytes>,
    pub(crate) old: Answer<'a>,
    pub(crate) new: Answer<'a>,
}

/// The reply of one build.
pub(crate) struct Answer<'a> {
    pub(crate) reply: CommandReply,
    /// `None` for a backend.
    pub(crate) interface: Option<&'a Interface>,
}

impl Answers<'_> {
    /// Two crashes of the same kind count as equal, since their messages have the lines of the source.
    pub(crate) fn agree(&self) -> bool {
        let Self { old, new, .. } = self;
        if old.reply == new.reply && (old.reply.is_err() || self.has_same_type()) {
            return true;
        }
        match old.failure().zip(new.failure()) {
            Some((old, new)) => old.kind == new.kind,
            None => self.as_json().is_some_and(|[old, new]| old == new),
        }
    }

    /// Set if the new build has panicked or exceeded a limit, and the old one has not.
    pub(crate) fn new_failure(&self) -> Option<BackendFault> {
        self.new.failure().filter(|_| self.old.failure().is_none()).as_ref().map(printable_fault)
    }

    /// The old and the new answer, for people.
    pub(crate) fn describe(&self) -> [String; 2] {
        match self.as_json() {
            Some([old, new]) => [old.to_string(), format!("{new}{}", first_difference(&old, &new).unwrap_or_default())],
            None => [&self.old.reply, &self.new.reply].map(|reply| match reply {
                Ok(_) if self.data.is_none() => "done".to_owned(),
                reply => describe_reply(reply),
            }),
        }
    }

    /// Whether equal bytes mean equal answers.
    fn has_same_type(&self) -> bool {
        let Some((old, new)) = self.old.interface.zip(self.new.interface) else { return true };
        let Some(Ok(Call { function, .. })) = self.data.map(Call::decode) else { return true };
        old.find(&function).map(|it| &it.result) == new.find(&function).map(|it| &it.result)
    }

    fn as_json(&self) -> Option<[JsonAnswer; 2]> {
        let call = JsonCall::decode(self.old.interface?, self.data?)?;
        Some([JsonAnswer::of(call.function, &self.old.reply), call.answer_of(self.new.interface?, &self.new.reply)])
    }
}

impl Answer<'_> {
    fn failure(&self) -> Option<BackendFault> {
        match &self.reply {
            Err(CommandError::Fault(fault)) => Some(fault.clone()),
            // A backend words its own refusals.
            Err(CommandError::Refused(reason)) if self.interface.is_some() => BackendFault::from_refusal(reason),
            _ => None,
        }
    }
}
