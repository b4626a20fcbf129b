//! Compiles components, in this process or in a child process with limits.
//!
//! An uploaded component can take any amount of time and memory to compile, so a node compiles it in a child process
//! (`child`): at low priority, on one thread, and with a limited address space. The node kills the child at its
//! deadline or at shutdown. If the node dies, the child's standard input closes and the child exits. The child is given
//! only the component: it returns the result through a pipe, and the node writes the files. Where the system refuses a
//! limit, as macOS does that of the address space, the child compiles without it.

mod child;
mod shared;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use std::time::Duration;

use wasmtime::Engine;

use super::error::ComponentError;
use super::limits::MAX_COMPONENT_BYTES;
use crate::sys::process;

pub use child::compile_for_parent;
pub(crate) use shared::SharedCode;

/// The hidden subcommand of zraft that starts the child process.
pub const COMPILE_COMMAND: &str = "compile-component";

/// The flag of that subcommand that limits the address space, in bytes.
pub const MEMORY_FLAG: &str = "--memory-bytes";

/// Maximum size of a compiled component, in bytes. Real components grow by at most a factor of four.
const MAX_COMPILED_BYTES: usize = 8 * MAX_COMPONENT_BYTES;

/// Maximum number of bytes to read from a child's standard error.
const MAX_STDERR_BYTES: u64 = 4 << 10;

/// The messages that Rust prints before it aborts because it ran out of memory or stack.
const NO_MEMORY: &str = "memory allocation of";
const NO_STACK: &str = "has overflowed its stack";

/// The process that compiles components.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compiler {
    /// This process, on the calling thread and without limits: for trusted components, and for programs that embed a
    /// node.
    InProcess,
    /// A child process for each component. The path must be that of zraft, which has the subcommand
    /// [`COMPILE_COMMAND`].
    Child(PathBuf),
}

impl Compiler {
    /// Compiles in child processes of the running program, which must be zraft.
    ///
    /// # Errors
    /// Fails if the path of the program cannot be determined.
    pub fn this_program() -> io::Result<Self> {
        process::this_program().map(Self::Child)
    }
}

/// Limits of the child process that compiles a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompileLimits {
    /// Maximum address space, in bytes, including the program itself.
    pub memory_bytes: u64,
    /// Maximum time, in milliseconds.
    pub deadline_ms: u64,
}

impl CompileLimits {
    /// The minimum address space that the program needs to start.
    pub const MIN_MEMORY_BYTES: u64 = 256 << 20;
    /// The maximum deadline. A request that uploads a component times out after five minutes.
    pub const MAX_DEADLINE_MS: u64 = 240_000;

    /// The factor by which the limits grow for a component that was accepted before. Rejecting it would stop a replica,
    /// and compile time depends on the load of the host.
    const FACTOR_IF_ACCEPTED: u64 = 4;

    pub(super) fn if_accepted(self) -> Self {
        Self {
            memory_bytes: self.memory_bytes.saturating_mul(Self::FACTOR_IF_ACCEPTED),
            deadline_ms: self.deadline_ms.saturating_mul(Self::FACTOR_IF_ACCEPTED),
        }
    }
}

impl Default for CompileLimits {
    fn default() -> Self {
        Self { memory_bytes: 2 << 30, deadline_ms: 120_000 }
    }
}

/// A [`Compiler`] and its running child processes.
pub(super) struct CompileService {
    compiler: Compiler,
    children: Mutex<Children>,
}

#[derive(Default)]
struct Children {
    is_stopping: bool,
    next: u64,
    /// Only the call that removes a child waits for it. Until then, its process ID cannot be reused.
    running: BTreeMap<u64, Child>,
}

/// This process's ends of a child's pipes.
struct Pipes {
    stdin: ChildStdin,
    stdout: ChildStdout,
    stderr: ChildStderr,
}

/// The output of a child.
struct ChildOutput {
    answer: Vec<u8>,
    stderr: String,
}

impl CompileService {
    pub(super) fn new(compiler: Compiler) -> Self {
        Self { compiler, children: Mutex::default() }
    }

    /// Compiles a component. A core module is first converted to a component.
    ///
    /// # Errors
    /// Fails if the component cannot be compiled within `limits`, the child process cannot be started, or
    /// [`Self::stop`] was called.
    pub(super) fn compile(
        &self,
        engine: &Engine,
        bytes: &[u8],
        limits: CompileLimits,
    ) -> Result<Vec<u8>, ComponentError> {
        match &self.compiler {
            Compiler::InProcess => child::compile(engine, bytes),
            Compiler::Child(program) => self.compile_in_child(program, bytes, limits),
        }
    }

    /// Kills all child processes and refuses to start new ones.
    pub(super) fn stop(&self) {
        let mut children = self.lock();
        children.is_stopping = true;
        // The calls that wait for these children see them exit.
        children.running.values_mut().for_each(kill);
    }

