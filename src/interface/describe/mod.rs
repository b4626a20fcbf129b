//! Describes an interface to other languages and tools.
//!
//! Each description is a pure function of the interface. Names and comments are untrusted, since they can come from any
//! cluster. They are escaped so that they cannot terminate a string or a comment, and every name is converted to a
//! valid identifier.
//!
//! - `openapi`: an OpenAPI document, with the JSON schemas from `schema`
//! - `typescript` and `python`: types, and a client with a method for each function
//! - `names`: identifiers in other languages, and the types that need one
//! - `escape`: string literals and comments

mod escape;
mod names;
mod openapi;
mod python;
mod schema;
#[cfg(test)]
mod tests;
mod typescript;

pub use openapi::{openapi, openapi_of_cluster};
pub use python::python;
pub use typescript::typescript;

use super::{Function, Interface, Type};

/// A function's return type, split into its value and its error.
struct Answer<'a> {
    /// `None` if the function returns nothing.
    value: Option<&'a Type>,
    /// `None` if the function cannot return an error; `Some(None)` if the error carries no value.
    error: Option<Option<&'a Type>>,
}

impl Function {
    fn answer(&self) -> Answer<'_> {
        match &self.result {
            Some(Type::Result { ok, err }) => Answer { value: ok.as_deref(), error: Some(err.as_deref()) },
            value => Answer { value: value.as_ref(), error: None },
        }
    }

    /// The number of parameters before the trailing optional ones.
    fn required_params(&self) -> usize {
        let is_required = |(_, ty): &(String, Type)| !matches!(ty, Type::Option(_));
        self.params.iter().rposition(is_required).map_or(0, |last| last + 1)
    }
}

impl Interface {
    /// The package name without its namespace and version: `seats` for `demo:seats@1.0.0`.
    fn short_name(&self) -> &str {
        let name = self.package.split_once(':').map_or(self.package.as_str(), |(_, name)| name);
        name.split_once('@').map_or(name, |(name, _)| name)
    }
}
