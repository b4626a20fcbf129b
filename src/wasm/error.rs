//! Why the engine cannot start, and why a component is rejected.

use std::borrow::Cow;
use std::path::PathBuf;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::limits::MAX_COMPONENT_BYTES;
use super::world::MACHINE;

/// Why the engine could not be started. The cause is on this node.
#[derive(Debug, thiserror::Error)]
pub enum WasmError {
    /// The engine does not support this hardware or operating system.
    #[error("the WebAssembly engine does not start on this machine: {0}")]
    Engine(String),
    /// The process is not allowed to execute compiled code.
    #[error(
        "this process must not execute the code that it compiles: {0}; allow executable memory \
         (systemd: MemoryDenyWriteExecute=no)"
    )]
    Code(String),
    /// The address space is too small for the instances of one cluster.
    #[error(
        "the address space of this process is {limit}, which is too little for the instances of a component \
         ({reason}): set `ulimit -v` (systemd: LimitAS) to at least {least_kib} KiB, or to unlimited"
    )]
    AddressSpace {
        /// The current limit.
        limit: String,
        /// The required address space, in KiB.
        least_kib: u64,
        /// The operating system's error.
        reason: String,
    },
    /// The cache directory cannot be used.
    #[error("cannot use {path} for compiled components: {source}")]
    Cache {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Why a file is not a usable component. The component is at fault unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ComponentError {
    /// The file is larger than [`MAX_COMPONENT_BYTES`].
    #[error("it has {0} bytes, and a backend has at most {MAX_COMPONENT_BYTES}: build it for release and strip it")]
    TooLarge(usize),
    /// The file is not WebAssembly.
    #[error("it is not WebAssembly: give the .wasm file that the build made")]
    NotWasm,
    /// The file is a core module that cannot be converted to a component, for the given reason.
    #[error("it is a core module that cannot be converted to a component: {0}")]
    CoreModule(String),
    /// The file is in the WebAssembly text format instead of the binary format.
    #[error("it is WebAssembly text: assemble it first, for example with 'wasm-tools parse'")]
    Text,
    /// The engine rejects the file: it is damaged, or uses a feature that is disabled because it is not deterministic.
    #[error("the engine refuses it: {}{}", .0, Async(.0))]
    Malformed(String),
    /// The component has more memories or tables than an instance may have.
    #[error("it has {count} {what}, and a backend has at most {most}")]
    TooMany {
        /// The kind of item.
        what: Cow<'static, str>,
        /// How many the component has.
        count: u32,
        /// The limit.
        most: usize,
    },
    /// Exports of the contract are missing.
    #[error("it does not export {}{}{}", CommaSeparated(missing), OrFunctions(missing), ExportedInstead(found))]
    MissingExports {
        /// The missing exports.
        missing: Vec<String>,
        /// The component's actual exports, if the whole interface is missing.
        found: Vec<String>,
    },
    /// The component imports something that zraft does not provide.
    #[error("it imports {}, which zraft does not provide{}", CommaSeparated(.0), OtherWasi(.0))]
    UnknownImports(Vec<String>),
    /// An import or export has the right name and the wrong type.
    #[error("the type of a function differs from the contract: {0}")]
    WrongType(String),
    /// The compiler needs more address space than the node allows, in bytes.
    #[error(
        "compiling it takes more than {0} bytes of memory: make it smaller, or have the node's operator raise \
         'compile_memory_bytes'"
    )]
    CompileMemory(u64),
    /// The compiler needs more time than the node allows, in milliseconds. A busy node can also cause this.
    #[error(
        "compiling it takes more than {0} ms: make it smaller, try when the node is less busy, or have its operator \
         raise 'compile_deadline_ms'"
    )]
    CompileTime(u64),
    /// The compiled code exceeds the node's limit, which is given in bytes.
    #[error("its compiled form has more than {0} bytes: make it smaller")]
    CompiledSize(usize),
    /// The compiler's process ended unexpectedly. The cause is a problem on the node or a bug in zraft.
    #[error("the process on this node that compiled it {0}; try again")]
    Compiler(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The node could not compile the component, for a reason unrelated to the component.
    #[error("this node could not compile it: {0}")]
    Host(String),
    /// Clients could not call these functions of a service. Each entry includes the reason.
    #[error(
        "these functions of the service cannot be called from outside: {}; they must have names of their own, and take \
         and return plain values at once",
        CommaSeparated(.0)
    )]
    NotCallable(Vec<String>),
    /// The component is a service, but a backend is required.
    #[error("it is a service, and this needs a backend that exports {MACHINE}")]
    IsService,
    /// The service's description cannot be read, or is invalid.
    #[error("{0}")]
    Description(String),
    /// The script of a service fails while it is loaded, or declares invalid functions.
    #[error("its script cannot be loaded: {0}")]
    Script(String),
}

struct CommaSeparated<'a>(&'a [String]);

impl fmt::Display for CommaSeparated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}

/// Formats a hint if an import belongs to another version of WASI, which recent compilers choose by default.
struct OtherWasi<'a>(&'a [String]);

impl fmt::Display for OtherWasi<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version =
            |name: &String| name.strip_prefix("wasi:")?.split_once('@').map(|(_, version)| version.to_owned());
        let is_other = |version: String| !version.starts_with("0.2.");
        if self.0.iter().filter_map(version).any(is_other) { f.write_str(BUILD_FOR_WASI_0_2) } else { Ok(()) }
    }
}

/// Formats a hint if the engine rejected a function for being asynchronous, as those of WASI 0.3 are. The engine's
/// error has no kind, so this goes by its text. Other words would only lose the hint.
struct Async<'a>(&'a str);

impl fmt::Display for Async<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains("component model") && self.0.contains("async") {
            f.write_str(BUILD_FOR_WASI_0_2)
        } else {
            Ok(())
        }
    }
}

const BUILD_FOR_WASI_0_2: &str =
    "; build it for WASI 0.2, without async functions (target wasm32-wasip2, or an option of your toolchain)";

/// Formats a reminder that a component without the backend interface could be a service instead.
struct OrFunctions<'a>(&'a [String]);

impl fmt::Display for OrFunctions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == [MACHINE] { f.write_str(", nor functions of its own as a service does") } else { Ok(()) }
    }
}

struct ExportedInstead<'a>(&'a [String]);

impl fmt::Display for ExportedInstead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, "; it exports {}", CommaSeparated(self.0)) }
    }
}
