//! A place within a type, at which values can be tried.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::probe::{self, Finding, Probe};
use super::value::Value;
use crate::described;

/// Leads from a value to one of its parts, and has values for the other parts.
pub(super) enum Step {
    Some,
    Item {
        before: Vec<Value>,
        after: Vec<Value>,
    },
    Key {
        value: Value,
    },
    /// The value of a map's key, of a field or of a case.
    Entry {
        key: Value,
        others: Vec<(Value, Value)>,
    },
}

impl Step {
    pub(super) fn only_item() -> Self {
        Self::Item { before: Vec::new(), after: Vec::new() }
    }

    pub(super) fn only_entry(key: impl Into<Value>) -> Self {
        Self::Entry { key: key.into(), others: Vec::new() }
    }

    /// Builds a whole around the part. An entry comes first, so that it is reached whatever the others are.
    pub(super) fn wrap(&self, part: Value) -> Value {
        match self {
            Self::Some => Value::Some(Box::new(part)),
            Self::Item { before, after } => Value::List([before.as_slice(), &[part], after].concat()),
            Self::Key { value } => Value::Map(vec![(part, value.clone())]),
            Self::Entry { key, others } => Value::Map([&[(key.clone(), part)], others.as_slice()].concat()),
        }
    }

    fn part<'a>(&self, whole: &'a Value) -> Option<&'a Value> {
        match (self, whole) {
            (Self::Some, Value::Some(part)) => Some(part),
            (Self::Item { before, .. }, Value::List(items)) => items.get(before.len()),
            (Self::Key { .. }, Value::Map(entries)) => entries.first().map(|(key, _)| key),
            (Self::Entry { key, .. }, _) => whole.get(key),
            _ => None,
        }
    }
}

/// A whole type, or a part of it.
pub(super) enum Place<'a> {
    /// The function deserializes the type, and returns what the encoder writes for the result.
    Root(fn(&Value) -> Result<Value, Finding>),
    Part(&'a Place<'a>, Step),
}

impl Place<'_> {
    pub(super) fn root<T: Serialize + DeserializeOwned>() -> Self {
        Self::Root(|value| {
            let bytes = described::write(&probe::deserialize::<T>(value)?, &[]);
            bytes.and_then(|bytes| described::read(&bytes)).or(Err(Finding::Rejected))
        })
    }

    pub(super) fn part(&self, step: Step) -> Place<'_> {
        Place::Part(self, step)
    }

    /// Runs a probe here. This needs values only for what the type reads before it.
    pub(super) fn probe(&self, probe: Probe) -> Finding {
        self.round_trip(probe.into()).err().unwrap_or(Finding::Rejected)
    }

    pub(super) fn accepts(&self, value: &Value) -> bool {
        matches!(self.probe(Probe::Check(value.clone())), Finding::Accepted)
    }

    /// Returns what the encoder writes here after the type has read `value` here. This needs values for the whole type.
    pub(super) fn written(&self, value: &Value) -> Option<Value> {
        self.round_trip(value.clone()).ok()
    }

    fn round_trip(&self, value: Value) -> Result<Value, Finding> {
        match self {
            Self::Root(round_trip) => round_trip(&value),
            Self::Part(whole, step) => {
                step.part(&whole.round_trip(step.wrap(value))?).cloned().ok_or(Finding::Rejected)
            }
        }
    }
}
