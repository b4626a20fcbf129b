//! The declarations that a description consists of.

use serde::{Deserialize, Serialize};

use super::DataType;
use crate::access::{Callers, FunctionKind, FunctionRule, Rules};

/// The tables, timers and functions of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Description {
    /// Its tables.
    pub tables: Vec<Table>,
    /// Its kinds of timer.
    pub timers: Vec<TimerKind>,
    /// All functions of its interface.
    pub functions: Vec<FunctionDeclaration>,
    /// The claims that it reads, besides those that decide who may call.
    pub claims: Vec<String>,
    /// Whether it may write keys and set timers that it does not declare.
    pub raw: bool,
    /// The names of its migrations, in the order in which they run. A cluster runs each of them once.
    // Version 0.2.0 refuses keys that it does not know.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub migrations: Vec<String>,
    /// Whether it reads the keys and the timers of an import, because its types are narrower than their description.
    // Only the node needs to know, and clients of 0.2.0 would refuse the key.
    #[serde(rename = "checks-imports", skip_serializing)]
    pub checks_imports: bool,
    /// The streams that it emits into.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<StreamDeclaration>,
}

/// A stream of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StreamDeclaration {
    /// Its name.
    pub name: String,
    /// The type of its events.
    pub data: DataType,
    /// Its permitted readers.
    pub readers: Callers,
}

/// A table of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub struct Table {
    /// Its name.
    pub name: String,
    /// The version of its rows.
    #[serde(default = "first_version")]
    pub version: u8,
    /// The type of its keys.
    pub key: DataType,
    /// The type of its rows.
    pub row: DataType,
    /// The indexes that the host keeps.
    #[serde(default)]
    pub indexes: Vec<HostIndex>,
    /// The indexes that the service keeps.
    #[serde(default)]
    pub computed_indexes: Vec<ComputedIndex>,
    /// The permitted readers of the stream of its changes, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Callers>,
}

/// An index on a list of fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HostIndex {
    /// Its name.
    pub name: String,
    /// The type of its keys.
    pub key: DataType,
    /// The paths of the fields, such as `address.city` or `$key.0`.
    pub fields: Vec<String>,
    /// Whether no two rows may have the same key in it.
    #[serde(default)]
    pub unique: bool,
}

/// An index by a function of the service's author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ComputedIndex {
    /// Its name.
    pub name: String,
    /// The type of its keys.
    pub key: DataType,
    /// The version of its function.
    #[serde(default = "first_version")]
    pub version: u32,
}

/// The timers whose names begin with a name and a slash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TimerKind {
    /// That name.
    pub name: String,
    /// The type of their data.
    pub data: DataType,
    /// Set if they carry the outcomes of requests to this endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Set if they carry webhooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookDeclaration>,
}

/// How a kind of webhook arrives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct WebhookDeclaration {
    /// The name of its secret in the configuration of the nodes.
    pub secret: String,
    /// The headers that its handler gets.
    #[serde(default)]
    pub headers: Vec<String>,
}

/// A function with its [rule](FunctionRule).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FunctionDeclaration {
    /// Its name in WIT.
    pub name: String,
    /// Whether it writes.
    pub kind: FunctionKind,
    /// Who may call it.
    pub callers: Callers,
    /// Whether it takes ephemeral calls.
    #[serde(default)]
    pub ephemeral: bool,
}

fn first_version<T: From<u8>>() -> T {
    T::from(1)
}

impl Description {
    /// The table of this name.
    #[must_use]
    pub fn table(&self, name: &str) -> Option<&Table> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// The kind of the timer with this name.
    #[must_use]
    pub fn timer_kind(&self, timer: &str) -> Option<&TimerKind> {
        let (kind, _) = timer.split_once('/')?;
        self.timers.iter().find(|known| known.name == kind)
    }

    /// The table that a key of the store belongs to, and the key within it.
    pub(crate) fn table_of<'a>(&self, store_key: &'a [u8]) -> Option<(&Table, &'a [u8])> {
        let (name, key) = split_name(store_key)?;
        Some((self.tables.iter().find(|table| table.name.as_bytes() == name)?, key))
    }

    /// Whether a key of the store is an entry of a computed index.
    pub(crate) fn is_computed_entry(&self, store_key: &[u8]) -> bool {
        split_name(store_key).is_some_and(|(name, _)| self.computed_indexes().any(|it| it.name.as_bytes() == name))
    }

    pub(crate) fn computed_indexes(&self) -> impl Iterator<Item = &ComputedIndex> + Clone {
        self.tables.iter().flat_map(|table| &table.computed_indexes)
    }

    /// Whether the service uses this claim.
    pub(crate) fn names_claim(&self, claim: &str) -> bool {
        self.claims.iter().chain(self.claims_of_rules()).any(|name| name == claim)
    }

    /// The claims that decide who may call a function or read a stream.
    fn claims_of_rules(&self) -> impl Iterator<Item = &String> {
        let callers = self.functions.iter().map(|function| &function.callers);
        callers.chain(self.readers().map(|(_, readers)| readers)).filter_map(|callers| match callers {
            Callers::Claim { name, .. } => Some(name),
            _ => None,
        })
    }

    /// The part that clients may know.
    #[must_use]
    pub fn rules(&self) -> Rules {
        let claims = self.claims.iter().chain(self.claims_of_rules()).cloned().collect();
        let mut rules = Rules { claims, ..Rules::default() };
        for FunctionDeclaration { name, kind, callers, ephemeral } in self.functions.iter().cloned() {
            rules.functions.insert(name, FunctionRule { kind, callers, ephemeral });
        }
        rules
    }

    /// The description in JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

/// The prefix of all keys of a table or a computed index.
pub(crate) fn prefix_of(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}

/// Splits a key of the store into the name of a table or a computed index, and the rest.
pub(crate) fn split_name(store_key: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = store_key.iter().position(|byte| *byte == 0)?;
    Some((&store_key[..end], &store_key[end + 1..]))
}
