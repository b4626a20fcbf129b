//! The functions of a service: their types, and values of these types.
//!
//! A service is a component whose author writes functions ([`service`](crate::service)). Nodes need a function's type
//! to validate a call, clients to encode one, and code generators to describe the service in other languages. None of
//! them needs a WebAssembly engine for that.
//!
//! - [`Interface`] describes all functions that can be called.
//! - [`Value`] is an argument or a result.
//! - [`Call`] is the payload of a service's command or query.
//! - `encoding` defines the binary form of values in calls and answers, and `json` their JSON form.
//! - `signature` encodes a function's type. A call carries its digest to identify the type that the caller expects.
//! - `breaking` finds the changes of an interface that break its clients.

#[cfg(feature = "server")]
pub(crate) mod breaking;
mod call;
mod encoding;
mod error;
pub(crate) mod json;
mod matching;
#[cfg(feature = "server")]
mod parse;
mod signature;
#[cfg(test)]
mod tests;
#[cfg(feature = "server")]
mod wit;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::access::Rules;

#[cfg(feature = "client")]
pub use crate::codegen::{native_python, native_typescript, openapi, openapi_of_cluster, python, rust, typescript};
pub(crate) use call::CallRef;
pub use call::{Call, MAX_FUNCTION_NAME_BYTES};
pub use encoding::{MAX_VALUES, encode_arguments};
pub use error::ValueError;
#[cfg(feature = "client")]
pub(crate) use json::QueryStyle;
pub(crate) use json::{MAX_EXACT_INTEGER, listed, quoted, summary};
pub use matching::MAX_TYPE_DEPTH;
#[cfg(feature = "server")]
pub(crate) use wit::type_text;

/// The functions of a service that can be called from outside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The name of the WIT package, such as `demo:seats`.
    pub package: String,
    /// The functions by name.
    pub functions: BTreeMap<String, Function>,
    /// Who may call each function, and how. `None` if the service has no description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<Rules>,
}

/// A function of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The author's documentation comment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docs: Option<String>,
    /// The parameters in order, with their names.
    pub params: Vec<(String, Type)>,
    /// The return type. If it is a [`Type::Result`], an error fails the call and rolls back its writes.
    pub result: Option<Type>,
}

/// A WIT type whose values can be passed into and out of a component.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Type {
    /// `bool`
    Bool,
    /// `s8`
    S8,
    /// `u8`
    U8,
    /// `s16`
    S16,
    /// `u16`
    U16,
    /// `s32`
    S32,
    /// `u32`
    U32,
    /// `s64`
    S64,
    /// `u64`
    U64,
    /// `f32`
    F32,
    /// `f64`
    F64,
    /// `char`
    Char,
    /// `string`
    String,
    /// `list<T>`. The values of `list<u8>` are [`Value::Bytes`].
    List(Box<Type>),
    /// `option<T>`
    Option(Box<Type>),
    /// `result<T, E>`, where both types are optional.
    Result {
        /// The success type, `T`.
        ok: Option<Box<Type>>,
        /// The error type, `E`.
        err: Option<Box<Type>>,
    },
    /// `tuple<…>`
    Tuple(Vec<Type>),
    /// `record`
    Record {
        /// The name of the type.
        name: Option<String>,
        /// The fields in order, with their names.
        fields: Vec<(String, Type)>,
    },
    /// `variant`
    Variant {
        /// The name of the type.
        name: Option<String>,
        /// The cases in order, each with its name, and its type if it has a value.
        cases: Vec<(String, Option<Type>)>,
    },
    /// `enum`
    Enum {
        /// The name of the type.
        name: Option<String>,
        /// The names of the cases in order.
        cases: Vec<String>,
    },
    /// `flags`
    Flags {
        /// The name of the type.
        name: Option<String>,
        /// The names of the flags in order.
        flags: Vec<String>,
    },
}

/// A value of a [`Type`].
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `bool`
    Bool(bool),
    /// `s8`
    S8(i8),
    /// `u8`
    U8(u8),
    /// `s16`
    S16(i16),
    /// `u16`
    U16(u16),
    /// `s32`
    S32(i32),
    /// `u32`
    U32(u32),
    /// `s64`
    S64(i64),
    /// `u64`
    U64(u64),
    /// `f32`
    F32(f32),
    /// `f64`
    F64(f64),
    /// `char`
    Char(char),
    /// `string`
    String(String),
    /// `list<u8>`
    Bytes(Vec<u8>),
    /// Any other list.
    List(Vec<Value>),
    /// `option<T>`
    Option(Option<Box<Value>>),
    /// `result<T, E>`
    Result(Result<Option<Box<Value>>, Option<Box<Value>>>),
    /// `tuple<…>`, or the fields of a `record` in order.
    Tuple(Vec<Value>),
    /// The position of the case of a `variant` or `enum`, and its value if it has one.
    Case(u32, Option<Box<Value>>),
    /// Whether each of the `flags` is set, in order.
    Flags(Vec<bool>),
}