    fn compile_in_child(&self, program: &Path, bytes: &[u8], limits: CompileLimits) -> Result<Vec<u8>, ComponentError> {
        let (id, pipes) = self.start(program, limits)?;
        let (sender, receiver) = mpsc::sync_channel(1);
        let output = thread::scope(|scope| {
            let communicate = || drop(sender.send(communicate(pipes, bytes)));
            let thread = thread::Builder::new().name("zraft-compile".to_owned()).spawn_scoped(scope, communicate);
            let output = match thread {
                Ok(_) => {
                    receiver.recv_timeout(Duration::from_millis(limits.deadline_ms)).map_err(|error| match error {
                        RecvTimeoutError::Timeout => ComponentError::CompileTime(limits.deadline_ms),
                        RecvTimeoutError::Disconnected => {
                            ComponentError::Host("the thread that reads the compiler's output panicked".to_owned())
                        }
                    })
                }
                Err(error) => Err(ComponentError::Host(format!("cannot start a thread for the compiler: {error}"))),
            };
            // Killing the child closes its pipes, which ends the reader thread.
            if let Some(child) = self.lock().running.get_mut(&id) {
                kill(child);
            }
            output
        });
        let (child, is_stopping) = {
            let mut children = self.lock();
            (children.running.remove(&id), children.is_stopping)
        };
        let status = child.expect("only this call removes the child").wait();
        if is_stopping {
            return Err(ComponentError::Stopping);
        }
        interpret_exit(output?, status.map_err(|error| ComponentError::Host(error.to_string()))?, limits)
    }

    fn start(&self, program: &Path, limits: CompileLimits) -> Result<(u64, Pipes), ComponentError> {
        let mut children = self.lock();
        if children.is_stopping {
            return Err(ComponentError::Stopping);
        }
        let spawned = process::command_named(program, "zraft")
            .args([COMPILE_COMMAND, MEMORY_FLAG, &limits.memory_bytes.to_string()])
            .env_clear()
            // Stops the child's allocator from reserving address space that it does not need.
            .env("MIMALLOC_ARENA_RESERVE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = spawned.map_err(|error| {
            ComponentError::Host(format!("cannot start {} to compile it: {error}", program.display()))
        })?;
        tracing::info!(process = child.id(), "compiling a component");
        let (Some(stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            unreachable!("all three are piped");
        };
        let id = children.next;
        children.next += 1;
        children.running.insert(id, child);
        Ok((id, Pipes { stdin, stdout, stderr }))
    }

    fn lock(&self) -> MutexGuard<'_, Children> {
        // No code that can panic runs under the lock.
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Kills a child, if it is still running.
fn kill(child: &mut Child) {
    // This fails only for a child that has been reaped, and those are no longer in the map.
    let _ = child.kill();
}

/// Sends the component to a child and reads its output. Standard input stays open until then, because the child exits
/// when it closes.
fn communicate(mut pipes: Pipes, bytes: &[u8]) -> io::Result<ChildOutput> {
    // A write fails only if the child has exited, and its exit status gives the reason.
    let length = (bytes.len() as u64).to_le_bytes();
    let _ = pipes.stdin.write_all(&length).and_then(|()| pipes.stdin.write_all(bytes));
    let mut output = ChildOutput { answer: Vec::new(), stderr: String::new() };
    pipes.stdout.take(1 + MAX_COMPILED_BYTES as u64 + 1).read_to_end(&mut output.answer)?;
    if output.answer.len() <= 1 + MAX_COMPILED_BYTES {
        let mut stderr = Vec::new();
        pipes.stderr.take(MAX_STDERR_BYTES).read_to_end(&mut stderr)?;
        output.stderr = String::from_utf8_lossy(&stderr).trim().to_owned();
    }
    Ok(output)
}

/// Interprets a child's output and exit status.
fn interpret_exit(
    output: io::Result<ChildOutput>,
    status: ExitStatus,
    limits: CompileLimits,
) -> Result<Vec<u8>, ComponentError> {
    let ChildOutput { answer, stderr } =
        output.map_err(|error| ComponentError::Compiler(format!("could not be read: {error}")))?;
    if answer.len() > 1 + MAX_COMPILED_BYTES {
        return Err(ComponentError::CompiledSize(MAX_COMPILED_BYTES));
    }
    if process::has_aborted(status) {
        if stderr.contains(NO_MEMORY) {
            return Err(ComponentError::CompileMemory(limits.memory_bytes));
        }
        // The parser of a component's types is recursive.
        if stderr.contains(NO_STACK) {
            return Err(ComponentError::Malformed("its types are nested too deeply".to_owned()));
        }
    }
    if !status.success() {
        let stderr = if stderr.is_empty() { String::new() } else { format!(": {stderr}") };
        return Err(ComponentError::Compiler(format!("ended by {status}{stderr}")));
    }

    if stderr.starts_with(child::REFUSED_LIMITS) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| tracing::warn!("{stderr}"));
    }
    child::read_answer(answer)
}
