//! The top-level help. It says what zraft is and lists the commands in groups, which clap cannot do by itself.

use clap::Command;

pub(super) const ABOUT: &str = "\
zraft replicates WebAssembly components with Raft: upload your state machine, and it runs
on several nodes with linearizable reads and writes. Start with `zraft demo` or `zraft dev`.";

pub(super) const LONG_ABOUT: &str = "\
zraft replicates WebAssembly components with Raft: upload your state machine, and it runs
on several nodes with linearizable reads and writes. Start with `zraft demo` or `zraft dev`.

A component is either a backend (a state machine that keeps its own state) or a service (typed
functions over a store that zraft keeps). A cluster runs one component. Its replicas are called
peers, are written as name@host:port, and are hosted by nodes (`zraft serve`). Nodes with seed_nodes
form a fleet. If ZRAFT_NODES names any of them, the name of a cluster stands for its peers. Without a
fleet, as with `zraft dev`, ZRAFT_NODES lists all nodes.";

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  Success
  1  The command failed, and nothing was changed; but a write whose answer cannot be decoded or
     printed has been applied
  2  Invalid usage or configuration
  3  The outcome is unknown, or a change is still in progress
  4  No node could be reached
  5  Not found
  6  `zraft replay --with` has found differences";

/// The headings of the help, each with its commands. Every visible command is in exactly one group.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    ("Start", &["demo", "dev", "component", "create", "write", "query", "upgrade"]),
    ("Use", &["session", "kv", "events", "data", "logs", "bench", "completions"]),
    ("Services and endpoints", &["call", "generate", "token", "timers", "requests", "push", "outbound"]),
    ("Run nodes", &["serve", "config", "cert", "status", "health", "list"]),
    ("Change clusters", &["settings", "access", "members", "transfer", "hand-over", "rotate-seed", "erase", "delete"]),
    ("Fleet", &["nodes", "drain", "rebalance", "forget"]),
    ("Back up and repair", &["backup", "archive", "restore", "replace", "store"]),
    ("History", &["replay", "bisect"]),
];

/// Replaces clap's flat list of commands with the [`GROUPS`].
pub(super) fn with_groups(program: Command) -> Command {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{header}{heading}:{header:#}\n"));
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("the groups name commands that have a description");
            template.push_str(&format!("  {literal}{name:width$}{literal:#}  {about}\n"));
        }
    }
    template.push_str(&format!("\n{header}Options:{header:#}\n{{options}}\n\n"));
    template.push_str("Run `zraft help COMMAND` for the arguments of a command.{after-help}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Arguments;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let program = Arguments::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn both_forms_of_the_help_say_what_zraft_is_and_show_the_groups() {
        let mut program = with_groups(Arguments::command());
        for help in [program.render_help().to_string(), program.render_long_help().to_string()] {
            assert!(help.starts_with(ABOUT), "{help}");
            for part in ["\nStart:\n  demo ", "\nUse:\n", "\nRun nodes:\n", "\nHistory:\n", "--json"] {
                assert!(help.contains(part), "{part:?} is missing from {help}");
            }
            assert!(!help.contains("\n  backend "), "{help}");
        }
    }

    #[test]
    fn a_component_can_be_given_as_a_service_or_as_a_backend() {
        for command in [&["create", "a@host:1"][..], &["upgrade", "a@host:1"], &["dev"]] {
            for flag in ["--service", "--backend"] {
                let words = [&["zraft"], command, &[flag, "a.wasm"]].concat();
                assert!(Arguments::command().try_get_matches_from(&words).is_ok(), "{words:?}");
            }
        }
    }
}
