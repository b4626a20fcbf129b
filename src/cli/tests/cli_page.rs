//! Renders clap's definitions of all visible commands as Markdown. An option that several commands have, with the same
//! help, is printed once at the end. The page has what `-h` prints, and leaves further paragraphs to `--help`.

use std::sync::LazyLock;

use clap::{Arg, Args as _, Command, CommandFactory as _};

use crate::cli::Arguments;
use crate::cli::help::{EXIT_CODES, GROUPS, LONG_ABOUT};
use crate::server::node::AllSettings;

/// The commands that share an option are not named if there are more. Each of them links to it.
const MAX_NAMED_COMMANDS: usize = 15;

/// A positional argument explains its command's usage, so it is only shared if this many commands have it.
const MIN_COMMANDS_OF_POSITIONAL: usize = 10;

/// The arguments that exactly these commands have in common.
struct Shared {
    commands: Vec<String>,
    rows: Vec<String>,
}

pub(super) fn render() -> String {
    let mut program = Arguments::command().disable_help_subcommand(true);
    program.build();
    let command = |name| program.find_subcommand(name).unwrap();

    let mut page = format!("# Command line\n\n{LONG_ABOUT}\n\n");
    let mut all = Vec::new();
    for (heading, names) in GROUPS {
        let mut links = Vec::new();
        for name in names {
            links.push(format!("[`{name}`](#zraft-{name})"));
            all.extend(with_subcommands(command(name)));
        }
        page.push_str(&format!("- **{heading}:** {}\n", links.join(", ")));
    }
    page.push_str(&format!(
        "\nEvery command accepts `--help`, and `--json` to print its results as JSON, one object per line. An error \
         is then `{{\"error\": …, \"exit_code\": …}}`. A flag takes precedence over its environment variable, and an \
         empty variable counts as unset. `--tunnel HOST:PORT`, or `ZRAFT_TUNNEL`, reaches the nodes through a \
         [tunnel](../operating/tunnels.md).\n\n```text\n{EXIT_CODES}\n```\n"
    ));

    let shared = find_shared(&all);
    for (heading, names) in GROUPS {
        page.push_str(&format!("\n## {heading}\n"));
        for name in names {
            add_command(command(name), "###", &shared, &mut page);
        }
    }

    page.push_str("\n## Shared options\n");
    for group in &shared {
        let is_common = group.commands.len() > MAX_NAMED_COMMANDS;
        let commands = if is_common { "most commands".to_owned() } else { group.commands.join(", ") };
        page.push_str(&format!("\nIn {commands}:\n\n{}", group.rows.concat()));
    }
    page
}

