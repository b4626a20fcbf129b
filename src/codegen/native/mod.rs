//! Generates clients that use the language's own names and types, and have one method for each function.
//!
//! A generated module declares types, and builds a codec for each from the combinators in the language's client
//! package. The package does all the work at run time, where it is linted and tested.

mod python;
mod rust;
mod typescript;

pub use python::native_python;
pub use rust::rust;
pub use typescript::native_typescript;

use super::names::{Names, own_name};
use super::rule_as_text;
use crate::access::{FunctionKind, FunctionRule};
use crate::interface::{Function, Interface, Type};

/// A function, as a method of a client.
struct Method<'a> {
    /// Its name in the generated code.
    identifier: String,
    /// Its name in WIT.
    name: &'a str,
    function: &'a Function,
    rule: Option<&'a FunctionRule>,
}

/// How a method calls its function.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Invocation {
    Command,
    /// A command whose caller can make it ephemeral.
    EphemeralCommand,
    Query,
    Live,
}

impl<'a> Method<'a> {
    /// The methods of a client. `spell` converts a WIT name.
    fn all(interface: &'a Interface, reserved: &[&'static str], spell: fn(&str) -> String) -> Vec<Self> {
        let members: Vec<_> = groups(interface).iter().map(|group| group.member).collect();
        Self::without_groups(interface, &[reserved, &members].concat(), spell)
    }

    /// The methods of a client that has no [`Group`]s.
    fn without_groups(interface: &'a Interface, reserved: &[&'static str], spell: fn(&str) -> String) -> Vec<Self> {
        let mut names = Names::new(reserved);
        let method = |(name, function): (&'a String, _)| Self {
            identifier: names.take(spell(name)),
            name,
            function,
            rule: interface.rule(name),
        };
        interface.callable().map(method).collect()
    }

    /// How the client's own method calls it. Without a description it is a command, which suits every function.
    fn invocation(&self) -> Invocation {
        match self.rule {
            Some(FunctionRule { kind: FunctionKind::Query, .. }) => Invocation::Query,
            Some(FunctionRule { ephemeral: false, .. }) => Invocation::Command,
            Some(_) | None => Invocation::EphemeralCommand,
        }
    }

    fn may_be_query(&self) -> bool {
        self.rule.is_none_or(|rule| rule.kind == FunctionKind::Query)
    }

    /// The author's comment, the rule, and a paragraph on the function's error.
    fn docs(&self, error: Option<String>) -> String {
        let paragraphs = [self.function.docs.clone(), self.rule.map(rule_as_text), error];
        paragraphs.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

impl Invocation {
    /// The method of the client package.
    fn method(self) -> &'static str {
        match self {
            Self::Command | Self::EphemeralCommand => "call",
            Self::Query => "query",
            Self::Live => "live",
        }
    }
}

/// A member of the client that has other methods for its queries.
struct Group {
    member: &'static str,
    /// The suffix of its class's name.
    class: &'static str,
    purpose: &'static str,
    invocation: Invocation,
}

/// The groups of a client. Without a description, only the caller knows which functions are queries.
fn groups(interface: &Interface) -> &'static [Group] {
    const GROUPS: [Group; 2] = [
        Group {
            member: "live",
            class: "LiveQueries",
            purpose: "Yields the answer to a query, now and whenever it changes.",
            invocation: Invocation::Live,
        },
        Group {
            member: "query",
            class: "Queries",
            purpose: "Calls functions as queries, which cannot write.",
            invocation: Invocation::Query,
        },
    ];
    if interface.rules.is_some() { &GROUPS[..1] } else { &GROUPS }
}

/// The name that a type gets. Records and variants need one.
fn name_of(ty: &Type) -> Option<&str> {
    match ty {
        Type::Record { name: None, .. } => Some("record"),
        Type::Variant { name: None, .. } => Some("variant"),
        ty => own_name(ty),
    }
}

/// Gives each field or parameter an identifier. Returns its WIT name, the identifier and its type.
fn identifiers<'a>(
    fields: &'a [(String, Type)],
    reserved: &[&'static str],
    spell: fn(&str) -> String,
) -> Vec<(&'a str, String, &'a Type)> {
    let mut names = Names::new(reserved);
    fields.iter().map(|(name, ty)| (name.as_str(), names.take(spell(name)), ty)).collect()
}

/// Joins expressions with commas.
fn listed(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(", ")
}
