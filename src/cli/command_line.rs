//! Parses the command line so that scripts can pass arbitrary data: a word in the position of a value is that value,
//! even if it starts with a dash, and an empty environment variable counts as unset.
//!
//! clap treats every word that starts with a dash as an option until it sees `--`. This module therefore moves the
//! options to the front and inserts `--` after them. Positional arguments that accept any value are marked with
//! `allow_hyphen_values`.

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command, CommandFactory, FromArgMatches};

use crate::cli::common::tunnel;
use crate::cli::{Arguments, help};
use crate::client::Client;
use crate::client::fleet::Nodes;
use crate::types::NodeAddr;
use crate::util::text::plain;

impl Arguments {
    /// Parses the arguments of this process. Exits if they are invalid or ask for help.
    #[must_use]
    pub fn from_command_line() -> Self {
        let mut command = Self::command();
        let arguments = options_first(&command, std::env::args_os().collect());
        if let Some(address) = tunnel_in(&arguments, std::env::var(Client::TUNNEL_VARIABLE).ok().as_deref()) {
            command = with_default_nodes(command, tunnel::remember(address).as_str());
        }

        let mut command = help::with_groups(without_empty_variables(command));
        let mut matches = command.try_get_matches_from_mut(arguments).unwrap_or_else(|error| error.exit());
        Self::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut command).exit())
    }
}

/// Finds the tunnel ahead of clap, since other arguments depend on it. clap reports an invalid one.
fn tunnel_in(arguments: &[OsString], variable: Option<&str>) -> Option<NodeAddr> {
    let mut words = arguments.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let mut address = variable;
    while let Some(word) = words.next() {
        if word == "--tunnel" {
            address = words.next();
        } else if let Some(value) = word.strip_prefix("--tunnel=") {
            address = Some(value);
        }
    }
    plain(address?).parse().ok()
}

/// Gives a default to each argument that `ZRAFT_NODES` can set.
fn with_default_nodes(command: Command, nodes: &'static str) -> Command {
    let names_nodes = |arg: &Arg| arg.get_env().is_some_and(|name| name == Nodes::VARIABLE);
    let with_default = |arg: Arg| if names_nodes(&arg) { arg.required(false).default_value(nodes) } else { arg };
    command.mut_args(with_default).mut_subcommands(|subcommand| with_default_nodes(subcommand, nodes))
}

