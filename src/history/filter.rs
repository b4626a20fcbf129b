//! Selects calls by function, caller, table and key.

use bytes::Bytes;
use clap::Args;

use crate::cli::common::output::Failure;
use crate::cli::history::records::caller_kind;
use crate::data::encode_key;
use crate::description::{Description, Table, prefix_of};
use crate::history::{Invocation, ItemId};
use crate::machine::Machine;
use crate::types::Digest;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Filters")]
pub(crate) struct Filter {
    /// Only calls of this function, or of `timers`, `session-end`, `import`, `upgrade`, `settings` or `access`. Can be
    /// repeated.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "with"])]
    function: Vec<String>,
    /// Only calls of this client, or of `anonymous`, `administrator` or `host`. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "with"])]
    caller: Vec<String>,
    /// Only rows of this table, and calls that change one.
    #[arg(long, conflicts_with_all = ["with", "query", "save"])]
    pub(crate) table: Option<String>,
    /// Only the row with this key in JSON, or the rows whose keys begin with these parts of a tuple, and calls that change
    /// one. A string needs no quotes. For a backend, a key that it reports as changed.
    #[arg(long, allow_hyphen_values = true, conflicts_with_all = ["with", "query", "save"])]
    key: Option<String>,
}

/// The keys that a filter selects in one version of a component.
pub(crate) struct Keys {
    component: Digest,
    /// Each with whether it is a whole key, as opposed to the beginning of keys.
    pub(crate) prefixes: Vec<(Bytes, bool)>,
    /// Why there are none.
    pub(crate) objection: Option<Failure>,
}

impl Filter {
    pub(crate) fn selects(&self, Invocation { function, caller, .. }: &Invocation) -> bool {
        let is_function = |name: &String| name == function || host_name(name) == host_name(function);
        let is_caller = |name: &String| caller.user().unwrap_or(caller_kind(caller)) == name;
        (self.function.is_empty() || self.function.iter().any(is_function))
            && (self.caller.is_empty() || self.caller.iter().any(is_caller))
    }

    pub(crate) fn is_by_key(&self) -> bool {
        self.table.is_some() || self.key.is_some()
    }

    /// Advice for a filter that has selected nothing.
    pub(crate) fn hint(&self) -> &'static str {
        match (&self.key, self.caller.is_empty()) {
            (Some(key), _) if key.contains([',', '[']) => r#": a key of several parts is written as '["ann",7]'"#,
            (_, false) => ": without --caller, each call shows its caller's name",
            _ => "",
        }
    }

    /// The functions that the filter names, but that neither the machine's service nor the host has.
    pub(crate) fn unknown_functions(&self, machine: &Machine) -> Vec<&str> {
        const OF_HOST: [&str; 8] =
            ["command", "timers", "session-end", "import", "upgrade", "settings", "access", "change-timer"];
        let is_known = |name: &str| {
            OF_HOST.contains(&host_name(name))
                || machine.service().is_some_and(|it| it.interface().find(name).is_some())
        };
        self.function.iter().map(String::as_str).filter(|name| !is_known(name)).collect()
    }

    pub(crate) fn keys(&self, machine: &Machine) -> Keys {
        let view = machine.service().map(|service| service.view());
        let prefixes = match (&view, &self.table, &self.key) {
            (_, None, None) => Ok(vec![(Bytes::new(), false)]),
            (None, Some(_), _) => Err(Failure::usage("the cluster runs a backend, which has no tables")),
            (None, None, Some(key)) => Ok(vec![(key.clone().into(), true)]),
            (Some(view), table, key) => match (view.description(), table, key) {
                (Some(description), ..) => prefixes(description, table.as_deref(), key.as_deref()),
                (None, Some(table), None) => Ok(vec![(prefix_of(table).into(), false)]),
                (None, ..) => {
                    Err(Failure::usage("the service has no description, so the types of its keys are unknown"))
                }
            },
        };
        let (prefixes, objection) = prefixes.map_or_else(|failure| (Vec::new(), Some(failure)), |found| (found, None));
        Keys { component: machine.component(), prefixes, objection }
    }

    /// Encodes the keys again if an upgrade has changed the component.
    pub(crate) fn refresh(&self, keys: &mut Keys, machine: &Machine) {
        if keys.component != machine.component() {
            *keys = self.keys(machine);
        }
    }
}

/// The name of an entry of the host, as it is typed. Logs name the handler of timers instead.
fn host_name(name: &str) -> &str {
    if name == "events.timer" { "timers" } else { name.trim_matches(['(', ')']) }
}

/// Without a table, a key selects the rows of each table whose keys have its type.
fn prefixes(description: &Description, table: Option<&str>, key: Option<&str>) -> Result<Vec<(Bytes, bool)>, Failure> {
    let of_table = |table: &Table| {
        let Some(key) = key else { return Ok((prefix_of(&table.name).into(), false)) };
        let whole = encode_key(table, key, Table::store_key).map(|key| (key, true));
        whole.or_else(|error| {
            encode_key(table, key, Table::store_prefix).map(|key| (key, false)).map_err(|_| Failure::from(error))
        })
    };
    match table {
        Some(name) => Ok(vec![of_table(description.known_table(name).map_err(|it| Failure::absent(it.to_string()))?)?]),
        None => {
            let found: Vec<_> = description.tables.iter().filter_map(|table| of_table(table).ok()).collect();
            if found.is_empty() { Err(Failure::usage("no table has keys like that of --key")) } else { Ok(found) }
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