/// Returns a command and all visible commands below it.
fn with_subcommands(command: &Command) -> Vec<&Command> {
    let mut all = vec![command];
    all.extend(subcommands(command).flat_map(with_subcommands));
    all
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

/// Finds the arguments whose rows are equal in several commands, and groups them by those commands.
fn find_shared(all: &[&Command]) -> Vec<Shared> {
    let mut uses = Vec::new();
    for command in all {
        let name = format!("`{}`", command.get_bin_name().unwrap().trim_start_matches("zraft "));
        for arg in arguments(command) {
            uses.push((name.clone(), arg, list_row(arg)));
        }
    }

    let mut shared: Vec<Shared> = Vec::new();
    for (_, arg, row) in &uses {
        let same = uses.iter().filter(|(_, _, other)| other == row);
        let commands: Vec<String> = same.map(|(name, _, _)| name.clone()).collect();
        let min_commands = if arg.is_positional() { MIN_COMMANDS_OF_POSITIONAL } else { 2 };
        if commands.len() < min_commands || is_shared(row, &shared) {
            continue;
        }
        match shared.iter().position(|group| group.commands == commands) {
            Some(position) => shared[position].rows.push(row.clone()),
            None => shared.push(Shared { commands, rows: vec![row.clone()] }),
        }
    }
    shared
}

fn is_shared(row: &str, shared: &[Shared]) -> bool {
    shared.iter().flat_map(|group| &group.rows).any(|other| other == row)
}

fn add_command(command: &Command, level: &str, shared: &[Shared], page: &mut String) {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let name = command.get_bin_name().unwrap();
    page.push_str(&format!("\n{level} {name}\n\n{}.\n", about(command)));
    if !command.is_subcommand_required_set() {
        page.push_str(&format!("\n`{}`\n", usage.join("` or `")));
    }

    let mut own_rows = String::new();
    let mut shared_names = Vec::new();
    for arg in arguments(command) {
        let row = list_row(arg);
        if is_shared(&row, shared) {
            shared_names.push(arg.get_long().map_or_else(|| format!("`{arg}`"), |long| format!("`--{long}`")));
        } else {
            own_rows.push_str(&row);
        }
    }
    if !own_rows.is_empty() {
        page.push('\n');
        page.push_str(&own_rows);
    }
    if !shared_names.is_empty() {
        page.push_str(&format!("\n[Shared](#shared-options): {}.\n", shared_names.join(", ")));
    }
    if command.get_arguments().any(is_node_setting) {
        page.push_str(
            "\nEach [setting of a node](settings.md#node) is also a flag, such as `--log-dir` for `log_dir`.\n",
        );
    }
    if command.get_after_long_help().is_some() {
        page.push_str("\n`--help` has more details.\n");
    }

    if let Some(notes) = command.get_after_help() {
        page.push_str(&format!("\n```text\n{notes}\n```\n"));
    }
    for subcommand in subcommands(command) {
        add_command(subcommand, "####", shared, page);
    }
}

/// The visible arguments of a command, with the positional ones first.
fn arguments(command: &Command) -> Vec<&Arg> {
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && !arg.is_global_set() && arg.get_id() != "help";
    let mut arguments: Vec<_> = command.get_arguments().filter(is_listed).filter(|arg| !is_node_setting(arg)).collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    arguments
}

/// Those have a page of their own.
fn is_node_setting(arg: &Arg) -> bool {
    static SETTINGS: LazyLock<Command> = LazyLock::new(|| AllSettings::augment_args(Command::new("settings")));
    SETTINGS.get_arguments().any(|setting| setting.get_id() == arg.get_id() && setting.get_env() == arg.get_env())
}

fn list_row(arg: &Arg) -> String {
    format!("- {}: {}\n", spellings(arg), description(arg))
}

fn about(command: &Command) -> String {
    escape(command.get_about().unwrap().to_string().trim_end_matches('.'))
}

/// All visible ways to write an argument, such as `--backend <FILE>` and `--service <FILE>`.
fn spellings(arg: &Arg) -> String {
    let main = arg.to_string();
    let Some(long) = arg.get_long() else { return format!("`{main}`") };
    let short = arg.get_short().map(|short| format!("-{short}"));
    let aliases = arg.get_visible_aliases().unwrap_or_default().into_iter().map(|alias| main.replacen(long, alias, 1));
    let all: Vec<_> = short.into_iter().chain([main.clone()]).chain(aliases).map(|text| format!("`{text}`")).collect();
    all.join(", ")
}

fn description(arg: &Arg) -> String {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    // Some defaults are written into the help by hand, in clap's style.
    let (help, note) = match help.rsplit_once(" [").and_then(|(help, note)| Some((help, note.split_once(": ")?))) {
        Some((help, ("default", value))) => (help, Some(("Default", value))),
        Some((help, ("initially", value))) => (help, Some(("Initially", value))),
        _ => (help.as_str(), None),
    };
    let mut sentences = vec![escape(help.trim_end_matches('.'))];
    sentences.extend(note.map(|(label, value)| format!("{label}: {}", escape(value.trim_end_matches([']', '.'])))));
    if arg.get_action().takes_values() {
        let values: Vec<_> = arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            sentences.push(format!("One of {}", values.join(", ")));
        }
        let default = arg.get_default_values().first().filter(|value| !value.is_empty());
        sentences.extend(default.map(|value| format!("Default: `{}`", value.display())));
    }
    sentences.extend(arg.get_env().map(|name| format!("Environment: `{}`", name.display())));
    sentences.join(". ") + "."
}

/// Joins the lines of a text, and escapes what Markdown would interpret outside code spans.
fn escape(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let escape_word = |word: &str| {
        // mdBook would turn the dashes of a bare flag into an en dash.
        let flag = word.trim_end_matches([',', '.', ';', ':', ')']);
        if flag.starts_with("--") {
            format!("`{flag}`{}", &word[flag.len()..])
        } else {
            word.replace('<', "&lt;").replace('*', "\\*").replace('[', "\\[")
        }
    };
    let parts = text.split('`').enumerate().map(|(position, part)| match position % 2 {
        0 => part.split(' ').map(escape_word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
