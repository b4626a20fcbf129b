//! Calls and answers as JSON, which does not depend on a function's signature.

use bytes::Bytes;
use serde_json::Value as Json;

use crate::interface::{Call, Function, Interface, Value, encode_arguments};
use crate::protocol::{BackendFault, CommandError, CommandReply};

/// A call of a function.
pub(crate) struct JsonCall<'a> {
    pub(crate) call: Call,
    pub(crate) function: &'a Function,
    pub(crate) arguments: Vec<Json>,
}

impl<'a> JsonCall<'a> {
    /// Decodes the data of a command or a query. `None` if the service would refuse to decode it.
    pub(crate) fn decode(interface: &'a Interface, data: &Bytes) -> Option<Self> {
        let call = Call::decode(data).ok()?;
        let function = interface.find(&call.function).filter(|function| function.digest() == call.digest)?;
        let values = function.decode_arguments(&call.arguments).ok()?;
        let arguments = function.params.iter().zip(&values).map(|((_, ty), value)| ty.to_json(value).ok());
        Some(Self { call, function, arguments: arguments.collect::<Option<_>>()? })
    }

    /// Encodes the call for another version of the service, or says why it does not fit.
    pub(crate) fn encode_for(&self, other: &Interface) -> Result<Bytes, String> {
        let (function, values) = self.fit(other)?;
        // JSON has only one NaN, so keep the original bytes where possible.
        let is_same = function.params == self.function.params;
        let arguments = if is_same { self.call.arguments.clone() } else { encode_arguments(&values) };
        Ok(Call { digest: function.digest(), arguments, ..self.call.clone() }.encode())
    }

    /// Decodes the reply of a version of the service, whose interface can be another than the call's.
    pub(super) fn answer_of(&self, service: &Interface, reply: &CommandReply) -> JsonAnswer {
        self.fit(service).map_or_else(JsonAnswer::NotCalled, |(function, _)| JsonAnswer::of(function, reply))
    }

    /// Returns the function in another version of the service, and the arguments in its types. They are matched by
    /// name, or by position if parameters were only renamed.
    fn fit<'b>(&self, other: &'b Interface) -> Result<(&'b Function, Vec<Value>), String> {
        let function = other.find(&self.call.function).ok_or("there is no such function")?;
        let (old, new) = (&self.function.params, &function.params);
        let is_moved = |name: &String| old.iter().any(|(known, _)| known == name);
        let is_positional =
            old.len() == new.len() && old.iter().zip(new).all(|((old, _), (new, _))| old == new || !is_moved(new));
        let values = self.arguments.iter().cloned();
        let arguments = if is_positional {
            values.collect()
        } else {
            old.iter().map(|(name, _)| name.clone()).zip(values).collect()
        };
        let values = function.arguments_from_json(&arguments);
        Ok((function, values.map_err(|error| format!("the arguments do not fit: {error}"))?))
    }
}

/// Converts a call of the old version for the new one. A call that does not fit stays as it is, so the new version
/// refuses it.
pub(crate) fn translate(data: &Bytes, old: &Interface, new: &Interface) -> Bytes {
    JsonCall::decode(old, data).and_then(|call| call.encode_for(new).ok()).unwrap_or_else(|| data.clone())
}

/// The answer to a call.
#[derive(Debug, PartialEq)]
pub(crate) enum JsonAnswer {
    /// The function has returned this value.
    Value(Json),
    /// The function has returned this error.
    Error(Json),
    /// The host has refused the call.
    Refused(String),
    /// The function has panicked or exceeded a limit.
    Failed(BackendFault),
    /// The call does not fit this version of the service.
    NotCalled(String),
}

impl JsonAnswer {
    pub(crate) fn of(function: &Function, reply: &CommandReply) -> Self {
        match reply {
            Ok(reply) => match function.answer_to_json(reply) {
                Ok(answer) => answer.map_or_else(Self::Error, Self::Value),
                Err(error) => Self::Refused(format!("its answer cannot be read: {error}")),
            },
            Err(CommandError::Refused(reason)) => {
                BackendFault::from_refusal(reason).map_or_else(|| Self::Refused(reason.clone()), Self::Failed)
            }
            Err(CommandError::Fault(fault)) => Self::Failed(fault.clone()),
            Err(CommandError::Denied(denied)) => Self::Refused(denied.to_string()),
        }
    }
}
