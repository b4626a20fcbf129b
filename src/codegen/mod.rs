//! Describes an interface to other languages and tools.
//!
//! Each description is a pure function of the interface. Names and comments are untrusted, since they can come from any
//! cluster. They are escaped so that they cannot terminate a string or a comment, and every name is converted to a
//! valid identifier.
//!
//! - `openapi`: an OpenAPI document, with the JSON schemas from `schema`
//! - `native`: clients for Rust, TypeScript and Python that convert values to the language's own types and names
//! - `typescript` and `python`: clients that leave values in their JSON form
//! - `names`: identifiers in other languages, and the types that need one
//! - `escape`: string literals and comments

pub(crate) mod escape;
mod names;
mod native;
mod openapi;
mod python;
mod schema;
#[cfg(test)]
mod tests;
mod typescript;

pub use native::{native_python, native_typescript, rust};
pub use openapi::{openapi, openapi_of_cluster};
pub use python::python;
pub use typescript::typescript;

use crate::access::{Callers, FunctionRule};
use crate::interface::{Function, Interface, Type};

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
    /// The functions that clients can call: all except those for the host.
    pub(crate) fn callable(&self) -> impl Iterator<Item = (&String, &Function)> {
        self.functions.iter().filter(|(name, _)| self.rule(name).is_none_or(|rule| rule.callers != Callers::Host))
    }

    /// The rule of a function. `None` if the service has no description.
    pub(crate) fn rule(&self, function: &str) -> Option<&FunctionRule> {
        self.rules.as_ref()?.functions.get(function)
    }

    /// The package name without its namespace and version: `seats` for `demo:seats@1.0.0`.
    fn short_name(&self) -> &str {
        let name = self.package.split_once(':').map_or(self.package.as_str(), |(_, name)| name);
        name.split_once('@').map_or(name, |(name, _)| name)
    }
}

/// Describes a function's kind and callers in a sentence.
fn rule_as_text(FunctionRule { kind, callers, ephemeral }: &FunctionRule) -> String {
    format!("A {kind} for {callers}.{}", if *ephemeral { " It takes ephemeral calls in a session." } else { "" })
}