/// Ignores empty environment variables, such as `ZRAFT_CRL=` in a unit file or a container definition.
fn without_empty_variables(command: Command) -> Command {
    let is_empty =
        |name: &OsStr| std::env::var_os(name).is_some_and(|value| plain(&value.to_string_lossy()).is_empty());
    let without = |arg: Arg| if arg.get_env().is_some_and(is_empty) { arg.env(None::<&'static str>) } else { arg };
    command.mut_args(without).mut_subcommands(without_empty_variables)
}

/// Moves options before the values of a command that takes any value.
fn options_first(command: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(family) = arguments.iter().skip(1).find_map(|word| command.find_subcommand(word)) else {
        return arguments;
    };
    // Building propagates the global options to subcommands, and adds `--help`. It is too slow to do for all of them.
    let mut command = Command::new("zraft").args(command.get_arguments()).subcommand(family);
    command.build();
    let (mut leaf, mut begin) = (&command, 1);
    while leaf.has_subcommands() {
        let Some(word) = arguments.get(begin) else { return arguments };
        begin += 1;
        match leaf.find_subcommand(word) {
            Some(found) => leaf = found,
            None if let Some(option) = option_named(leaf, word) => begin += separate_values(option, word),
            None => return arguments,
        }
    }
    let places: Vec<_> = leaf.get_positionals().collect();
    if !places.iter().any(|place| place.is_allow_hyphen_values_set()) {
        return arguments;
    }
    let required = places.iter().filter(|place| place.is_required_set()).count();
    let (mut options, mut values) = (arguments[..begin].to_vec(), Vec::new());
    let mut rest = arguments[begin..].iter().cloned();
    while let Some(word) = rest.next() {
        if word == "--" {
            values.extend(rest.by_ref());
            break;
        }
        // The last positional argument can take several values.
        let is_list = |place: &&&Arg| place.get_num_args().is_some_and(|count| count.max_values() > 1);
        let place = places.get(values.len()).or_else(|| places.last().filter(is_list));
        let takes_any = place.is_some_and(|place| place.is_allow_hyphen_values_set());
        // A word that names an option is taken as a value if exactly one required value would be missing otherwise.
        let more_values = rest.clone().filter(|word| option_named(leaf, word).is_none()).count();
        let is_needed = values.len() + 1 + more_values == required;
        match option_named(leaf, &word) {
            Some(option) if !(takes_any && is_needed) => {
                let count = separate_values(option, &word);
                options.push(word);
                options.extend(rest.by_ref().take(count));
            }
            None if !takes_any && word.len() > 1 && word.to_string_lossy().starts_with('-') => options.push(word),
            _ => values.push(word),
        }
    }
    options.push("--".into());
    options.extend(values);
    options
}

/// How many of the words after an option belong to it.
fn separate_values(option: &Arg, word: &OsStr) -> usize {
    usize::from(option.get_action().takes_values() && !word.to_string_lossy().contains('='))
}

/// The option that a word names, as `--name`, `--name=value` or `-n`.
fn option_named<'a>(command: &'a Command, word: &OsStr) -> Option<&'a Arg> {
    let word = word.to_str()?;
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split_once('=').map_or(long, |(name, _)| name);
        return command.get_arguments().find(|arg| arg.get_long() == Some(name));
    }
    let mut letters = word.strip_prefix('-')?.chars();
    let letter = letters.next().filter(|_| letters.next().is_none())?;
    command.get_arguments().find(|arg| arg.get_short() == Some(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reorders a command line whose words are separated by spaces.
    fn reordered(line: &str) -> String {
        let arguments = line.split(' ').map(OsString::from).collect();
        let words = options_first(&Arguments::command(), arguments);
        words.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_word_in_the_position_of_a_value_is_that_value() {
        for (given, expected) in [
            ("zraft write K -7", "zraft write -- K -7"),
            ("zraft kv put K k -h", "zraft kv put -- K k -h"),
            ("zraft kv put K k --json", "zraft kv put -- K k --json"),
            ("zraft kv put K -k --as=v", "zraft kv put -- K -k --as=v"),
            ("zraft kv put K k -", "zraft kv put -- K k -"),
            ("zraft kv list K -7", "zraft kv list -- K -7"),
            ("zraft query K -- --as", "zraft query -- K --as"),
            ("zraft call K add -7 -8", "zraft call -- K add -7 -8"),
            ("zraft query K add -7 -8 --live", "zraft query --live -- K add -7 -8"),
        ] {
            assert_eq!(reordered(given), expected);
        }
    }

    #[test]
    fn options_stay_options_before_between_and_after_the_values() {
        for (given, expected) in [
            ("zraft --json kv put K --as ann k -7", "zraft --json kv put --as ann -- K k -7"),
            ("zraft kv put --as ann K k v --json", "zraft kv put --as ann --json -- K k v"),
            ("zraft --tunnel h:1 kv put K k --json", "zraft --tunnel h:1 kv put -- K k --json"),
            ("zraft kv put K k --json v", "zraft kv put --json -- K k v"),
            ("zraft kv get K k --certs=c", "zraft kv get --certs=c -- K k"),
            ("zraft kv list K --limit 5", "zraft kv list --limit 5 -- K"),
            // Too few values, so that clap says which is missing, or shows the help.
            ("zraft kv put K --help", "zraft kv put --help -- K"),
            ("zraft kv put -x K", "zraft kv put -x -- K"),
            // Commands without such values stay as they are.
            ("zraft status a:1 --json", "zraft status a:1 --json"),
            ("zraft kv", "zraft kv"),
            ("zraft kv --help", "zraft kv --help"),
        ] {
            assert_eq!(reordered(given), expected);
        }
    }

    #[test]
    fn the_flag_for_a_tunnel_overrides_its_variable_unless_it_is_data() {
        for (line, expected) in [
            ("zraft --tunnel flag:1 list", "flag:1"),
            ("zraft kv put K k v --tunnel=flag:1", "flag:1"),
            ("zraft kv put K k --tunnel=data:1", "variable:1"),
        ] {
            let words: Vec<_> = reordered(line).split(' ').map(OsString::from).collect();
            assert_eq!(tunnel_in(&words, Some("variable:1")).unwrap().as_str(), expected);
        }
    }

    #[test]
    fn the_reordered_words_are_what_clap_expects() {
        let mut command = Arguments::command();
        let words =
            options_first(&command, ["zraft", "kv", "put", "k@h:1", "k", "-h", "--json"].map(Into::into).into());
        let matches = command.try_get_matches_from_mut(words).unwrap();
        let put = matches.subcommand_matches("kv").unwrap().subcommand_matches("put").unwrap();
        assert_eq!(put.get_one::<OsString>("value").unwrap(), "-h");
        assert!(put.get_flag("json"));
    }
}
