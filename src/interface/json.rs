//! Converts values to and from JSON.
//!
//! | type | JSON |
//! |---|---|
//! | `bool` | `true` or `false` |
//! | integers up to 32 bits | a number |
//! | `s64`, `u64` | a number, or a string beyond ±(2^53 - 1), where JavaScript loses digits; both are accepted |
//! | `f32`, `f64` | a number, or `"NaN"`, `"Infinity"`, `"-Infinity"` |
//! | `char`, `string` | a string |
//! | `list<u8>` | a string in base64 |
//! | other lists, `tuple` | an array |
//! | `option` | the value or `null`; directly within another `option`, `[value]` or `[]` |
//! | `result` | `{"ok": value}` or `{"err": value}`, with `null` if it has no value |
//! | `record` | an object; optional fields may be left out |
//! | `variant` | `{"case": value}`, or `"case"` if it has no value |
//! | `enum` | the case as a string |
//! | `flags` | an array with the names of those that are set |
//!
//! Names are spelled as in WIT.

#[cfg(feature = "server")]
mod answer;
mod compact;
#[cfg(feature = "client")]
mod query_style;
mod read;
mod text;
mod write;

use bytes::Bytes;
use serde_json::Value as Json;

use super::encoding::Decoder;
use super::{Function, Type, Value, ValueError};
use crate::codec;

#[cfg(feature = "server")]
pub(crate) use answer::AnswerText;
pub(crate) use compact::{CompactJson, JsonRef};
#[cfg(feature = "client")]
pub(crate) use query_style::QueryStyle;
pub(crate) use read::{listed, quoted, summary};
#[cfg(feature = "server")]
pub(crate) use text::MAX_JSON_TEXT_BYTES;
pub(crate) use text::{to_text, with_member};

/// The largest integer that every JSON parser represents exactly.
pub(crate) const MAX_EXACT_INTEGER: u64 = (1 << 53) - 1;

/// The largest number that rounds to a finite `f32`. It exceeds `f32::MAX`, as does the shortest decimal form of
/// `f32::MAX`.
pub(crate) const MAX_F32: f64 = (f32::MAX as f64 + (1_u128 << 103) as f64).next_down();

impl Function {
    /// Parses the arguments of a call from an array, or from an object keyed by parameter name. Optional arguments can
    /// be omitted.
    ///
    /// # Errors
    /// [`ValueError`] if they do not fit the parameters.
    pub fn arguments_from_json(&self, arguments: &Json) -> Result<Vec<Value>, ValueError> {
        Decoder::unlimited(&self.encode_json(arguments)?).fields(&self.params, 1)
    }

    /// Like [`arguments_from_json`](Self::arguments_from_json), but returns their encoding.
    pub(crate) fn encode_json(&self, arguments: &Json) -> Result<Bytes, ValueError> {
        let encoded = self.encode_within(&CompactJson::of(arguments)?, usize::MAX)?;
        Ok(encoded.expect("there is no limit"))
    }

    /// Like [`encode_json`](Self::encode_json), but gives up and returns `None` once the encoding exceeds `max_bytes`.
    /// Omitted fields can make it any number of times larger than the JSON.
    pub(crate) fn encode_within(&self, arguments: &CompactJson, max_bytes: usize) -> Result<Option<Bytes>, ValueError> {
        let bytes =
            codec::try_build(|out| read::Encoder { out, max_bytes }.arguments(&self.params, &arguments.root()))?;
        Ok((bytes.len() <= max_bytes).then(|| bytes.into()))
    }

    /// Converts the answer of a call to JSON, or to `null` if the function returns nothing. If the function returns a
    /// `result`, the inner `Result` holds its value or its error.
    ///
    /// # Errors
    /// [`ValueError`] if the bytes are not an answer of this function.
    pub fn answer_to_json(&self, answer: &[u8]) -> Result<Result<Json, Json>, ValueError> {
        let optional = |ty: &Option<Box<Type>>, value: Option<Box<Value>>| match (ty, value) {
            (Some(ty), Some(value)) => ty.to_json(&value),
            _ => Ok(Json::Null),
        };
        match (&self.result, self.decode_result(answer)?) {
            (Some(Type::Result { ok, .. }), Some(Value::Result(Ok(value)))) => optional(ok, value).map(Ok),
            (Some(Type::Result { err, .. }), Some(Value::Result(Err(value)))) => optional(err, value).map(Err),
            (Some(ty), Some(value)) => ty.to_json(&value).map(Ok),
            _ => Ok(Ok(Json::Null)),
        }
    }
}
