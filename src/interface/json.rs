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

#[cfg(feature = "client")]
mod query_style;
mod read;
mod write;

use serde_json::Value as Json;

use super::{Function, Type, Value, ValueError};

#[cfg(feature = "client")]
pub(crate) use query_style::QueryStyle;
pub(crate) use read::{listed, quoted, summary};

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
        match arguments {
            Json::Array(values) => self.arguments_by_position(values),
            Json::Object(values) => {
                self.check_names(values.keys())?;
                self.arguments_by_name(|name, ty| values.get(name).map(|value| ty.from_json(value)))
            }
            other => Err(ValueError::expected("an array or an object with the arguments", read::summary(other))),
        }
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

    fn arguments_by_position(&self, values: &[Json]) -> Result<Vec<Value>, ValueError> {
        if values.len() > self.params.len() {
            let expected = match self.params.len() {
                0 => "no arguments".to_owned(),
                count => format!("at most {count} arguments ({})", read::listed(self.names())),
            };
            return Err(ValueError::expected(expected, values.len()));
        }
        let mut values = values.iter();
        self.arguments_by_name(|_, ty| values.next().map(|value| ty.from_json(value)))
    }

    fn arguments_by_name(
        &self,
        mut find: impl FnMut(&str, &Type) -> Option<Result<Value, ValueError>>,
    ) -> Result<Vec<Value>, ValueError> {
        let argument = |(name, ty): &(String, Type)| {
            let found = find(name, ty).unwrap_or_else(|| read::missing(ty, "argument"));
            found.map_err(|error| error.in_field(name))
        };
        self.params.iter().map(argument).collect()
    }

    fn check_names<'a>(&self, mut names: impl Iterator<Item = &'a String>) -> Result<(), ValueError> {
        match names.find(|name| !self.names().any(|known| known == *name)) {
            None => Ok(()),
            Some(_) if self.params.is_empty() => Err(ValueError::new("the function takes no arguments")),
            Some(name) => {
                let known = read::listed(self.names());
                Err(ValueError::new(format!("there is no argument {}; there are {known}", read::quoted(name))))
            }
        }
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.params.iter().map(|(name, _)| name.as_str())
    }
}
