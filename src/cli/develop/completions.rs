//! `zraft completions`: prints a shell completion script.

use clap::{Args, Command};
use clap_complete::Shell;
use serde_json::json;

use crate::cli::common::output::{Failure, Output};

const PROGRAM: &str = "zraft";

#[derive(Debug, Args)]
pub(in crate::cli) struct Completions {
    /// The shell. See its manual for where to install the script.
    shell: Shell,
}

impl Completions {
    pub(in crate::cli) fn run(self, program: &Command, output: Output) -> Result<(), Failure> {
        let script = script(program, self.shell);
        output.bytes(script.as_bytes(), &json!({ "shell": self.shell.to_string(), "script": script }))
    }
}

fn script(program: &Command, shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible_commands(program), PROGRAM, &mut script);
    String::from_utf8(script).expect("help texts are UTF-8")
}

/// Removes the hidden commands, which clap would otherwise offer as completions.
fn visible_commands(all: &Command) -> Command {
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    Command::new(PROGRAM).version(env!("CARGO_PKG_VERSION")).args(all.get_arguments().cloned()).subcommands(visible)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, ValueEnum as _};

    use super::*;
    use crate::cli::Arguments;

    #[test]
    fn every_shell_completes_commands_and_options_but_no_hidden_command() {
        for shell in Shell::value_variants() {
            let script = script(&Arguments::command(), *shell);
            for word in ["serve", "snapshot-listener-addr", "json"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
            assert!(!script.contains(crate::wasm::COMPILE_COMMAND), "{shell}");
        }
    }
}
