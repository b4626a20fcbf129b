//! `zraft completions`: prints a shell completion script.

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;
use serde_json::json;

use crate::cli::Arguments;
use crate::cli::output::{Failure, Output};

const PROGRAM: &str = "zraft";

#[derive(Debug, Args)]
pub(super) struct Completions {
    /// The shell. See its manual for where to install the script.
    shell: Shell,
}

impl Completions {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let script = script(self.shell);
        output.bytes(script.as_bytes(), &json!({ "shell": self.shell.to_string(), "script": script }))
    }
}

fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible_commands(), PROGRAM, &mut script);
    String::from_utf8(script).expect("help texts are UTF-8")
}

/// Removes the hidden commands, which clap would otherwise offer as completions.
fn visible_commands() -> clap::Command {
    let all = Arguments::command();
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    clap::Command::new(PROGRAM)
        .version(env!("CARGO_PKG_VERSION"))
        .args(all.get_arguments().cloned())
        .subcommands(visible)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_shell_completes_commands_and_options_but_no_hidden_command() {
        for shell in Shell::value_variants() {
            let script = script(*shell);
            for word in ["serve", "snapshot-listener-addr", "json"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
            assert!(!script.contains(crate::wasm::COMPILE_COMMAND), "{shell}");
        }
    }
}
