//! Selects calls by function, caller, table and key.

use bytes::Bytes;

use super::{Invocation, ItemId};
use crate::description::{Description, Table, prefix_of};
use crate::machine::{Caller, CallerKind, Machine};
use crate::tools::data::{DataError, encode_key, find_table};
use crate::types::Digest;

/// Selects the calls that meet all of its conditions.
#[derive(Default)]
pub(crate) struct Filter {
    /// The names of functions, or of the host's entries. Empty for all.
    pub(crate) functions: Vec<String>,
    /// The names of users, or [kinds of callers](caller_kind). Empty for all.
    pub(crate) callers: Vec<String>,
    pub(crate) table: Option<String>,
    /// A key as people type it, or its first parts.
    pub(crate) key: Option<String>,
}

/// The keys that a filter selects in one version of a component.
pub(crate) struct Keys {
    component: Digest,
    /// Each with whether it is a whole key, as opposed to the beginning of keys.
    pub(super) prefixes: Vec<(Bytes, bool)>,
    /// Why there are none.
    pub(crate) objection: Option<DataError>,
}

impl Filter {
    pub(crate) fn selects(&self, Invocation { function, caller, .. }: &Invocation) -> bool {
        let is_function = |name: &String| name == function || host_name(name) == host_name(function);
        let is_caller = |name: &String| caller.user().unwrap_or(caller_kind(caller)) == name;
        (self.functions.is_empty() || self.functions.iter().any(is_function))
            && (self.callers.is_empty() || self.callers.iter().any(is_caller))
    }

    pub(crate) fn is_by_key(&self) -> bool {
        self.table.is_some() || self.key.is_some()
    }

    /// The functions that the filter names, but that neither the machine's service nor the host has.
    pub(crate) fn unknown_functions(&self, machine: &Machine) -> Vec<&str> {
        const OF_HOST: [&str; 11] = [
            "command",
            "timers",
            "session-end",
            "import",
            "upgrade",
            "settings",
            "access",
            "change-timer",
            "responses",
            "webhook",
            "outbound",
        ];
        let is_known = |name: &str| {
            OF_HOST.contains(&host_name(name))
                || machine.service().is_some_and(|it| it.interface().find(name).is_some())
        };
        self.functions.iter().map(String::as_str).filter(|name| !is_known(name)).collect()
    }

    pub(crate) fn keys(&self, machine: &Machine) -> Keys {
        let view = machine.service().map(|service| service.view());
        let prefixes = match (&view, &self.table, &self.key) {
            (_, None, None) => Ok(vec![(Bytes::new(), false)]),
            (None, Some(_), _) => Err(DataError::Usage("the cluster runs a backend, which has no tables".to_owned())),
            (None, None, Some(key)) => Ok(vec![(key.clone().into(), true)]),
            (Some(view), table, key) => match (view.description(), table, key) {
                (Some(description), ..) => prefixes(description, table.as_deref(), key.as_deref()),
                (None, Some(table), None) => Ok(vec![(prefix_of(table).into(), false)]),
                (None, ..) => Err(DataError::Usage(
                    "the service has no description, so the types of its keys are unknown".to_owned(),
                )),
            },
        };
        let (prefixes, objection) = prefixes.map_or_else(|error| (Vec::new(), Some(error)), |found| (found, None));
        Keys { component: machine.component(), prefixes, objection }
    }

    /// Encodes the keys again if an upgrade has changed the component.
    pub(crate) fn refresh(&self, keys: &mut Keys, machine: &Machine) {
        if keys.component != machine.component() {
            *keys = self.keys(machine);
        }
    }
}

/// The name of a caller's kind.
pub(crate) fn caller_kind(caller: &Caller) -> &'static str {
    match caller.kind() {
        CallerKind::Anonymous => "anonymous",
        CallerKind::User => "user",
        CallerKind::Administrator => "administrator",
        CallerKind::Host => "host",
    }
}

/// The name of an entry of the host, as it is typed. Logs name the handler of timers instead.
fn host_name(name: &str) -> &str {
    if name == "events.timer" { "timers" } else { name.trim_matches(['(', ')']) }
}

/// Without a table, a key selects the rows of each table whose keys have its type.
fn prefixes(
    description: &Description,
    table: Option<&str>,
    key: Option<&str>,
) -> Result<Vec<(Bytes, bool)>, DataError> {
    let of_table = |table: &Table| {
        let Some(key) = key else { return Ok((prefix_of(&table.name).into(), false)) };
        let whole = encode_key(table, key, Table::store_key).map(|key| (key, true));
        whole.or_else(|error| encode_key(table, key, Table::store_prefix).map(|key| (key, false)).map_err(|_| error))
    };
    match table {
        Some(name) => Ok(vec![of_table(find_table(description, name)?)?]),
        None => {
            let found: Vec<_> = description.tables.iter().filter_map(|table| of_table(table).ok()).collect();
            if found.is_empty() {
                Err(DataError::Usage("no table has keys like that of --key".to_owned()))
            } else {
                Ok(found)
            }
        }
    }
}

impl Keys {
    /// Timers are only selected along with all keys.
    pub(crate) fn contains(&self, id: &ItemId) -> bool {
        self.prefixes.iter().any(|(prefix, is_whole)| match id {
            ItemId::Key(key) if *is_whole => key == prefix,
            ItemId::Key(key) => key.starts_with(prefix),
            ItemId::Timer(_) => prefix.is_empty() && !is_whole,
        })
    }
}
