//! The compiler's child process. It sets its own limits, reads one component, compiles it and writes the result.
//!
//! The input is the component's length in 8 bytes, little-endian, and the component. The output is one byte,
//! [`COMPILED`] or [`REFUSED`], and the corresponding data. The exit code is 0 in both cases. Limits that the system
//! has refused are listed on standard error.

use std::io::{self, Read, Write};
use std::{process, thread};

use wasmtime::{Engine, OutOfMemory};

use crate::codec;
use crate::sys::{self, limits};
use crate::types::Digest;
use crate::wasm::config::{GUEST_THREAD_STACK_BYTES, single_threaded_engine};
use crate::wasm::core_module::componentize;
use crate::wasm::error::ComponentError;
use crate::wasm::instrument::instrument;
use crate::wasm::kind::Kind;
use crate::wasm::limits::MAX_COMPONENT_BYTES;

/// The child's nice value relative to the node's. When both compete for a CPU, the child gets a quarter of it. With
/// much less, a busy node would never finish compiling.
const NICE_INCREMENT: i32 = 5;

/// The stack on which a component is compiled, in bytes.
const STACK_BYTES: usize = GUEST_THREAD_STACK_BYTES;

/// Precedes the compiled code.
const COMPILED: u8 = 0;
/// Precedes an encoded [`ComponentError`].
const REFUSED: u8 = 1;

/// Precedes the list of limits that the system has refused.
pub(super) const REFUSED_LIMITS: &str = "components are compiled without some limits, which this system refuses";

/// The main function of the child process. Compiles the component on standard input, within an address space of
/// `memory_bytes`, and writes the result to standard output. If standard input ends before that, the parent has died,
/// and the process exits with code 1.
///
/// # Errors
/// Fails if the component cannot be read or the result cannot be written.
pub fn compile_for_parent(memory_bytes: u64) -> io::Result<()> {
    restrict(memory_bytes);
    let component = read_component(&mut io::stdin().lock())?;
    thread::Builder::new().spawn(|| {
        // The parent sends nothing more, so this returns when the parent has died.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        process::exit(1);
    })?;
    let compile = move || {
        let engine = single_threaded_engine().map_err(|error| ComponentError::Host(error.to_string()))?;
        compile(&engine, &component)
    };
    let compiling = thread::Builder::new().stack_size(STACK_BYTES).spawn(compile)?;
    let compiled = compiling.join().map_err(|_| io::Error::other("the compiler panicked: a defect of zraft"))?;
    let mut output = io::stdout().lock();
    match compiled {
        Ok(compiled) => {
            output.write_all(&[COMPILED])?;
            output.write_all(&compiled)?;
        }
        Err(error) => {
            output.write_all(&[REFUSED])?;
            output.write_all(&codec::encode(&error))?;
        }
    }
    output.flush()
}

/// Sets the limits that the system accepts. Without the others, the parent's deadline still holds.
fn restrict(memory_bytes: u64) {
    let results = [
        ("`compile_memory_bytes`", limits::limit_address_space(memory_bytes)),
        ("no files", limits::forbid_writing_files()),
        ("a low priority", sys::process::lower_priority(NICE_INCREMENT)),
    ];
    let refused: Vec<_> =
        results.into_iter().filter_map(|(limit, result)| Some(format!("{limit}: {}", result.err()?))).collect();
    if !refused.is_empty() {
        // This fails only if the parent has died.
        let _ = writeln!(io::stderr(), "{REFUSED_LIMITS}: {}", refused.join("; "));
    }
}

fn read_component(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let length = usize::try_from(u64::from_le_bytes(length)).ok().filter(|length| *length <= MAX_COMPONENT_BYTES);
    let mut component = vec![0; length.ok_or_else(|| io::Error::other("the component is too large"))?];
    input.read_exact(&mut component)?;
    Ok(component)
}

/// Compiles a component, with instrumentation if possible. A core module is first converted to a component.
pub(super) fn compile(engine: &Engine, bytes: &[u8]) -> Result<Vec<u8>, ComponentError> {
    let converted = match Kind::of(bytes)? {
        Kind::Component => None,
        Kind::CoreModule => Some(componentize(engine, bytes)?),
    };
    let component = converted.as_deref().unwrap_or(bytes);
    // Only the original decides whether a component is rejected, and why.
    if let Ok(instrumented) = instrument(component, Digest::of(bytes))
        && let Ok(compiled) = engine.precompile_component(&instrumented)
    {
        return Ok(compiled);
    }
    engine.precompile_component(component).map_err(|error| match limits::address_space_bytes() {
        Some(memory_bytes) if error.is::<OutOfMemory>() => ComponentError::CompileMemory(memory_bytes),
        None if error.is::<OutOfMemory>() => ComponentError::Host(error.to_string()),
        _ => ComponentError::Malformed(format!("{error:#}")),
    })
}

/// Reads the output of a child that has exited with code 0.
pub(super) fn read_answer(mut answer: Vec<u8>) -> Result<Vec<u8>, ComponentError> {
    match answer.first() {
        Some(&COMPILED) => Ok(answer.split_off(1)),
        Some(&REFUSED) => Err(codec::decode(&answer[1..]).unwrap_or_else(|_| invalid_answer())),
        _ => Err(invalid_answer()),
    }
}

fn invalid_answer() -> ComponentError {
    ComponentError::Compiler("gave an invalid answer: it is not this version of zraft".to_owned())
}
