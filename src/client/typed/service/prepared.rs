//! Encodes a call and decodes its reply.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::ServiceError;
use crate::client::typed::exact;
use crate::client::typed::service::rust_values;
use crate::interface::{Call, Function, Interface, ValueError};
#[cfg(feature = "server")]
use crate::{interface::json::CompactJson, protocol::MAX_DATA_BYTES};

/// An encoded call of a service.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The bytes to send as a write or a query.
    pub data: Bytes,
    interface: Arc<Interface>,
    /// A function of the interface.
    name: String,
}

/// The arguments of a call.
pub(in crate::client) enum Arguments<'a> {
    Json(Cow<'a, Value>),
    /// Serialized from Rust types by serde.
    Rust(Value),
    /// From a caller of the HTTP listener. Encoding them stops at the limit of a call.
    #[cfg(feature = "server")]
    Untrusted(CompactJson),
}

impl<'a> Arguments<'a> {
    pub(in crate::client) fn of_json(arguments: &'a Value) -> Self {
        Self::Json(Cow::Borrowed(arguments))
    }

    pub(in crate::client) fn of_rust(arguments: &impl Serialize) -> Result<Self, ServiceError> {
        let json = serde_json::to_value(arguments).map_err(|error| ServiceError::Arguments(error.to_string()))?;
        exact::check_json(arguments).map_err(ServiceError::Arguments)?;
        Ok(Self::Rust(json))
    }
}

impl Prepared {
    pub(super) fn new(interface: Arc<Interface>, name: &str, arguments: &Arguments<'_>) -> Result<Self, ServiceError> {
        let function = interface.find(name).ok_or_else(|| ServiceError::NoSuchFunction {
            name: name.to_owned(),
            functions: interface.functions.keys().cloned().collect(),
        })?;
        let invalid = |error| ServiceError::Arguments(format!("{name}: {error}"));
        let call = |arguments| Call { window: 1, function: name.to_owned(), digest: function.digest(), arguments };
        let of_json = |arguments: &Value| function.encode_json(arguments).map(call).map_err(invalid);
        let call = match arguments {
            Arguments::Json(arguments) => of_json(arguments)?,
            Arguments::Rust(arguments) => of_json(&rust_values::arguments(function, arguments.clone()))?,
            #[cfg(feature = "server")]
            Arguments::Untrusted(arguments) => {
                let encoded = function.encode_within(arguments, MAX_DATA_BYTES).map_err(invalid)?;
                call(encoded.ok_or_else(ServiceError::too_large)?)
            }
        };

        let data = call.encode();
        #[cfg(feature = "server")]
        if matches!(arguments, Arguments::Untrusted(_)) && data.len() > MAX_DATA_BYTES {
            return Err(ServiceError::too_large());
        }
        Ok(Self { data, interface, name: call.function })
    }

    pub(super) fn function(&self) -> &Function {
        self.interface.find(&self.name).expect("the call was made of it")
    }

    /// Decodes the reply to the call: the function's result, or null if it returns nothing.
    ///
    /// # Errors
    /// [`ServiceError::Returned`] if the function has returned an error, or [`ServiceError::Malformed`].
    pub fn read(&self, reply: &Bytes) -> Result<Value, ServiceError> {
        read_reply(self.function(), reply)
    }

    /// Like [`read`](Self::read), as a Rust type.
    ///
    /// # Errors
    /// The same as [`read`](Self::read).
    pub fn read_as<R: DeserializeOwned>(&self, reply: &Bytes) -> Result<R, ServiceError> {
        let result = rust_values::result(self.function(), self.read(reply)?);
        serde_json::from_value(result).map_err(|error| ServiceError::Malformed(error.to_string()))
    }
}

pub(super) fn read_reply(function: &Function, reply: &Bytes) -> Result<Value, ServiceError> {
    function.answer_to_json(reply).map_err(malformed)?.map_err(ServiceError::Returned)
}

pub(super) fn malformed(error: ValueError) -> ServiceError {
    ServiceError::Malformed(error.to_string())
}
