//! Checks that all flags take durations and sizes in the same forms.

use clap::{Arg, Command, CommandFactory};

use crate::cli::Arguments;

/// Returns the number of flags that were tried.
fn try_flags(command: &Command) -> usize {
    let mut tried = 0;
    for flag in command.get_arguments() {
        let value = match flag.get_value_names().and_then(<[_]>::first).map(|name| name.as_str()) {
            Some("MS" | "SECONDS" | "TIME") => "2 minutes and 30s",
            Some("BYTES" | "SIZE") => "1.5 MiB",
            _ => continue,
        };
        let alone = Command::new("zraft").arg(Arg::new("value").value_parser(flag.get_value_parser().clone()));
        assert!(
            alone.try_get_matches_from(["zraft", value]).is_ok(),
            "{} refuses {value} for {}",
            command,
            flag.get_id()
        );
        tried += 1;
    }
    tried + command.get_subcommands().filter(|command| !command.is_hide_set()).map(try_flags).sum::<usize>()
}

#[test]
fn every_duration_and_size_takes_units() {
    assert!(try_flags(&Arguments::command()) > 40);
}
