//! The script of `zraft bisect --run`.

use std::io::{self, Seek as _, Write as _};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;

use super::workspace::{COMPILED_VARIABLE, Workspace};
use super::{HistoryError, Point, Replay};
use crate::sys::process::{Terminator, has_terminal};

/// Shells exit with this code or a higher one if a command cannot be run or was killed.
const FIRST_FATAL_CODE: i32 = 126;

/// A shell command that one thread runs, and another can cancel.
pub(crate) struct Script {
    text: String,
    /// Whether it gets its own process group. On a terminal it does not, so that it can ask questions.
    has_group: bool,
    state: Mutex<State>,
}

enum State {
    Idle,
    Running(Terminator),
    Cancelled,
}

impl Script {
    pub(crate) fn new(text: String) -> Self {
        Self { text, has_group: !has_terminal(), state: Mutex::new(State::Idle) }
    }

    /// Runs the script for a state. An answer other than a result fails without it.
    pub(crate) fn passes(
        &self,
        workspace: &Workspace,
        replay: &mut Replay,
        answer: Option<Value>,
    ) -> Result<bool, HistoryError> {
        let index = replay.index();
        let time_ms = replay.machine().time_ms();
        let cannot_run = |error| HistoryError::Script(format!("the script cannot be run: {error}"));

        let mut command = Command::new("sh");
        command.arg("-c").arg(&self.text);
        if let Some(compiled) = &workspace.compiled {
            command.env(COMPILED_VARIABLE, compiled);
        }
        command.env("ZRAFT_INDEX", index.to_string()).env("ZRAFT_TIME", Point::Time(time_ms).to_string());
        match answer.as_ref().map(|answer| answer.get("result")) {
            Some(None) => return Ok(false),
            Some(Some(result)) => {
                let mut input = tempfile::tempfile_in(&workspace.directory).map_err(cannot_run)?;
                input.write_all(format!("{result}\n").as_bytes()).and_then(|()| input.rewind()).map_err(cannot_run)?;
                command.stdin(input);
            }
            None => {
                let file = workspace.directory.join("state.backup");
                replay.save(&file, time_ms)?;
                command.env("ZRAFT_STATE", file).stdin(Stdio::null());
            }
        }

        // Standard output is for the result.
        let status = self.run(command.stdout(io::stderr())).map_err(cannot_run)?;
        match status.code() {
            Some(code) if code < FIRST_FATAL_CODE => Ok(code == 0),
            _ => Err(HistoryError::Script(format!(
                "at entry {index}, the script could not be run or was killed ({status})"
            ))),
        }
    }

    /// Sends the script SIGTERM if it runs, and starts no other.
    pub(crate) fn cancel(&self) {
        if let State::Running(shell) = std::mem::replace(&mut *self.state(), State::Cancelled) {
            // It might have just ended.
            let _ = shell.terminate();
        }
    }

    fn run(&self, command: &mut Command) -> io::Result<ExitStatus> {
        let mut state = self.state();
        let State::Idle = *state else { return Err(io::ErrorKind::Interrupted.into()) };
        let (mut shell, terminator) = Terminator::spawn(command, self.has_group)?;
        *state = State::Running(terminator);
        drop(state);
        let status = shell.wait();
        if let state @ State::Running(_) = &mut *self.state() {
            *state = State::Idle;
        }
        status
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
