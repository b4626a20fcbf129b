//! Renders clap's definitions of all visible commands as Markdown.

use clap::{Arg, Command, CommandFactory as _};

use crate::cli::Arguments;
use crate::cli::help::{EXIT_CODES, GROUPS, LONG_ABOUT};

pub(super) fn render() -> String {
    let mut program = Arguments::command().disable_help_subcommand(true);
    program.build();
    let command = |name| program.find_subcommand(name).unwrap();
    let mut page = format!("# Command line\n\n{LONG_ABOUT}\n\n| Group | Command | Purpose |\n|---|---|---|\n");
    for (heading, names) in GROUPS {
        for (position, name) in names.iter().enumerate() {
            let group = if position == 0 { heading } else { "" };
            page.push_str(&format!("| {group} | [`{name}`](#zraft-{name}) | {} |\n", about(command(name))));
        }
    }
    page.push_str(&format!(
        "\nEvery command accepts `--help`, and `--json` to print its results as JSON, one object per line. A flag takes \
         precedence over its environment variable, and an empty variable counts as unset.\n\n```text\n{EXIT_CODES}\n```\n"
    ));
    for (heading, names) in GROUPS {
        page.push_str(&format!("\n## {heading}\n"));
        for name in names {
            add_command(command(name), "###", &mut page);
        }
    }
    page
}

fn add_command(command: &Command, level: &str, page: &mut String) {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let name = command.get_bin_name().unwrap();
    page.push_str(&format!("\n{level} {name}\n\n{}.\n\n```text\n{}\n```\n", about(command), usage.join("\n")));
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && !arg.is_global_set() && arg.get_id() != "help";
    let mut arguments: Vec<_> = command.get_arguments().filter(is_listed).collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    if !arguments.is_empty() {
        page.push_str("\n| Argument | Description |\n|---|---|\n");
    }
    for arg in arguments {
        let row = [spellings(arg), description(arg)].map(|cell| cell.replace('|', "\\|"));
        page.push_str(&format!("| {} |\n", row.join(" | ")));
    }
    if let Some(notes) = command.get_after_help() {
        page.push_str(&format!("\n```text\n{notes}\n```\n"));
    }
    for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        add_command(subcommand, "####", page);
    }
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
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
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
